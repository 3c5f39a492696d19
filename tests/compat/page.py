"""Looks at the operator's page in a real browser, at every node of a cluster, before and after its leader is killed.

Needs chromium and chromedriver on PATH (Debian: chromium, chromium-driver). It ends with code 0 if the pages are right.
"""

import argparse
import base64
import json
import os
import re
import shutil
import sys
import threading
import time
import urllib.request
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from tests.harness.nodes import HTTP, cluster, leader_of
from tests.harness.processes import Process, defer, folder, need, options, run_test, wait_for
from tests.harness.resp import Connection

PATIENCE_S = 180
KEY, NAME = "<img/src=x/onerror=alert(1)>", "<script>alert(2)</script>"
# The browser is to talk to the nodes and to nobody else.
BROWSER_FLAGS = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-sync"]
BROWSER_FLAGS += ["--disable-component-update", "--no-proxy-server"]


def keep_busy(client: Connection) -> None:
    """A client with HTML in its name and in its key. It runs one slow script, and then counts until its node ends."""
    with suppress(OSError):
        client.pipeline([f"client setname {NAME}", f"eval 'for i = 1, 2e7 do end' 1 {KEY}"])
        while True:
            client.ask(("incr", KEY))
            time.sleep(0.01)


class Browser:
    """A session of the WebDriver protocol."""

    def __init__(self, port: int, profile: Path) -> None:
        self.url = f"http://127.0.0.1:{port}"
        flags = [*BROWSER_FLAGS, f"--user-data-dir={profile}", *["--no-sandbox"] * (os.geteuid() == 0)]
        wanted = {"goog:chromeOptions": {"binary": shutil.which("chromium"), "args": flags}, "goog:loggingPrefs": {"browser": "ALL"}}
        self.url += "/session/" + self.ask("POST", "/session", {"capabilities": {"alwaysMatch": wanted}})["sessionId"]

    def ask(self, method: str, path: str, body: object = None) -> Any:
        request = urllib.request.Request(self.url + path, None if body is None else json.dumps(body).encode(), method=method)
        with HTTP.open(request, timeout=PATIENCE_S) as answer:
            return json.load(answer)["value"]

    def evaluate(self, expression: str) -> Any:
        return self.ask("POST", "/execute/sync", {"script": f"return {expression}", "args": []})

    def has_text(self, pattern: str) -> bool:
        return re.search(pattern, self.evaluate("document.body?.innerText ?? ''")) is not None

    def shows(self, *patterns: str) -> None:
        """Waits until the visible text matches. The page has to reload by itself."""
        for pattern in patterns:
            wait_for(f"the page shows {pattern!r}", partial(self.has_text, pattern))

    def shoot(self, file: Path | None, width: int, scheme: str = "light") -> None:
        """Checks that the page fits a window of this width, and saves a picture of it."""
        for command, parameters in [
            ("Emulation.setDeviceMetricsOverride", {"width": width, "height": 1300, "deviceScaleFactor": 1, "mobile": False}),
            ("Emulation.setEmulatedMedia", {"features": [{"name": "prefers-color-scheme", "value": scheme}]}),
        ]:
            self.ask("POST", "/goog/cdp/execute", {"cmd": command, "params": parameters})
        wait_for(f"the page fits {width} pixels", lambda: self.evaluate("document.documentElement.scrollWidth <= innerWidth"))
        if file:
            file.write_bytes(base64.b64decode(self.ask("GET", "/screenshot")))


def main(given: argparse.Namespace) -> None:
    def create(name: str, *flags: str) -> bool:
        return name in nodes[0].tool("ns", "list") or bool(nodes[0].tool("ns", "create", name, *flags))

    need("chromium", "chromedriver")
    if shots := given.shots:
        shots.mkdir(parents=True, exist_ok=True)
    nodes = cluster(3, "--memory", "512MiB", "--redis-cluster-port", 0, "--sentinel-port", 0, racks="abc")
    leader = leader_of(nodes)
    follower = nodes[leader.number % 3]
    follower.redis().pipeline([f"set key{at} v" for at in range(1500)])
    for words in (["carts", "--on-conflict", "crdt", "--redis-database", "5"], ["locks", "--strict"]):
        wait_for(f"the namespace {words[0]} is made", partial(create, *words))
    wait_for("database 0 is spread", lambda: "state: spread" in nodes[0].tool("database", "spread", "0"))
    threading.Thread(target=keep_busy, args=[follower.redis()], daemon=True).start()

    driver = Process("driver", "chromedriver", "--port=0")
    browser = Browser(int(driver.await_line(r"successfully on port (\d+)")[1]), folder() / "profile")
    defer(lambda: browser.ask("DELETE", ""))
    # The busy follower comes last.
    for node in sorted(nodes, key=lambda node: node is follower):
        browser.ask("POST", "/url", {"url": f"http://{node.host}:{node.admin_port}/"})
        browser.shows("Healthy", "Database 0 is spread", r"database 0\s+1,501", r"carts\s+crdt.*database 5", r"locks\s+strict")
        browser.shows("Every key is served\n", r"Cluster requests\s+[1-9]\d", "3 of 3 up", r"Busiest node\s+node \d")
        browser.shows(r"of its 3 partitions\s+(none|\d+ entr)")
        browser.shows(*(re.escape(f"{node.host}:{port}") for port in (node.port, node.admin_port, node.redis_port)))
        browser.shows(*([r"Clients\s+1\s", r"Requests a second\s+[1-9]"] if node is follower else [r"Clients\s+0\s"]))
    browser.shows("3 of 3 partitions have", *(re.escape(f"{command}{KEY}") + ".*" + re.escape(NAME) for command in ("\n", "EVAL ")))
    if browser.evaluate("document.querySelector('img, script')"):
        sys.exit("FAILED: a user's text has become HTML")
    browser.shoot(shots and shots / "follower.png", 1100)
    browser.shoot(shots and shots / "phone.png", 380)

    leader.kill()
    browser.shows("Every key is served, with less", "3 of 3 partitions are served", "2 of 3 up", "does not answer", r"database 0\s+1,501")
    browser.shoot(shots and shots / "failover.png", 1100, "dark")
    messages = [entry["message"] for entry in browser.ask("POST", "/se/log", {"type": "browser"})]
    if complaints := [message for message in messages if message.startswith("http") and "favicon" not in message]:
        sys.exit(f"FAILED: the browser complains: {complaints}")
    print("each node's page shows its clients, the databases, the partitions, hot keys, slow commands, the namespaces and the ports")


if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("--shots", type=Path, help="a folder for screenshots")
    run_test(main, parser)
