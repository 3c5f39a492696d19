#!/usr/bin/python
"""Reads a node's installation, and its view of the cluster. It changes nothing."""

from __future__ import annotations

import shutil
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.ringkv import CONFIG, HOME, LOGIN, MANAGED, ask, parse_settings, parse_status, read, unit_state


def main() -> None:
    module = AnsibleModule({"name": {"required": True}, "address": {"required": True}, "data": {"required": True}, "login": LOGIN})
    if not Path("/run/systemd/system").is_dir():
        module.fail_json(msg="this host does not run systemd")
    text, address = read(CONFIG), module.params["address"]
    settings = parse_settings(text)
    # The service's working directory is the base of a relative path.
    folders = [Path("/var/lib/ringkv", settings.get("data", "ringkv-data")), Path(module.params["data"])]
    data = next((folder for folder in folders if (folder / "LAYOUT").exists()), None)
    endpoint = f"{f'[{address}]' if ':' in address else address}:{settings.get('port', '7400').replace('_', '')}"
    is_active = unit_state("ringkv") == "active"
    said = ask(endpoint, module.params["login"], "cluster", "status")[1] if is_active else "the service does not run"
    cluster = parse_status(said)
    seen = [node["is_up"] for node in cluster["nodes"].values()] if cluster and cluster["is_founded"] and cluster["asked"] else []
    module.exit_json(
        name=module.params["name"],
        id=cluster and cluster["asked"] or settings.get("node-id"),
        endpoint=endpoint,
        founders=settings.get("founders", ""),
        has_tls="tls-dir" in settings or "tls-cert" in settings,
        is_managed=text.startswith(MANAGED),
        data=data and str(data),
        free_bytes=shutil.disk_usage(data).free if data else 0,
        is_active=is_active,
        is_serving=2 * sum(seen) > len(seen),
        cluster=cluster,
        error="" if cluster else said,
        due=[path.suffix[1:] for path in HOME.glob("due.*")],
        has_irqbalance=unit_state("irqbalance") == "active",
        has_outage=unit_state("ringkv-outage") == "active",
    )


if __name__ == "__main__":
    main()
