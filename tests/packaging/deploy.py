"""Checks the files of scripts/deploy, each with its own tool, as far as that works without Docker and Kubernetes.

    sudo python3 tests/packaging/deploy.py target/release/ringkv

The compose file and the StatefulSet are validated, and three nodes are started with the flags of each. A pod loses its volume, and one is
added and removed. HAProxy passes a client on while the leader is killed, and Prometheus runs every query of the dashboard. All that happens
in network and mount namespaces of its own.

Needs docker-compose, kubectl, kubernetes-validate (PyPI), haproxy, prometheus, promtool, redis-cli and ip on PATH.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import urllib.parse
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from check_page import HTTP, running, wait_for
from machines import SUBNET, add_machine, attempt, output, run_apart

DEPLOY = Path(__file__).resolve().parent / "deploy"
TOOLS = ["docker-compose", "kubectl", "kubernetes-validate", "haproxy", "prometheus", "promtool", "redis-cli"]
SECRET = "only-for-this-check"
IDS = (1, 2, 3)
DOMAIN = "ringkv.default.svc.cluster.local"


def compose_flags() -> list[list[str]]:
    services = json.loads(output("docker-compose", "-f", DEPLOY / "compose.yaml", "config", "--format", "json"))["services"]
    return [services[f"node{node}"]["command"] for node in IDS]


def pod_flags() -> list[list[str]]:
    file = DEPLOY / "statefulset.yaml"
    output("kubernetes-validate", "--strict", file)
    # With --local, kubectl only converts the file.
    container = '{.spec.template.spec.containers[0]}{"\\n"}'
    said = output("kubectl", "label", "--local", "-f", file, "checked=yes", "-o", f"jsonpath={container}")
    pod = json.loads(said)

    def flags(node: int) -> list[str]:
        values = {"POD": f"ringkv-{node}", "NAMESPACE": "default"}
        expand = partial(re.compile(r"\$\((\w+)\)").sub, lambda found: values[found[1]])
        values.update({variable["name"]: expand(variable["value"]) for variable in pod["env"] if "value" in variable})
        return [expand(flag) for flag in pod["args"]]

    return [flags(node) for node in (*IDS, 4)]


def answer(host: str, port: int, *words: str) -> str:
    line = ["redis-cli", "-h", host, "-p", str(port), *words]
    return subprocess.run(line, capture_output=True, text=True, check=False, timeout=30).stdout.strip()


def local_flags(flags: list[str], secrets: Path) -> list[str]:
    """With the secrets of this check, and little memory."""
    kept = [re.sub(r"=/run/secrets/(.*/)?", f"={secrets}/", flag) for flag in flags if not flag.startswith("--memory=")]
    return [*kept, "--memory=256MiB"]


class Pods:
    """Stands in for Kubernetes. A pod keeps its name and its volume, and gets a new address at each start."""

    def __init__(self, binary: str, folder: Path, stack: ExitStack) -> None:
        self.binary, self.folder, self.stack, self.flags = binary, folder, stack, pod_flags()
        self.machines: dict[int, int] = {}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, pod: int) -> None:
        self.machines[pod] = max(self.machines.values(), default=0) + 1
        hosts = self.folder / "hosts"
        hosts.write_text("".join(f"{SUBNET}.{machine} ringkv-{other}.{DOMAIN}\n" for other, machine in self.machines.items()))
        line = [*add_machine(self.machines[pod], hosts, self.stack), self.binary, f"--data={self.folder}/volume{pod}", "--host=0.0.0.0"]
        line += ["--vnodes=64", *local_flags(self.flags[pod - 1], self.folder)]
        self.processes[pod] = self.stack.enter_context(running(line, self.folder / f"pod{pod}.log"))

    def kill(self, pod: int) -> None:
        self.processes[pod].kill()
        self.processes[pod].wait()

    def start_empty(self, pod: int) -> str:
        """Returns the id that the node has drawn."""
        shutil.rmtree(self.folder / f"volume{pod}", ignore_errors=True)
        self.start(pod)
        log = self.folder / f"pod{pod}.log"
        return str(wait_for(f"pod {pod} names its id", lambda: re.search(r"new node (\d+)", log.read_text()))[1])

    def operate(self, *words: str) -> None:
        """Runs `ringkv cluster` until it is accepted, and waits until nothing moves."""
        target = ["--host", f"ringkv-1.{DOMAIN}", "--secret-file", self.folder / "secret"]
        wait_for(" ".join(words), lambda: attempt(self.binary, "cluster", *words, *target) is not None)
        wait_for("the change ends", lambda: attempt(self.binary, "cluster", "can-stop", *target) is not None)

    def await_ready(self, pod: int) -> None:
        host = f"ringkv-{pod}.{DOMAIN}"
        wait_for(f"pod {pod} is ready", lambda: HTTP.open(f"http://{host}:7480/health", timeout=30).read())
        wait_for(f"pod {pod} serves the key", lambda: answer(host, 7379, "get", "key") == "kept")


def check_pods(pods: Pods) -> None:
    """The steps of docs/operations/deploy.md."""
    for pod in IDS:
        pods.start(pod)
    wait_for("the pods found a cluster", lambda: answer(f"ringkv-1.{DOMAIN}", 7379, "set", "key", "kept") == "OK")
    pods.operate("status")
    added = pods.start_empty(4)
    pods.operate("join", added)
    pods.await_ready(4)
    ids = {2: "2", 4: added}
    for pod in (2, 4, 2):
        pods.kill(pod)
        dead, ids[pod] = ids[pod], pods.start_empty(pod)
        pods.operate("replace", dead, ids[pod])
        pods.await_ready(pod)
    pods.operate("leave", ids[4])
    for pod in (*IDS, 4):
        pods.kill(pod)
    # The majority needs the replacement.
    for pod in (2, 3):
        pods.start(pod)
    pods.await_ready(2)


def start_nodes(binary: str, all_flags: list[list[str]], folder: Path, stack: ExitStack) -> list[subprocess.Popen[bytes]]:
    """Each node has a loopback address in place of a container."""
    folder.mkdir()
    nodes = []
    for node, flags in zip(IDS, all_flags):
        own = [f"--data={folder}/{node}", f"--host=127.0.0.1{node}"]
        nodes.append(stack.enter_context(running([binary, *own, *local_flags(flags, folder.parent)], folder / f"{node}.log")))

    def serves(host: str) -> bool:
        if any(process.poll() is not None for process in nodes):
            sys.exit("FAILED: a node has ended\n" + "".join(log.read_text() for log in folder.glob("*.log")))
        return answer(host, 7379, "set", "key", "kept") == "OK"

    for node in IDS:
        wait_for(f"node {node} serves", partial(serves, f"node{node}"))
    return nodes


def query(expression: str) -> Any:
    with HTTP.open("http://127.0.0.1:9090/api/v1/query?" + urllib.parse.urlencode({"query": expression}), timeout=30) as said:
        return json.load(said)["data"]["result"]


def check_dashboard(folder: Path, stack: ExitStack) -> None:
    job = {"job_name": "ringkv", "scrape_interval": "1s", "static_configs": [{"targets": [f"node{node}:7480" for node in IDS]}]}
    config = folder / "prometheus.yml"
    config.write_text(json.dumps({"scrape_configs": [job]}))
    flags = [f"--config.file={config}", f"--storage.tsdb.path={folder}/tsdb", "--web.listen-address=127.0.0.1:9090"]
    stack.enter_context(running(["prometheus", *flags], folder / "prometheus.log"))
    for panel in json.loads((DEPLOY / "grafana.json").read_text())["panels"]:
        for target in panel["targets"]:
            expression = target["expr"].replace("$job", "ringkv").replace("$instance", ".*").replace("$__rate_interval", "1m")
            # Some panels are empty while all is well.
            wait_for(f"the panel {panel['title']} has data", partial(query, re.sub(r" (> 0|== 1)$", "", expression)))


def check_failover(binary: str, nodes: list[subprocess.Popen[bytes]], folder: Path, stack: ExitStack) -> None:
    stack.enter_context(running(["haproxy", "-db", "-f", str(DEPLOY / "haproxy.cfg")], folder / "haproxy.log"))
    wait_for("HAProxy passes clients on", lambda: answer("127.0.0.1", 6379, "get", "key") == "kept")
    status = partial(output, binary, "cluster", "status", "--host", "node1", "--secret-file", folder / "secret")
    leader = int(wait_for("a node leads", lambda: re.search(r"node (\d) leads", status()))[1])
    nodes[leader - 1].kill()
    wait_for("HAProxy drops the node", lambda: f"redis/node{leader} is DOWN" in (folder / "haproxy.log").read_text())
    wait_for("all clients are served", lambda: all(answer("127.0.0.1", 6379, "get", "key") == "kept" for _ in range(10)))


def check(binary: str, folder: Path) -> None:
    os.environ.update(RINGKV_SECRET=SECRET, RINGKV_CLUSTER_KEY=SECRET, REDISCLI_AUTH=SECRET)
    for name in ("secret", "cluster-key"):
        (folder / name).write_text(SECRET)
    output("haproxy", "-c", "-f", DEPLOY / "haproxy.cfg")
    output("promtool", "check", "rules", DEPLOY.parent / "alerts.yml")
    with ExitStack() as stack:
        check_pods(Pods(binary, folder, stack))
    print("statefulset.yaml is valid; its flags found a cluster, replace lost volumes, and add and remove a node")
    (folder / "hosts").write_text("".join(f"127.0.0.1{node} node{node}\n" for node in IDS))
    with ExitStack() as stack:
        nodes = start_nodes(binary, compose_flags(), folder / "containers", stack)
        print("compose.yaml is valid, and its flags found a cluster")
        check_dashboard(folder, stack)
        print("grafana.json: Prometheus has data for every panel")
        check_failover(binary, nodes, folder, stack)
        print("haproxy.cfg: clients are served before and after the leader is killed")


if __name__ == "__main__":
    run_apart(check, TOOLS, __doc__)
