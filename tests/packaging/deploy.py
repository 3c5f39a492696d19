"""Checks the files of scripts/deploy, each with its own tool, as far as that works without Docker and Kubernetes.

The compose file and the StatefulSet are validated, and three nodes are started with the flags of each. A pod loses its volume, and one is
added and removed. HAProxy passes a client on while the leader is killed, and Prometheus runs every query of the dashboard. All that happens
in network and mount namespaces of its own.

Needs root, and docker-compose, kubectl, kubernetes-validate (PyPI), haproxy, prometheus, promtool, redis-cli and ip on PATH.
"""

import json
import os
import re
import shutil
import urllib.parse
from functools import partial
from pathlib import Path
from typing import Any

from tests.harness.machines import SUBNET, Machine, isolate
from tests.harness.nodes import HTTP, Node, Site
from tests.harness.processes import ROOT, Process, attempt, built, folder, need, options, output, run_test, scope, wait_for

DEPLOY = ROOT / "scripts/deploy"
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
    return attempt("redis-cli", "-h", host, "-p", port, *words).stdout.strip()


def local_flags(flags: list[str], secrets: Path) -> list[str]:
    """With the secrets of this check, and little memory."""
    kept = [re.sub(r"=/run/secrets/(.*/)?", f"={secrets}/", flag) for flag in flags if not flag.startswith("--memory=")]
    return [*kept, "--memory=256MiB"]


class Pods:
    """Stands in for Kubernetes. A pod keeps its name and its volume, and gets a new address at each start."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.flags = folder, pod_flags()
        self.machines: dict[int, int] = {}
        self.nodes: dict[int, Node] = {}

    def start(self, pod: int) -> None:
        self.machines[pod] = max(self.machines.values(), default=0) + 1
        names = (f"{SUBNET}.{machine} ringkv-{other}.{DOMAIN}\n" for other, machine in self.machines.items())
        (self.folder / "hosts").write_text("".join(names))
        site, flags = Site(Machine(self.machines[pod]), self.folder / f"volume{pod}"), local_flags(self.flags[pod - 1], self.folder)
        self.nodes[pod] = Node("--host=0.0.0.0", "--vnodes=64", *flags, site=site, is_verbatim=True)

    def start_empty(self, pod: int) -> str:
        """Returns the id that the node has drawn."""
        shutil.rmtree(self.folder / f"volume{pod}", ignore_errors=True)
        self.start(pod)
        return self.nodes[pod].await_line(r"new node (\d+)")[1]

    def operate(self, *words: str) -> None:
        """Runs `ringkv cluster` until it is accepted, and waits until nothing moves."""
        target = ["--host", f"ringkv-1.{DOMAIN}", "--secret-file", self.folder / "secret"]
        wait_for(" ".join(words), lambda: attempt(built(), "cluster", *words, *target).returncode == 0)
        wait_for("the change ends", lambda: attempt(built(), "cluster", "can-stop", *target).returncode == 0)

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
        pods.nodes[pod].kill()
        dead, ids[pod] = ids[pod], pods.start_empty(pod)
        pods.operate("replace", dead, ids[pod])
        pods.await_ready(pod)
    pods.operate("leave", ids[4])
    for pod in (*IDS, 4):
        pods.nodes[pod].kill()
    # The majority needs the replacement.
    for pod in (2, 3):
        pods.start(pod)
    pods.await_ready(2)


def start_nodes(folder: Path) -> list[Node]:
    """Each node has a loopback address in place of a container."""
    nodes = [Node(f"--host=127.0.0.1{node}", *local_flags(flags, folder), is_verbatim=True) for node, flags in zip(IDS, compose_flags())]
    for node in nodes:
        node.ready()
    wait_for("all nodes serve", lambda: all(answer(f"node{node}", 7379, "set", "key", "kept") == "OK" for node in IDS))
    return nodes


def query(expression: str) -> Any:
    with HTTP.open("http://127.0.0.1:9090/api/v1/query?" + urllib.parse.urlencode({"query": expression}), timeout=30) as said:
        return json.load(said)["data"]["result"]


def check_dashboard(folder: Path) -> None:
    job = {"job_name": "ringkv", "scrape_interval": "1s", "static_configs": [{"targets": [f"node{node}:7480" for node in IDS]}]}
    config = folder / "prometheus.yml"
    config.write_text(json.dumps({"scrape_configs": [job]}))
    flags = [f"--config.file={config}", f"--storage.tsdb.path={folder}/tsdb", "--web.listen-address=127.0.0.1:9090"]
    Process("prometheus", "prometheus", *flags)
    for panel in json.loads((DEPLOY / "grafana.json").read_text())["panels"]:
        for target in panel["targets"]:
            if re.search("feed_(archive|mirror)_", target["expr"]):
                continue  # This cluster has neither.
            expression = target["expr"].replace("$job", "ringkv").replace("$instance", ".*").replace("$__rate_interval", "1m")
            # Some panels are empty while all is well.
            wait_for(f"the panel {panel['title']} has data", partial(query, re.sub(r" (> 0|== 1)$", "", expression)))


def check_failover(nodes: list[Node], folder: Path) -> None:
    haproxy = Process("haproxy", "haproxy", "-db", "-f", DEPLOY / "haproxy.cfg")
    wait_for("HAProxy passes clients on", lambda: answer("127.0.0.1", 6379, "get", "key") == "kept")
    status = partial(output, built(), "cluster", "status", "--host", "node1", "--secret-file", folder / "secret")
    leader = int(wait_for("a node leads", lambda: re.search(r"node (\d) leads", status()))[1])
    nodes[leader - 1].kill()
    haproxy.await_line(f"redis/node{leader} is DOWN")
    wait_for("all clients are served", lambda: all(answer("127.0.0.1", 6379, "get", "key") == "kept" for _ in range(10)))


def check(folder: Path) -> None:
    need(*TOOLS)
    isolate()
    os.environ.update(RINGKV_SECRET=SECRET, RINGKV_CLUSTER_KEY=SECRET, REDISCLI_AUTH=SECRET)
    for name in ("secret", "cluster-key"):
        (folder / name).write_text(SECRET)
    output("haproxy", "-c", "-f", DEPLOY / "haproxy.cfg")
    output("promtool", "check", "rules", DEPLOY.parent / "alerts.yml")
    output("promtool", "test", "rules", Path(__file__).with_name("alerts.yml"))
    with scope():
        check_pods(Pods(folder))
    print("statefulset.yaml is valid; its flags found a cluster, replace lost volumes, and add and remove a node")
    (folder / "hosts").write_text("".join(f"127.0.0.1{node} node{node}\n" for node in IDS))
    with scope():
        nodes = start_nodes(folder)
        print("compose.yaml is valid, and its flags found a cluster")
        check_dashboard(folder)
        print("grafana.json: Prometheus has data for every panel")
        check_failover(nodes, folder)
        print("haproxy.cfg: clients are served before and after the leader is killed")


if __name__ == "__main__":
    run_test(lambda _: check(folder()), options(__doc__))
