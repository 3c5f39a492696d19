"""Runs the playbooks of scripts/ansible on test hosts. docs/operations/fleet.md describes the walks. Needs root."""

import argparse
import base64
import gzip
import json
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from tests.harness.processes import ROOT, Process, built, defer, folder, need, new_path, options, output, run_test, wait_for
from tests.packaging.hosts import SYSROOT, Hosts, isolate, write
from tests.packaging.volume import drive

PAGE = (ROOT / "docs/operations/fleet.md").read_text()
INVENTORY, REPLACEMENT, ADDITION = re.findall(r"(?s)```ini\n(.*?)```", PAGE)
COMMANDS: list[str] = [line for block in re.findall(r"(?s)```sh\n(.*?)```", PAGE) for line in block.splitlines()]
PLAY = "ansible-playbook -i ~/fleet/hosts.ini"
REDIS = "REDISCLI_AUTH=$(cat /etc/ringkv/secret) redis-cli -e -p 7379"
# A service of that name, which moves no interrupts.
IRQBALANCE = f"""mkdir {SYSROOT}/proc/812; echo irqbalance >{SYSROOT}/proc/812/comm
printf '[Service]\\nExecStart=sleep infinity\\n' >/lib/systemd/system/irqbalance.service
systemctl start irqbalance"""
# The second network lets nothing in.
FIREWALL = "nft 'table ip wall { chain in { type filter hook input priority 0; iif eth0 ip daddr 10.1.0.0/24 drop; }; }'"
SECOND_NETWORK = "{{ ansible_host | replace('10.0.', '10.1.') }}"
SMALL = {
    "ansible_python_interpreter": "/usr/bin/python3",
    "ringkv_memory": "256MiB",
    "ringkv_settings": {"spin-us": 0, "vnodes": 256},
    "ringkv_proof_keys": "20k",
    "ringkv_proof_warmup": 2,
    "ringkv_proof_seconds": 20,
    "ringkv_proof_cores": 0,
    "ringkv_proof_flags": "--conns 6",
}


class Fleet:
    """The control machine: a home folder with the inventory, and the playbooks from the tarball."""

    def __init__(self, walk: str) -> None:
        need("ansible-playbook", "strip")
        # In CI, other tests keep the disk busy.
        self.hosts, self.home, self.began = Hosts(is_in_memory=walk == "quick"), folder() / "fleet", time.monotonic()
        self.inventory, self.package, self.keys = self.home / "hosts.ini", self.home / "ringkv.tar.gz", self.home / "ringkv-keys"
        self.passwords: list[str] = []
        # A missed figure fails the walk at its end, so that the other steps still run.
        self.missed: list[str] = []
        self.variables: dict[str, object] = {**SMALL, "ansible_ssh_common_args": f"-F {self.hosts.ssh_config}"}
        for name in ("ringkv", "loadgen"):
            output("strip", "-o", folder() / name, built(name))
        flags = ["--quick", "--binary", folder() / "ringkv", "--out", folder(), *([] if walk == "hard" else ["--no-deb"])]
        self.packages = output(ROOT / "scripts/package.sh", *flags).splitlines()
        output("tar", "-xf", self.packages[0], "-C", folder(), "--strip-components=1", "--wildcards", "*/scripts/ansible")
        self.home.mkdir()
        shutil.copy(self.packages[0], self.package)

    def describe(self, inventory: str) -> None:
        """Writes the inventory and boots its hosts. The nodes take turns on two CPUs."""
        numbers = [int(number) for number in re.findall(r"ansible_host=10\.0\.0\.(\d+)", inventory)]
        self.hosts.boot(*(number for number in numbers if number not in self.hosts.running))
        write(self.inventory, inventory)
        for number in numbers:
            if not (path := self.home / f"host_vars/db{number}.json").exists():
                write(path, json.dumps({"ringkv_cores": number % 2}))

    def start(self, line: str) -> Process:
        print(f"[{time.monotonic() - self.began:4.0f} s] {line}", flush=True)
        write(self.home / "group_vars/all.json", json.dumps(self.variables))
        # A socket's path must be short. /run/netns is private to this test.
        env = [f"HOME={folder()}", "LC_ALL=C.UTF-8", "ANSIBLE_TIMEOUT=300", "ANSIBLE_SSH_CONTROL_PATH_DIR=/run/netns/ssh"]
        play = Process("play", "env", *env, "bash", "-c", f"exec {line}", cwd=folder() / "scripts/ansible")
        defer(play.process.terminate)
        return play

    def run(self, line: str, fails_with: str = "") -> str:
        """Runs a command, and looks for secrets in its output and in the command lines of the hosts' processes."""
        play, seen = self.start(line), set[bytes]()
        while play.is_running():
            seen.update(command_lines(os.getpid()))
            with suppress(subprocess.TimeoutExpired):
                play.process.wait(0.5)
        said = play.said()
        assert (play.process.returncode != 0) == bool(fails_with) and re.search(fails_with, " ".join(said.split())), said[-6000:]
        shown = said + b"".join(seen).decode(errors="replace")
        for path in [*self.keys.glob("secret"), *self.keys.rglob("*.key")]:
            forms = [max(path.read_text().splitlines(), key=len), base64.b64encode(path.read_bytes()).decode()]
            assert not any(form in shown for form in forms + self.passwords), f"{path} or a password was shown"
        return said

    def typed(self, words: str, fails_with: str = "") -> str:
        return self.run(typed(words), fails_with)

    def prove(self, line: str, *wanted: str) -> None:
        play = self.start(line)
        code, said = play.process.wait(), play.said()
        assert "The report is" in said, said[-6000:]
        print(said[said.index("Give the verdict") : said.index("The namespace proof")])
        verdict = self.report()["verdict"]["result"]
        assert (code == 0, self.report()["lost"], self.report()["wrong"]) == (verdict == "passed", 0, 0)
        if verdict not in wanted:
            self.missed.append(f"{line}: {verdict}")

    def changes_nothing(self, playbook: str) -> None:
        said = self.run(f"{PLAY} {playbook}")
        assert set(re.findall(r"changed=(\d+)", said)) == {"0"}, said[-6000:]

    def interrupt(self, playbook: str, after: str) -> None:
        play = self.start(f"{PLAY} {playbook}")
        play.await_line(after)
        play.process.send_signal(signal.SIGINT)
        assert play.process.wait() != 0

    def ringkv(self, number: int, words: str) -> str:
        return self.hosts.run(number, f"export $(cat /etc/ringkv/client.env); ringkv {words}")

    def starts(self, *numbers: int) -> list[str]:
        return [self.hosts.run(number, "systemctl show -P InvocationID ringkv") for number in numbers]

    def release_again(self) -> None:
        """The same programs with another checksum: gzip allows an empty second part."""
        self.package.write_bytes(Path(self.packages[0]).read_bytes() + gzip.compress(b""))

    def report(self) -> Any:
        return json.loads(max(self.home.glob("ringkv-reports/*/report.json")).read_text())


def typed(words: str) -> str:
    """The first command of the manual that has these words."""
    return next(line for line in COMMANDS if words in line)


def command_lines(pid: int) -> list[bytes]:
    """Those of a process and its descendants."""
    try:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        return [Path(f"/proc/{pid}/cmdline").read_bytes(), *(line for child in children for line in command_lines(int(child)))]
    except OSError:
        return []


def three_nodes() -> str:
    return re.sub(r"(?m)^(db[456]|load2) .*\n", "", INVENTORY)


def quick(fleet: Fleet, _: argparse.Namespace) -> None:
    fleet.describe(three_nodes())
    fleet.run(f"{PLAY} deploy.yml -e ringkv_data_dir=/srv", fails_with="ringkv_data_dir is not known. The nearest name is ringkv_data")
    fleet.run(f"{PLAY} deploy.yml -vvv --diff")
    assert fleet.hosts.run(1, f"cat {SYSROOT}/proc/irq/9000/smp_affinity_list") == "0", "the interrupt has left data core 1"
    fleet.ringkv(1, "put greeting hello")
    before = fleet.starts(1, 2, 3)
    fleet.changes_nothing("deploy.yml")

    fleet.variables.update(ringkv_proof_keys=200, ringkv_proof_rate=100, ringkv_proof_p99_us="1us", ringkv_proof_seconds="2s")
    fleet.run(f"{PLAY} prove.yml -vvv --diff", fails_with="verdict (failed|not shown).*The report is")
    assert (fleet.report()["lost"], fleet.report()["wrong"], fleet.report()["swept"]) == (0, 0, 200)
    assert fleet.starts(1, 2, 3) == before, "no node stops without the flag"

    fleet.release_again()
    fleet.hosts.run(2, "echo 'memroy = 1' >>/etc/ringkv/node.toml")
    said = fleet.typed("upgrade.yml", fails_with="db2 does not start")
    assert "TASK" not in said.partition("db2 does not start")[2], said
    between = fleet.starts(1, 3)
    fleet.hosts.run(2, "sed -i /memroy/d /etc/ringkv/node.toml")
    fleet.typed("upgrade.yml")
    assert [len(set(starts)) for starts in zip(before[::2], between, fleet.starts(1, 3))] == [2, 2], "each has restarted once"
    assert fleet.ringkv(2, "get greeting") == "hello"


@contextmanager
def traffic(fleet: Fleet, namespace: str, kind: str = "") -> Iterator[None]:
    """A load on a new namespace. No request fails during the block, and afterwards every acknowledged write is there."""
    fleet.ringkv(1, f"ns create {namespace} {kind}")
    login = ["--secret-file", fleet.keys / "secret", "--tls-ca", fleet.keys / "ca.crt"]
    words = [built("loadgen"), "--target", "ringkv://10.0.0.1:7400", "--namespace", namespace, *login, "--keys", "20k", "--conns", 6]
    journal, result = new_path("journal"), new_path("result")
    flags = "--rate 100 --mix get=1,put=1 --warmup 0 --seconds 3600 --check --reconnect".split()
    load = Process("load", *words, *flags, "--journal", journal, "--json", result)
    wait_for("the load has begun", lambda: fleet.ringkv(1, f"scan --namespace {namespace}"), pause_s=1)
    yield
    # Every request of the block has an answer or an error after its deadline of 10 s.
    time.sleep(12)
    assert load.is_running(), load.said()
    load.process.terminate()
    load.process.wait()
    found = json.loads(result.read_text())
    # The signal has cut these off.
    found["errors"].pop("no answer", None)
    requests, failed = sum(kind["count"] for kind in found["ops"].values()), sum(found["errors"].values())
    print(f"{namespace}: {requests} requests, {failed} failed, {found['lost']} lost, {found['wrong']} wrong")
    print("read back:", *re.findall(r"(?m)^check +(\d.*)", output(*words, "--verify-journal", journal)))
    assert requests > 0 and (found["lost"], found["wrong"]) == (0, 0)
    if failed:
        fleet.missed.append(f"{namespace}: {found['errors']}")


def upgrade(fleet: Fleet, given: argparse.Namespace) -> None:
    fleet.describe(INVENTORY)
    if given.old:
        shutil.copy(given.old, fleet.package)
    fleet.typed("deploy.yml")
    print(fleet.typed("cluster status"))
    fleet.ringkv(1, "put greeting hello")
    before = fleet.starts(*range(1, 7))
    fleet.release_again()
    with traffic(fleet, "traffic"), traffic(fleet, "strict-traffic", "--strict"):
        fleet.typed("upgrade.yml")
    assert not set(before) & set(fleet.starts(*range(1, 7)))
    fleet.changes_nothing("upgrade.yml")


def deploy_on_a_closed_network(fleet: Fleet, nodes: range) -> None:
    """The founders start and never meet. Then the inventory is corrected."""
    need("nft")
    for number in nodes:
        fleet.hosts.run(number, FIREWALL)
    fleet.variables["ringkv_address"] = SECOND_NETWORK
    fleet.typed("check.yml", fails_with="does not reach 10.1.0.2 on UDP port 7490")
    fleet.run(f"{PLAY} deploy.yml -e ringkv_wait_seconds=3s", fails_with="waits until all its founders")
    fleet.hosts.run(1, "systemctl stop ringkv")
    del fleet.variables["ringkv_address"]


def addresses(fleet: Fleet, _: argparse.Namespace) -> None:
    def demand_network(net: int) -> None:
        wait_for("all have moved", lambda: len(re.findall(rf"10\.{net}\.0\.\d:7400.* member", fleet.ringkv(1, "cluster status"))) == 3)
        assert fleet.ringkv(2, "get greeting --level all") == "hello"

    fleet.hosts.drives.append(empty := drive(size=2 << 30))
    fleet.describe(three_nodes().replace("rack=b", f"rack=b ringkv_data=/srv/volume ringkv_drives={empty}"))
    deploy_on_a_closed_network(fleet, nodes := range(1, 4))
    fleet.typed("deploy.yml")
    assert f"xfs on {empty}" in fleet.ringkv(2, "info")
    fleet.ringkv(1, "put greeting hello")
    for number in nodes:
        fleet.hosts.run(number, "nft delete table ip wall")
    fleet.variables["ringkv_address"] = SECOND_NETWORK
    fleet.typed("check.yml")
    fleet.typed("deploy.yml")
    demand_network(1)

    for number in nodes:
        fleet.hosts.run(number, f"ip address del 10.1.0.{number}/24 dev eth0")
    del fleet.variables["ringkv_address"]
    fleet.typed("deploy.yml")
    demand_network(0)
    fleet.prove(f"{typed('ringkv_proof_rate')} -e ringkv_proof_outage=link", "passed")


def manual(fleet: Fleet, given: argparse.Namespace) -> None:
    fleet.describe(INVENTORY)
    deploy_on_a_closed_network(fleet, range(1, 7))
    upgrade(fleet, given)
    fleet.typed("check.yml")
    fleet.prove(typed("ringkv_proof_rate"), "passed")
    fleet.prove(f"{PLAY} prove.yml -e 'ringkv_proof_rate=600 ringkv_proof_p99_us=100'", "failed")
    # The default rate overloads a test machine.
    fleet.variables.update(ringkv_proof_warmup=0, ringkv_proof_seconds=3)
    fleet.prove(typed("prove.yml"), "failed", "not shown")
    fleet.typed("clean.yml")
    namespaces = fleet.ringkv(1, "ns list")
    assert "traffic" in namespaces and "proof" not in namespaces
    fleet.typed("restart.yml")

    fleet.hosts.power_off(2)
    replaced = re.sub(r"db2 .*\n", REPLACEMENT, INVENTORY)
    fleet.describe(replaced)
    wait_for("node 2 is missed", lambda: re.search("member +no", fleet.ringkv(1, "cluster status")), pause_s=1)
    fleet.typed("replace.yml")
    fleet.describe(replaced.replace("\n[generators]", f"{ADDITION}\n[generators]"))
    fleet.typed("add.yml")
    print(status := fleet.typed("cluster status"))
    assert re.findall(r"(?m)^ *(\d) .* member", status) == list("1345678")
    assert fleet.ringkv(7, "get greeting --level all") == "hello" and fleet.ringkv(8, "scan") == "greeting"


def hard(fleet: Fleet, _: argparse.Namespace) -> None:
    inventory = three_nodes().replace("rack=a", "rack=a ringkv_address=host1").replace("rack=b", "rack=2 ringkv_data='/srv/key values'")
    # This host gets two cores, so it cannot be a founder.
    write(fleet.home / "host_vars/db3.json", "{}")
    fleet.describe(inventory.replace("\n", "\r\n"))
    fleet.variables["ringkv_package"] = fleet.packages[1]
    for number in (1, 2, 3):
        fleet.hosts.run(number, "rm -f /var/lib/man-db/auto-update")
    fleet.hosts.run(1, IRQBALANCE)
    fleet.interrupt("deploy.yml --forks 1", after=r"Start the service.*\nchanged")
    fleet.typed("deploy.yml")
    assert fleet.hosts.run(1, "systemctl show -P LoadState irqbalance") == "masked"
    fleet.hosts.run(1, f"rm -r {SYSROOT}/proc/812")
    fleet.changes_nothing("deploy.yml")
    fleet.ringkv(1, "put greeting hello")
    fleet.hosts.run(1, "systemctl start ringkv-snapshot")
    fleet.run(f"{PLAY} deploy.yml -e ringkv_keys=elsewhere", fails_with="the cluster exists, but")
    fleet.run(f"{PLAY} deploy.yml -e ringkv_memory=much", fails_with="much")
    fleet.run(f"{PLAY} prove.yml -e ringkv_proof_keys=1000G", fails_with="keys need about")

    password = "the-password-of-ops"
    fleet.passwords += [password, base64.b64encode(f"password:{password}".encode()).decode()]
    fleet.hosts.run(1, f"{REDIS} acl setuser ops on '>{password}' role:admin; {REDIS} acl setuser default off")
    fleet.typed("restart.yml", fails_with="no node tells its status")
    fleet.variables.update(ringkv_user="ops", ringkv_password=password)
    before = fleet.starts(1, 2, 3)
    write(fleet.home / "host_vars/db2.json", json.dumps({"ringkv_cores": 1}))
    shutil.rmtree(fleet.keys / "host1")
    fleet.run(f"{PLAY} deploy.yml -vvv --diff")
    assert [old == new for old, new in zip(before, fleet.starts(1, 2, 3))] == [True, False, True]
    assert fleet.hosts.run(2, f"cat {SYSROOT}/proc/irq/9000/smp_affinity_list") == "0"

    fleet.interrupt("restart.yml", after=r"End the node's turn.*\nchanged")
    before = fleet.starts(1, 2, 3)
    fleet.typed("restart.yml")
    assert [old == new for old, new in zip(before, fleet.starts(1, 2, 3))] == [True, False, False]
    fleet.hosts.run(1, "rm /opt/ringkv-ansible/installed")
    before = fleet.starts(1)
    fleet.run(f"{PLAY} upgrade.yml --limit db1")
    assert fleet.starts(1) != before

    fleet.hosts.run(3, "systemctl stop ringkv; rm -r /var/lib/ringkv/*")
    fleet.typed("deploy.yml", fails_with="node 3 has lost its data")
    fleet.describe(inventory.replace("ringkv_id=3", "ringkv_id=4 ringkv_replaces=3"))
    fleet.interrupt("replace.yml", after=r"Let the node in.*\nchanged")
    fleet.typed("replace.yml")
    fleet.changes_nothing("replace.yml")
    login = "--user ops --host 10.0.0.3 --tls-ca /etc/ringkv/tls/ca.crt"
    assert fleet.hosts.run(3, f"RINGKV_SECRET={password} ringkv get greeting --level all {login}") == "hello"

    fleet.variables.update(ringkv_proof_keys=200, ringkv_proof_rate=100, ringkv_proof_seconds=5)
    before = fleet.starts(3)
    fleet.interrupt("prove.yml -e ringkv_proof_stop=db3", after=r"Take the node away.*\nchanged")
    wait_for("the node comes back", lambda: fleet.starts(3) != before and fleet.hosts.run(3, "systemctl is-active ringkv"), pause_s=2)
    fleet.run(f"{PLAY} prove.yml -vvv --diff -e ringkv_proof_p99_us=1", fails_with="The report is")


def link(fleet: Fleet, _: argparse.Namespace) -> None:
    """Two regions, each with its own keys."""
    east, west = (re.sub(rf"(?m)^(db[{numbers}]|load\d) .*\n", "", INVENTORY) for numbers in ("456", "123"))
    fleet.describe(west)
    shutil.copytree(fleet.home, folder() / "west")
    fleet.describe(east)
    write(folder() / "west/group_vars/all.json", json.dumps(fleet.variables))
    fleet.typed("deploy.yml")
    fleet.run(typed("deploy.yml").replace("~/fleet", "~/west"))
    fleet.ringkv(1, "put greeting hello")
    fleet.run(f"{PLAY} link.yml", fails_with="needs ringkv_other")
    fleet.run(f"{typed('link.yml')} -vvv --diff")
    fleet.run(re.sub("~/(fleet|west)", lambda found: "~/west" if found[1] == "fleet" else "~/fleet", typed("link.yml")))
    fleet.changes_nothing(again := typed("link.yml").removeprefix(PLAY))
    fleet.passwords.append(password := "the-password-of-ops")
    fleet.hosts.run(4, f"{REDIS} -h 10.0.0.4 acl setuser ops on '>{password}' role:admin")
    fleet.variables.update(ringkv_other_user="ops", ringkv_other_password=password)
    fleet.run(f"{PLAY} {again} -e ringkv_shippers=db2,db3 -vvv --diff")
    assert [fleet.hosts.run(number, "systemctl show -P ActiveState ringkv-ship") for number in (1, 2, 3)] == ["inactive", *["active"] * 2]
    for here, there in [(1, 4), (5, 2)]:
        wait_for("a write reaches both regions", lambda: fleet.ringkv(here, f"put from {here} --level each_quorum"))  # noqa: B023
        assert [fleet.ringkv(there, f"get {key}") for key in ("from", "greeting")] == [str(here), "hello"]


def test(given: argparse.Namespace) -> None:
    fleet = Fleet(given.walk)
    if given.reports:
        (reports := given.reports.absolute()).mkdir(parents=True, exist_ok=True)
        (fleet.home / "ringkv-reports").symlink_to(reports)
    WALKS[given.walk](fleet, given)
    assert not fleet.missed, fleet.missed
    print(f"[{time.monotonic() - fleet.began:4.0f} s] passed")


WALKS = {"quick": quick, "upgrade": upgrade, "manual": manual, "addresses": addresses, "link": link, "hard": hard}

if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("walk", choices=WALKS)
    parser.add_argument("--old", type=Path, help="for `upgrade` and `manual`: the tarball of the release to deploy first")
    parser.add_argument("--reports", type=Path, help="keep the proof's reports in this folder")
    # A build may need the network.
    parser.parse_args()
    built()
    isolate()
    run_test(test, parser)
