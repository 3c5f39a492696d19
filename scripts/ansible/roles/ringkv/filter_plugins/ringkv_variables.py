"""The variables that people set: how they are read, and what is wrong with them. There is no I/O here."""

from __future__ import annotations

import difflib
import os
import re
import shlex
from collections.abc import Callable
from typing import Any

UNITS_US = {"us": 1, "µs": 1, "ms": 10**3, "s": 10**6, "sec": 10**6, "m": 60 * 10**6, "min": 60 * 10**6, "h": 3600 * 10**6}
# The proof sets these flags itself.
OWN_FLAGS = "namespace target preset keys share cores rate warmup seconds requests start-at json fill resume check verify-all unobserved"


def words(value: object) -> list[str]:
    """A list, or a text with commas or spaces."""
    return re.findall(r"[^\s,]+", " ".join(map(str, value)) if isinstance(value, (list, tuple)) else str(value))


def duration(value: object, unit: str = "s") -> int:
    """A duration in whole units. A bare number has that unit. It is -1 for any other text."""
    found = re.fullmatch(r"(\d+(?:\.\d+)?) *([a-zµ]*)", str(value).strip().lower().replace("_", ""))
    return round(float(found[1]) * UNITS_US[found[2] or unit] / UNITS_US[unit]) if found and (found[2] or unit) in UNITS_US else -1


def matches(pattern: str) -> Callable[[Any], bool]:
    return lambda value: bool(re.fullmatch(pattern, ",".join(words(value)) if isinstance(value, (list, tuple)) else str(value).strip()))


def is_percent(value: object) -> bool:
    return matches(r"\d+(\.\d+)? ?%?")(value) and 1 < float(str(value).rstrip("% ")) <= 100


def are_free_flags(value: object) -> bool:
    try:
        flags = {word.partition("=")[0][2:] for word in shlex.split(str(value)) if word.startswith("--")}
    except ValueError:
        return False
    return not flags & set(OWN_FLAGS.split())


Rule = tuple[Callable[[Any], bool], str]
ANY: Rule = (matches(r"(?s).*"), "a text")
PATH: Rule = (matches(r".+"), "a path")
NODE_ID: Rule = (lambda value: matches(r"[1-9]\d*")(value) and int(value) <= 65535, "a number from 1 to 65535")
COUNT: Rule = (matches(r"(?=.*[1-9])[\d_]+(\.\d+)?[kKmMgG]?"), "a number, such as 200k or 1G")
CPUS: Rule = (matches(r"(\d+(-\d+)?(, *\d+(-\d+)?)*)?"), "a list of CPUs, such as 1-7,9")
SECONDS: Rule = (lambda value: duration(value) > 0, "a duration of at least a second, such as 90s or 5m")
RULES: dict[str, Rule] = {
    "id": NODE_ID,
    "replaces": (lambda value: value == "" or NODE_ID[0](value), NODE_ID[1]),
    "rack": (matches(r"(?!-$)\S+"), "a name without spaces"),
    "package": PATH,
    "keys": PATH,
    "reports": PATH,
    "address": (matches(r"[\w.-]+|[\da-fA-F]*:[\da-fA-F]*:[\da-fA-F:.]*"), "an address or a name, without a port"),
    "data": (matches(r"/[\w./ -]+"), "an absolute path of letters, digits, spaces and _ . - /"),
    "drives": (lambda value: all(word.startswith("/dev/") for word in words(value)), "a list of drives, such as /dev/nvme1n1,/dev/nvme2n1"),
    "memory": (matches(r"(?i)[\d_]+(\.\d+)? *([kmgt]i?)?b?|([1-9]\d?(\.\d+)?|100) *%"), "a size or a share, such as 64GiB or 75%"),
    "cores": CPUS,
    "settings": (matches(r"(?s)\{.*\}|[\w-]+: .*"), 'a table, such as {"spin-us": 300}'),
    "tune": (matches(r"(?i)true|false|yes|no|on|off|1|0"), "true or false"),
    "user": ANY,
    "password": ANY,
    "wait_seconds": SECONDS,
    "other": ANY,
    "other_user": ANY,
    "other_password": ANY,
    "linked": ANY,
    "shippers": ANY,
    "variant": (matches(r"add|replace|restart"), "left to the playbooks"),
    "proof_preset": (matches(r"owner|ycsb-[abcdf]"), "owner, or ycsb- with one of the letters a, b, c, d and f"),
    "proof_keys": COUNT,
    "proof_rate": COUNT,
    "proof_p99_us": (lambda value: 1 <= duration(value, "us") <= UNITS_US["m"], "a duration of up to a minute, such as 800us or 1ms"),
    "proof_availability": (is_percent, "a percentage above 1, such as 99.99"),
    "proof_warmup": (lambda value: duration(value) >= 0, "a duration, such as 30s"),
    "proof_seconds": SECONDS,
    "proof_lead_seconds": SECONDS,
    "proof_stop": ANY,
    "proof_outage": (matches(r"kill|link"), "kill or link"),
    "proof_cores": CPUS,
    "proof_flags": (are_free_flags, f"flags of the generator, but none of --{', --'.join(OWN_FLAGS.split())}"),
}


def mistakes(variables: dict[str, Any], nodes: list[str]) -> list[str]:
    """A sentence for each unknown name and each bad value. An unknown variable may be a password, so its value is not shown."""
    found = []
    rules = {**RULES, "proof_stop": (lambda value: value in ["", *nodes], f"a node, such as {''.join(nodes[:1])}")}
    for name, value in sorted(variables.items()):
        own = name.lower()[len("ringkv_") :]
        if name != f"ringkv_{own}" or own not in rules:
            found.append(f"{name} is not known. The nearest name is ringkv_{difflib.get_close_matches(own, rules, 1, 0)[0]}")
        elif value is not None and not rules[own][0](value):
            found.append(f"{name} must be {rules[own][1]}. It is: {value}")
    return found


def region(listed: dict[str, Any], path: str) -> dict[str, str]:
    """The nodes and the folder of keys of another inventory, from the output of `ansible-inventory --list`. That expands no templates."""

    def hosts(group: str) -> list[str]:
        found = listed.get(group, {})
        return [*found.get("hosts", []), *(host for child in found.get("children", []) for host in hosts(child))]

    nodes, keys = [], "ringkv-keys"
    for host in hosts("nodes"):
        own = listed["_meta"]["hostvars"].get(host, {})
        address, keys = str(own.get("ringkv_address") or own.get("ansible_host") or host), str(own.get("ringkv_keys", keys))
        if not RULES["address"][0](address) or "{{" in keys:
            raise ValueError(f"{path}: the address of {host}, and ringkv_keys, must be plain values")
        port = re.search(r"""(?<![\w-])port["']?: *["']?(\d+)""", str(own.get("ringkv_settings", "")))
        nodes.append(f"{f'[{address}]' if ':' in address else address}:{port[1] if port else 7400}")
    if not nodes:
        raise ValueError(f"{path} has no host in the group [nodes]")
    return {"nodes": ",".join(nodes), "keys_path": os.path.join(os.path.dirname(path), os.path.expanduser(keys))}


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        return {"ringkv_mistakes": mistakes, "ringkv_duration": duration, "ringkv_words": words, "ringkv_region": region}
