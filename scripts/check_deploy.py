"""Checks the files of scripts/deploy, each with its own tool, as far as that works without Docker and Kubernetes.

    sudo python3 scripts/check_deploy.py target/release/ringkv

The compose file and the StatefulSet are validated, and three nodes are started with the flags of each. HAProxy passes a client on to them
while the leader is killed, and Prometheus runs every query of the dashboard. All that happens in network and mount namespaces of its own.

Needs docker-compose, kubectl, kubernetes-validate (PyPI), haproxy, prometheus, promtool, redis-cli and ip on PATH.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import urllib.parse
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from check_page import HTTP, running, wait_for

DEPLOY = Path(__file__).resolve().parent / "deploy"
TOOLS = ["docker-compose", "kubectl", "kubernetes-validate", "haproxy", "prometheus", "promtool", "redis-cli", "ip", "unshare"]
SECRET = "only-for-this-check"
IDS = (1, 2, 3)


def output(*words: object) -> str:
    """What a command prints. The check fails if the command does."""
    ended = subprocess.run([str(word) for word in words], capture_output=True, text=True, check=False)
    if ended.returncode != 0:
        sys.exit(f"FAILED: {' '.join(map(str, words))}\n{ended.stdout}{ended.stderr}")
    return ended.stdout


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
        values = {"NODE_ID": str(node), "NAMESPACE": "default"}
        expand = partial(re.compile(r"\$\((\w+)\)").sub, lambda found: values[found[1]])
        values.update({variable["name"]: expand(variable["value"]) for variable in pod["env"] if "value" in variable})
        return [expand(flag) for flag in pod["args"]]

    return [flags(node) for node in IDS]


def answer(host: str, port: int, *words: str) -> str:
    line = ["redis-cli", "-h", host, "-p", str(port), *words]
    return subprocess.run(line, capture_output=True, text=True, check=False, timeout=30).stdout.strip()


def start_nodes(binary: str, all_flags: list[list[str]], folder: Path, stack: ExitStack) -> list[subprocess.Popen[bytes]]:
    """Each node has a loopback address in place of a container, and little memory."""
    folder.mkdir()
    nodes = []
    for node, flags in zip(IDS, all_flags):
        flags = [re.sub(r"=/run/secrets/(.*/)?", f"={folder.parent}/", flag) for flag in flags if not flag.startswith("--memory=")]
        own = [f"--data={folder}/{node}", f"--host=127.0.0.1{node}", "--memory=256MiB"]
        nodes.append(stack.enter_context(running([binary, *own, *flags], folder / f"{node}.log")))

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
    output("ip", "link", "set", "lo", "up")
    hosts = "".join(f"127.0.0.1{node} node{node} ringkv-{node}.ringkv.default.svc.cluster.local\n" for node in IDS)
    for name, text in [("hosts", "127.0.0.1 localhost\n" + hosts), ("resolv.conf", "nameserver 127.0.0.1\n")]:
        (folder / name).write_text(text)
        output("mount", "--bind", folder / name, f"/etc/{name}")
    for name in ("secret", "cluster-key"):
        (folder / name).write_text(SECRET)
    output("haproxy", "-c", "-f", DEPLOY / "haproxy.cfg")
    output("promtool", "check", "rules", DEPLOY.parent / "alerts.yml")
    with ExitStack() as stack:
        start_nodes(binary, pod_flags(), folder / "pods", stack)
    print("statefulset.yaml is valid, and its flags found a cluster")
    with ExitStack() as stack:
        nodes = start_nodes(binary, compose_flags(), folder / "containers", stack)
        print("compose.yaml is valid, and its flags found a cluster")
        check_dashboard(folder, stack)
        print("grafana.json: Prometheus has data for every panel")
        check_failover(binary, nodes, folder, stack)
        print("haproxy.cfg: clients are served before and after the leader is killed")


def main(words: list[str]) -> None:
    if len(words) == 2 and words[0] == "--apart":
        with tempfile.TemporaryDirectory(prefix="ringkv-deploy.") as folder:
            return check(words[1], Path(folder))
    if len(words) != 1 or words[0].startswith("-"):
        sys.exit(__doc__)
    if lacking := [program for program in (words[0], *TOOLS) if not shutil.which(program)]:
        sys.exit(f"there is no {lacking[0]}")
    os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, "-B", __file__, "--apart", words[0]])


if __name__ == "__main__":
    main(sys.argv[1:])
