"""The decisions of a deployment, without I/O: which host founds or joins, with which settings, and what is refused."""

from __future__ import annotations

import ipaddress
import re
import statistics
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

# Settings that the playbooks derive from other variables.
DERIVED = "node-id rack data memory cores founders join standby secret-file cluster-key tls-dir".split()


def text(value: object) -> str:
    """A variable as it was typed. An INI inventory turns `0,2` into a tuple."""
    return ",".join(map(str, value)) if isinstance(value, (list, tuple)) else "" if value is None else str(value).strip()


def number(value: object) -> int:
    """A count with the suffix k, M or G. It is 0 for any other text."""
    found = re.fullmatch(r"(\d+(?:\.\d+)?)([kmg]?)", text(value).lower().replace("_", ""))
    return round(float(found[1]) * {"": 1, "k": 10**3, "m": 10**6, "g": 10**9}[found[2]]) if found else 0


class Host(NamedTuple):
    """A node of the inventory. `found` is the result of the module ringkv_info."""

    found: dict[str, Any]
    settings: dict[str, Any]
    id: str
    rack: str
    address: str
    replaces: str
    data: str
    memory: str
    cores: str

    @staticmethod
    def of(wish: dict[str, Any]) -> Host:
        settings = {name.lower().replace("_", "-"): value for name, value in wish["settings"].items()}
        return Host(wish["found"], settings, **{name: text(value) for name, value in wish.items() if name not in ("found", "settings")})

    def endpoint(self) -> str:
        return f"{f'[{self.address}]' if ':' in self.address else self.address}:{self.settings.get('port', 7400)}"

    def has_moved(self) -> bool:
        return bool(self.found["data"]) and self.found.get("endpoint", self.endpoint()) != self.endpoint()

    def emptied(self) -> Host:
        return self._replace(found={**self.found, "data": None, "founders": "", "cluster": None, "is_active": False})

    def core_count(self) -> int:
        return sum(int(last or first) - int(first) + 1 for first, last in re.findall(r"(\d+)(?:-(\d+))?", self.cores))

    def config(self, seeds: dict[str, Any]) -> dict[str, Any]:
        try:
            listen = {"host": str(ipaddress.ip_address(self.address))}
        except ValueError:
            # A machine's own name often leads to loopback.
            listen = {"host": "0.0.0.0", "announce": self.address}
        own = {"node-id": int(self.id), "rack": self.rack, "data": self.data, "memory": self.memory}
        # YAML reads `off` as false.
        port = {"redis-port": "off"} if self.settings.get("redis-port") is False else {}
        return {**listen, **self.settings, **port, **own, **({"cores": self.cores} if self.cores else {}), **seeds}


def inventory_errors(host: Host, hosts: list[Host]) -> Iterator[str]:
    if not re.fullmatch(r"[1-9][0-9]{0,4}", host.id) or int(host.id) > 65535:
        yield "ringkv_id must be a number from 1 to 65535"
    if not re.fullmatch(r"\S+", host.rack) or host.rack == "-":
        yield "ringkv_rack must be a name without spaces"
    if not re.fullmatch(r"/[\w./ -]+", host.data):
        yield "ringkv_data must be an absolute path of letters, digits, spaces and _ . - /"
    for field in ("id", "address", "replaces"):
        if (value := getattr(host, field)) and sum(getattr(other, field) == value for other in hosts) > 1:
            yield f"another host has ringkv_{field}={value}, too"
    if host.replaces and any(other.id == host.replaces for other in hosts):
        yield f"it replaces node {host.replaces}, which is still in the inventory"
    yield from (f"ringkv_settings must not have `{name}`, which the playbooks set" for name in DERIVED if name in host.settings)


def member_errors(host: Host, members: dict[str, Any], action: str) -> Iterator[str]:
    """What contradicts the host's data or the cluster's topology."""
    found, member = host.found, members.get(host.id)
    if not found["data"]:
        if member:
            yield f"node {host.id} has lost its data. Mount its disk, or run replace.yml with a new ringkv_id and ringkv_replaces={host.id}"
    elif not found["is_managed"] and (action == "deploy" or not member):
        yield f"{found['data']} has the data of a node that these playbooks did not set up"
    elif found["id"] != host.id:
        yield f"{found['data']} has the data of node {found['id']}. Keep that ringkv_id, or stop the service and empty the folder"
    elif found["is_managed"] and found["data"] != host.data.rstrip("/"):
        yield f"its data is in {found['data']}. To change ringkv_data, first stop the service and move the folder"
    if host.has_moved() and found["is_managed"] and action != "deploy":
        yield f"it is at {found['endpoint']}. Only deploy.yml moves it"
    if member and member["rack"] != host.rack and (member["rack"] != "-" or not found["is_managed"]):
        yield f"the cluster has it in rack {member['rack']}. To move it, run: ringkv cluster rack {host.id} {host.rack}"
    if members and not member and host.replaces:
        if action != "replace":
            yield "it has ringkv_replaces, so run replace.yml"
        elif host.replaces not in members:
            yield f"the cluster has no node {host.replaces} to replace"
        elif members[host.replaces]["is_up"]:
            yield f"node {host.replaces} is still up. Stop it first, or add this node and let that one leave"


def fleet_errors(hosts: list[Host], members: dict[str, Any], action: str, is_whole: bool) -> Iterator[str]:
    running = [host.found for host in hosts if host.found["is_active"]]
    clusters = {found["cluster"]["id"] for found in running if found["cluster"]}
    if len(clusters) > 1:
        yield f"the nodes belong to different clusters: {', '.join(sorted(clusters))}"
    if running and not clusters:
        yield f"no node tells the cluster's status. {running[0]['name']} says: {running[0]['error']}"
    elif not members and action != "deploy":
        yield "no cluster runs on these hosts; run deploy.yml"
    elif not members and not (is_whole and len(hosts) >= 3):
        yield "a cluster starts with at least three nodes, and without --limit"
    if action == "replace" and not any(host.replaces for host in hosts):
        yield "no host has ringkv_replaces"
    known = {node for host in hosts for node in (host.id, host.replaces)}
    dead = [node for node, member in members.items() if not member["is_up"] and node not in known]
    if dead and action != "replace" and any(host.id not in members for host in hosts):
        yield f"node {dead[0]} is down. Start it, or give a new host ringkv_replaces={dead[0]} and run replace.yml"


def founders_list(hosts: list[Host]) -> str:
    return ",".join(f"{host.id}={host.endpoint()}" for host in sorted(hosts, key=lambda host: int(host.id)))


def at_new_addresses(founders: str, hosts: list[Host]) -> str:
    endpoints = {host.id: host.endpoint() for host in hosts}
    return ",".join(f"{node}={endpoints.get(node, old)}" for node, old in re.findall(r"(\d+)=([^,]+)", founders))


def seeds_of(host: Host, hosts: list[Host], is_in: bool, founders: str, is_renewed: bool) -> dict[str, Any]:
    """Where a node looks for its cluster. `is_renewed`: the cluster runs, and all its hosts take part in this run."""
    others = [other for other in hosts if other is not host]
    # Nodes move one at a time, so the others may be at either address.
    former = [other.found["endpoint"] for other in others if other.has_moved() and other.found["is_active"]]
    if host.found["data"] and host.found["founders"] and not (host.has_moved() and former):
        # A founder's list is renewed if it names a node that is gone or has moved. So is that of an only founder whose cluster has grown,
        # or it would found a new one on an empty disk.
        listed = set(host.found["founders"].split(","))
        has_grown = len(listed) == 1 and any(other.found["data"] for other in others)
        is_stale = is_renewed and (has_grown or not listed <= set(founders_list(hosts).split(",")))
        return {"founders": founders_list(hosts) if is_stale else at_new_addresses(host.found["founders"], hosts)}
    if is_in and not host.found["data"]:
        return {"founders": founders}
    return {"join": ",".join([other.endpoint() for other in others] + former) or host.endpoint(), "standby": True}


def first_founders(hosts: list[Host]) -> str:
    """An interrupted founding keeps its list. Founders need equally many cores, so hosts of another size join afterwards."""
    if any(host.found["data"] for host in hosts):
        return next((str(host.found["founders"]) for host in hosts if host.found["data"] and host.found["founders"]), "")
    usual = Counter(host.core_count() for host in hosts).most_common(1)[0][0]
    return founders_list([host for host in hosts if host.core_count() == usual])


def plan(wishes: list[dict[str, Any]], action: str, inventory_size: int) -> dict[str, Any]:
    """Returns `errors`, or for each host its step (start, join or keep) and its settings."""
    hosts = [Host.of(wish) for wish in wishes]
    # Founders that have never met have stored nothing, so the inventory may still change in any way.
    started = [host.found.get("is_unfounded") for host in hosts if host.found["data"]]
    if begins_anew := action == "deploy" and bool(started) and all(started):
        hosts = [host.emptied() for host in hosts]
    views = [host.found for host in hosts if host.found["cluster"] and host.found["cluster"]["is_founded"]]
    members = max(views, key=lambda found: (found["is_serving"], found["cluster"]["epoch"]))["cluster"]["nodes"] if views else {}
    is_whole = len(hosts) == inventory_size
    errors = [f"{host.found['name']}: {error}" for host in hosts for error in inventory_errors(host, hosts)]
    errors = errors or [f"{host.found['name']}: {error}" for host in hosts for error in member_errors(host, members, action)]
    if errors := errors or list(fleet_errors(hosts, members, action, is_whole)):
        return {"errors": errors}
    founders, steps = "" if members else first_founders(hosts), {}
    for host in hosts:
        if members:
            is_in = members.get(host.id, {}).get("state", "joining") != "joining" and host.replaces not in members
        else:
            is_in = bool(host.found["data"]) or host.id in re.findall(r"(\d+)=", founders)
        seeds = seeds_of(host, hosts, is_in, founders, bool(members) and is_whole)
        is_kept = action != "deploy" if is_in else action == "replace" and not host.replaces
        step = "keep" if is_kept else "start" if is_in else "join"
        steps[host.found["name"]] = {"step": step, "is_in": is_in, "endpoint": host.endpoint(), "settings": host.config(seeds)}
        # An only founder needs an order to begin a cluster.
        steps[host.found["name"]]["founds"] = step == "start" and not members and not host.found["data"] and "," not in founders
    inside = [host for host in hosts if steps[host.found["name"]]["is_in"]]
    return {
        "errors": [] if inside else ["--limit must include a member of the cluster"],
        "hosts": steps,
        "begins_anew": begins_anew,
        "members": [host.endpoint() for host in inside],
        "racks": {host.id: host.rack for host in inside if action == "deploy"},
    }


def wrong_clocks(times: dict[str, float], took_s: float) -> dict[str, list[str]]:
    """The hosts whose clocks are surely off. All were read within `took_s`."""
    usual = statistics.median_low(times.values())
    sentence = "its clock is about {:+.0f} s off those of the other hosts; install and start chrony"
    return {name: [sentence.format(time - usual)] for name, time in times.items() if abs(time - usual) > took_s}


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        return {"ringkv_plan": plan, "ringkv_text": text, "ringkv_number": number, "ringkv_wrong_clocks": wrong_clocks}
