"""The decisions of the playbooks, without hosts. Run it with `python3 -m unittest tests.packaging.fleet_rules`."""

import re
import unittest
from pathlib import Path
from typing import Any

from scripts.ansible.roles.ringkv.filter_plugins.ringkv_rules import number, plan, wrong_clocks
from scripts.ansible.roles.ringkv.filter_plugins.ringkv_variables import RULES, duration, mistakes, region
from scripts.ansible.roles.ringkv.module_utils.ringkv import parse_settings, parse_status

FOUNDERS = "1=10.0.0.1:7400,2=10.0.0.2:7400,3=10.0.0.3:7400"
HEALTHY = """cluster 00000000000000c1, epoch 3, 16 vnodes, version 2
node  address        cores  weight  rack  state   seen   replicas  first  coming  release
1     10.0.0.1:7400  2      2       a     member  asked  16        6      0       0.1.9
2     10.0.0.2:7400  2      2       a     member  yes    16        5      0       0.1.9
3     10.0.0.3:7400  2      2       a     member  yes    16        5      0       -
nothing moves
"""
SECOND_DOWN = HEALTHY.replace("yes", "no", 1)


def new(node: int, **changes: object) -> dict[str, Any]:
    found = {"name": f"db{node}", "id": None, "data": None, "founders": "", "cluster": None, "is_active": False, "is_managed": False}
    wish = {"id": node, "rack": "a", "address": f"10.0.0.{node}", "replaces": "", "data": "/data", "memory": "75%", "cores": "1-2"}
    return {**wish, "found": found, "settings": {}, **changes}


def member(node: int, status: str = HEALTHY, **changes: object) -> dict[str, Any]:
    host = new(node, **changes)
    host["found"].update(id=str(node), data="/data", founders=FOUNDERS, cluster=parse_status(status), error=status)
    host["found"].update(endpoint=f"10.0.0.{node}:7400")
    host["found"].update(is_managed=True, is_active=bool(status), is_serving=bool(status))
    return host


def steps(action: str, *hosts: dict[str, Any]) -> str:
    made = plan(list(hosts), action, len(hosts))
    return " ".join(made["errors"] or [host["step"] for host in made["hosts"].values()])


class Rules(unittest.TestCase):
    def test_hosts_of_the_usual_size_found_the_cluster(self) -> None:
        self.assertEqual(steps("deploy", new(1, cores=0), new(2), new(3, cores=(0, 2))), "join start start")

    def test_an_interrupted_founding_keeps_its_list(self) -> None:
        hosts = plan([member(1, ""), new(2), new(3), new(4)], "deploy", 4)["hosts"]
        self.assertEqual([host["settings"].get("founders") for host in hosts.values()], [FOUNDERS] * 3 + [None])

    def test_an_only_founder_gets_the_order_to_found(self) -> None:
        for cores, orders in ((["1", "1-2", "1-3"], [True, False, False]), (["1-2"] * 3, [False] * 3)):
            hosts = plan([new(node, cores=its) for node, its in enumerate(cores, 1)], "deploy", 3)["hosts"]
            self.assertEqual([host["founds"] for host in hosts.values()], orders)

    def test_founders_begin_anew_only_if_none_has_stored_anything(self) -> None:
        for blank in (2, 3):
            hosts = [member(node, "", address=f"10.1.0.{node}") for node in (1, 2, 3)]
            for host in hosts[:blank]:
                host["found"]["is_unfounded"] = True
            made = plan(hosts, "deploy", 3)
            self.assertEqual(made["begins_anew"], blank == 3)
            self.assertEqual(made["hosts"]["db1"]["settings"]["founders"], FOUNDERS.replace("10.0.", "10.1."))
            self.assertIn("without --limit", plan(hosts, "deploy", 4)["errors"][0])

    def test_an_only_founder_gets_the_others_once_they_have_joined(self) -> None:
        first = member(1)
        first["found"]["founders"] = only = FOUNDERS.split(",")[0]
        plans = [plan(hosts, "deploy", 3) for hosts in ([first, member(2), member(3)], [first])]
        self.assertEqual([made["hosts"]["db1"]["settings"]["founders"] for made in plans], [FOUNDERS, only])

    def test_a_node_that_moves_looks_for_the_others_at_both_addresses(self) -> None:
        hosts = [member(1, address="10.1.0.1"), member(2, address="10.1.0.2"), member(3)]
        self.assertEqual(plan(hosts, "deploy", 3)["hosts"]["db1"]["settings"]["join"], "10.1.0.2:7400,10.0.0.3:7400,10.0.0.2:7400")
        self.assertIn("Only deploy.yml moves it", steps("add", *hosts))

    def test_part_of_an_inventory_founds_nothing(self) -> None:
        self.assertIn("without --limit", plan([new(1), new(2), new(3)], "deploy", 6)["errors"][0])

    def test_add_and_replace_leave_members_alone(self) -> None:
        self.assertEqual(steps("add", member(1), member(2), member(3), new(4)), "keep keep keep join")
        self.assertEqual(steps("replace", member(1, SECOND_DOWN), new(4, replaces=2), new(5)), "keep join keep")

    def test_contradictions_are_refused(self) -> None:
        for words, action, hosts in [
            ("from 1 to 65535", "deploy", [new(1, id="")]),
            ("ringkv_rack must", "deploy", [new(1, rack="row 1")]),
            ("another host has ringkv_id=1", "deploy", [new(1), new(2, id="1")]),
            ("must not have `node-id`", "deploy", [new(1, settings={"node_id": 5})]),
            ("node 2 has lost its data", "deploy", [member(1), new(2)]),
            ("has the data of node 1", "deploy", [member(1, id=9)]),
            ("its data is in /data", "deploy", [member(1, data="/other")]),
            ("ringkv cluster rack 1 b", "deploy", [member(1, rack="b")]),
            ("different clusters", "deploy", [member(1), member(2, HEALTHY.replace("c1", "c2"))]),
            ("db1 says: wrong password", "deploy", [member(1, "wrong password"), new(2), new(3)]),
            ("run deploy.yml", "add", [new(1), new(2), new(3)]),
            ("node 2 is down", "add", [member(1, SECOND_DOWN), new(4)]),
            ("so run replace.yml", "deploy", [member(1, SECOND_DOWN), new(4, replaces=2)]),
            ("node 2 is still up", "replace", [member(1), new(4, replaces=2)]),
            ("no node 9 to replace", "replace", [member(1), new(4, replaces=9)]),
            ("still in the inventory", "replace", [member(1), member(2), new(4, replaces=2)]),
        ]:
            self.assertIn(words, steps(action, *hosts))

    def test_a_deployment_waits_for_the_databases(self) -> None:
        views = [parse_status(HEALTHY + line) for line in ("", "no leader: the databases begin when all nodes run")]
        self.assertEqual([view and view["is_still"] for view in views], [True, False])

    def test_values_are_read_as_people_write_them(self) -> None:
        self.assertEqual([number(it) for it in ("1.1M", "20K", 1e9, "1_000", "many")], [1_100_000, 20_000, 10**9, 1000, 0])
        settings = parse_settings('# port = 1\r\nSecret_File = "/a #b" # c\r\nport = 7500, # d')
        self.assertEqual(settings, {"secret-file": "/a #b", "port": "7500"})

    def test_only_a_clock_beyond_the_time_of_the_asking_is_wrong(self) -> None:
        self.assertEqual(list(wrong_clocks({"db1": 100.0, "db2": 101.0, "db3": 100.5, "load1": 80.0}, 1.5)), ["load1"])


class Variables(unittest.TestCase):
    def test_the_rules_know_the_defaults_and_the_manual(self) -> None:
        defaults = re.findall(r'(?m)^(ringkv_\w+): "?([^"\n]*)', Path("scripts/ansible/roles/ringkv/defaults/main.yml").read_text())
        self.assertEqual(mistakes({name: value.strip("[]") for name, value in defaults if "{{" not in value}, []), [])
        self.assertEqual(set(re.findall(r"ringkv_(\w+)", Path("docs/operations/fleet.md").read_text())), set(RULES) - {"variant"})

    def test_an_unknown_name_gets_the_nearest_one_and_keeps_its_secret(self) -> None:
        for name, nearest in [("ringkv_data_dir", "data"), ("ringkv_pasword", "password"), ("RINGKV-Rack", "rack")]:
            self.assertEqual(mistakes({name: "secret"}, []), [f"{name} is not known. The nearest name is ringkv_{nearest}"])

    def test_another_inventory_gives_its_nodes_and_keys(self) -> None:
        hosts = {"a": {"ansible_host": "10.0.0.1"}, "b": {"ringkv_address": "fd00::2", "ringkv_settings": {"admin-port": 1, "port": 7}}}
        listed = {"nodes": {"hosts": ["a"], "children": ["rack"]}, "rack": {"hosts": ["b", "c"]}, "_meta": {"hostvars": hosts}}
        self.assertEqual(region(listed, "/west/hosts.ini"), {"nodes": "10.0.0.1:7400,[fd00::2]:7,c:7400", "keys_path": "/west/ringkv-keys"})
        for bad in ({}, {**listed, "_meta": {"hostvars": {"a": {"ringkv_address": "{{ lan }}"}}}}):
            self.assertRaises(ValueError, region, bad, "/west/hosts.ini")

    def test_bad_values_are_named(self) -> None:
        for name, good, bad in [
            ("id", 7, "70000"),
            ("address", "fd00::1", "10.0.0.1:7400"),
            ("cores", (0, 2), "all"),
            ("memory", "1.5 GiB", "175%"),
            ("tune", False, "flase"),
            ("drives", "/dev/a, /dev/b", ["nvme0n1"]),
            ("settings", {"spin-us": 0}, "spin-us=0"),
            ("proof_keys", 1e9, 0),
            ("proof_seconds", "5 min", "5 mins"),
            ("proof_p99_us", "1.5ms", "2m"),
            ("proof_availability", "99.99 %", 0.9999),
            ("proof_stop", "db1", "db9"),
            ("proof_flags", "--key-size 20", "--conns 5 --keys=10"),
        ]:
            self.assertEqual(mistakes({f"ringkv_{name}": good}, ["db1"]), [])
            self.assertIn(f"ringkv_{name} must be", mistakes({f"ringkv_{name}": bad}, ["db1"])[0])

    def test_durations_may_have_units(self) -> None:
        self.assertEqual([duration(it) for it in (300, "5m", "1.5H", "90 s", "soon")], [300, 300, 5400, 90, -1])
        self.assertEqual([duration(it, "us") for it in (1000, "1ms", "800µs")], [1000, 1000, 800])
