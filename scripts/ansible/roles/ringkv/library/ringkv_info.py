#!/usr/bin/python
"""Reads a node's installation, and its view of the cluster. It changes nothing."""

from __future__ import annotations

import errno
import shutil
import socket
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.ringkv import (
    CONFIG,
    HOME,
    LOGIN,
    MANAGED,
    ask,
    bound,
    is_blank,
    is_number,
    parse_settings,
    parse_status,
    read,
    unit_state,
)


def is_gone(address: str) -> bool:
    """Whether the host has lost this address."""
    try:
        bound(address, 0, socket.SOCK_DGRAM).close()
    except OSError as error:
        return is_number(address) and error.errno == errno.EADDRNOTAVAIL
    return False


def main() -> None:
    module = AnsibleModule({"name": {"required": True}, "address": {"required": True}, "data": {"required": True}, "login": LOGIN})
    if not Path("/run/systemd/system").is_dir():
        module.fail_json(msg="this host does not run systemd")
    text, address = read(CONFIG), module.params["address"]
    settings = parse_settings(text)
    # The service's working directory is the base of a relative path.
    folders = [Path("/var/lib/ringkv", settings.get("data", "ringkv-data")), Path(module.params["data"])]
    data = next((folder for folder in folders if (folder / "LAYOUT").exists()), None)
    is_managed = text.startswith(MANAGED)
    ports = [settings.get(name, usual).replace("_", "") for name, usual in (("port", "7400"), ("gossip-port", "7490"))]
    # The inventory may name a new address, where the node does not listen yet.
    if is_managed and (written := parse_settings(read(CONFIG.with_name("client.env"))).get("ringkv-address")):
        address = written.rpartition(":")[0].strip("[]")
    endpoint = f"{f'[{address}]' if ':' in address else address}:{ports[0]}"
    is_running = unit_state("ringkv") == "active"
    is_active = is_running and not (is_managed and address != module.params["address"] and is_gone(address))
    said = ask(endpoint, module.params["login"], "cluster", "status")[1] if is_active else "the service does not run"
    cluster = parse_status(said)
    seen = [node["is_up"] for node in cluster["nodes"].values()] if cluster and cluster["is_founded"] and cluster["asked"] else []
    is_unfounded = data and is_managed and (not cluster["is_founded"] if cluster else not is_running and is_blank(data))
    module.exit_json(
        name=module.params["name"],
        id=cluster and cluster["asked"] or settings.get("node-id"),
        endpoint=endpoint,
        founders=settings.get("founders", ""),
        has_tls="tls-dir" in settings or "tls-cert" in settings,
        ports=ports,
        cores=settings.get("cores", "") if data and is_managed and not is_unfounded else "",
        is_managed=is_managed,
        is_unfounded=bool(is_unfounded),
        data=data and str(data),
        free_bytes=shutil.disk_usage(data).free if data else 0,
        is_active=is_active,
        is_serving=2 * sum(seen) > len(seen),
        cluster=cluster,
        error="" if cluster else said,
        due=[path.suffix[1:] for path in HOME.glob("due.*")],
        has_irqbalance=unit_state("irqbalance") == "active",
        has_nft=Path("/usr/sbin/nft").exists(),
        has_outage=unit_state("ringkv-outage") == "active",
    )


if __name__ == "__main__":
    main()
