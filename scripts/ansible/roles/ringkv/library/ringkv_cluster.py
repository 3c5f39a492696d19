#!/usr/bin/python
"""Waits until the cluster has a state, as any node of `endpoints` sees it. It gives up after `seconds` without a new epoch.

    answering   the node answers
    stoppable   the others can do without `node`
    rejoined    all members are up, and the cluster could do without another node than the one that is asked
    settled     nothing moves, and the nodes of `racks` are live members in their racks
    listed      `node` is in the topology. If it is not, it is told to join, or to replace the node `dead`
"""

from __future__ import annotations

import itertools
import time
from typing import Any

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.ringkv import LOGIN, ask, parse_status


def command(given: dict[str, Any], cluster: dict[str, Any]) -> list[str] | None:
    """The command that must succeed. It is empty if the state is reached, and None if only waiting helps."""
    state, node, nodes = given["state"], given["node"], cluster["nodes"]
    if state == "stoppable":
        return ["can-stop", node]
    if state == "rejoined":
        others = [other for other in nodes if other != cluster["asked"]]
        return ["can-stop", others[0]] if others and all(other["is_up"] for other in nodes.values()) else None
    if state == "settled":
        is_placed = all(nodes.get(node) == {"rack": rack, "state": "member", "is_up": True} for node, rack in given["racks"].items())
        return [] if is_placed and cluster["is_still"] else None
    if state == "listed" and node not in nodes:
        return ["replace", given["dead"], node] if given["dead"] else ["join", node]
    return []


def main() -> None:
    module = AnsibleModule(
        {
            "state": {"required": True, "choices": ["answering", "stoppable", "rejoined", "settled", "listed"]},
            "endpoints": {"type": "list", "elements": "str", "required": True},
            "login": LOGIN,
            "seconds": {"type": "int", "required": True},
            "node": {},
            "dead": {},
            "racks": {"type": "dict", "default": {}},
        }
    )
    given = module.params
    epoch, since, reason = 0, time.monotonic(), ""
    for endpoint in itertools.cycle(given["endpoints"]):
        status = ask(endpoint, given["login"], "cluster", "status")[1]
        if cluster := parse_status(status):
            words = command(given, cluster)
            is_reached, reason = ask(endpoint, given["login"], "cluster", *words) if words else (words is not None, status)
            if is_reached:
                module.exit_json(changed=bool(words) and given["state"] == "listed", status=status)
            if cluster["epoch"] > epoch:
                epoch, since = cluster["epoch"], time.monotonic()
        if time.monotonic() - since > given["seconds"]:
            module.fail_json(msg=f"no progress for {given['seconds']} s (ringkv_wait_seconds):\n{reason or status}")
        time.sleep(1)


if __name__ == "__main__":
    main()
