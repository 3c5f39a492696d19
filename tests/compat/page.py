"""Looks at the operator's page in a real browser, at every node of a cluster, before and after its leader is killed.

    python3 tests/compat/page.py target/release/ringkv [--shots DIR] [--port N]

Needs chromium and chromedriver on PATH (Debian: chromium, chromium-driver), and redis-cli. It ends with code 0 if the pages are right.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

PATIENCE_S = 180
KEY, NAME = "<img/src=x/onerror=alert(1)>", "<script>alert(2)</script>"
# The browser is to talk to the nodes and to nobody else.
BROWSER_FLAGS = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-sync"]
BROWSER_FLAGS += ["--disable-component-update", "--no-proxy-server"]
# Loopback needs no proxy.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def wait_for(what: str, find: Callable[[], Any]) -> Any:
    """The first result of `find` that is true. A server that does not answer yet counts as none."""
    until = time.monotonic() + PATIENCE_S
    while time.monotonic() < until:
        try:
            if found := find():
                return found
        except OSError:
            pass
        time.sleep(0.2)
    sys.exit(f"FAILED: {what}")


@contextmanager
def running(words: list[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """A process that ends with the block."""
    with log.open("wb") as out, subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=out, stderr=out) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def busy_client(port: int) -> Iterator[None]:
    """A client with HTML in its name and in its key. It runs one slow script, and then keeps counting."""
    is_over = threading.Event()

    def work() -> None:
        with socket.create_connection(("127.0.0.1", port)) as connection:
            connection.sendall(f"client setname {NAME}\r\neval 'for i = 1, 2e7 do end' 1 {KEY}\r\n".encode())
            while connection.recv(4096) and not is_over.wait(0.01):
                connection.sendall(f"*2\r\n$4\r\nincr\r\n${len(KEY)}\r\n{KEY}\r\n".encode())

    threading.Thread(target=work, daemon=True).start()
    try:
        yield
    finally:
        is_over.set()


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


def check(binary: str, port: int, shots: Path | None, folder: Path, stack: ExitStack) -> None:
    def ringkv(*words: str) -> str:
        return subprocess.run([binary, *words, "--port", str(port)], capture_output=True, text=True, check=False).stdout

    def create(name: str, *flags: str) -> bool:
        ringkv("ns", "create", name, *flags)
        return name in ringkv("ns", "list")

    log = folder / "cluster.log"
    stack.enter_context(running([binary, "local", "--nodes", "3", "--port", str(port), "--dir", str(folder / "data")], log))
    leader = int(wait_for("a node leads", lambda: re.search(r"node (\d) leads", ringkv("cluster", "status")))[1])
    nodes = [dict(re.findall(r"(\S+)=(\S+)", line)) for line in log.read_text().splitlines() if " pid=" in line]
    follower = nodes[leader % 3]
    redis = ["redis-cli", "-p", follower["redis"].split(":")[1]]
    subprocess.run([*redis, "--pipe"], input="".join(f"set key{at} v\n" for at in range(1500)).encode(), capture_output=True, check=True)
    for words in (["carts", "--on-conflict", "crdt", "--redis-database", "5"], ["locks", "--strict"]):
        wait_for(f"the namespace {words[0]} is made", partial(create, *words))
    wait_for("database 0 is spread", lambda: "state: spread" in ringkv("database", "spread", "0"))
    stack.enter_context(busy_client(int(redis[-1])))

    stack.enter_context(running(["chromedriver", "--port=0"], folder / "driver.log"))
    said = wait_for("chromedriver runs", lambda: re.search(r"successfully on port (\d+)", (folder / "driver.log").read_text()))
    browser = Browser(int(said[1]), folder / "profile")
    stack.callback(browser.ask, "DELETE", "")
    # The busy follower comes last.
    for node in sorted(nodes, key=lambda node: node is follower):
        browser.ask("POST", "/url", {"url": f"http://{node['admin']}/"})
        browser.shows("Healthy", "Database 0 is spread", r"database 0\s+1,501", r"carts\s+crdt.*database 5", r"locks\s+strict")
        browser.shows(r"of its 3 partitions\s+(none|\d+ entr)", *(re.escape(node[name]) for name in ("native", "admin", "redis")))
        browser.shows(*([r"Clients\s+1\s", r"Requests a second\s+[1-9]"] if node is follower else [r"Clients\s+0\s"]))
    browser.shows("3 of 3 have a leader", *(re.escape(f"{command}{KEY}") + ".*" + re.escape(NAME) for command in ("\n", "EVAL ")))
    if browser.evaluate("document.querySelector('img, script')"):
        sys.exit("FAILED: a user's text has become HTML")
    browser.shoot(shots and shots / "follower.png", 1100)
    browser.shoot(shots and shots / "phone.png", 380)

    os.kill(int(nodes[leader - 1]["pid"]), signal.SIGKILL)
    browser.shows("0 of 3 have a leader and all replicas", r"does not answer", r"database 0\s+1,501")
    browser.shoot(shots and shots / "failover.png", 1100, "dark")
    messages = [entry["message"] for entry in browser.ask("POST", "/se/log", {"type": "browser"})]
    if complaints := [message for message in messages if message.startswith("http") and "favicon" not in message]:
        sys.exit(f"FAILED: the browser complains: {complaints}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--shots", type=Path, help="a folder for screenshots")
    parser.add_argument("--port", type=int, default=23400, help="the first of the cluster's ports")
    args = parser.parse_args()
    if lacking := [program for program in (args.binary, "chromium", "chromedriver", "redis-cli") if not shutil.which(program)]:
        sys.exit(f"there is no {lacking[0]}")
    if args.shots:
        args.shots.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="ringkv-page.") as folder, ExitStack() as stack:
        check(args.binary, args.port, args.shots, Path(folder), stack)
    print("each node's page shows its clients, the databases, the partitions, hot keys, slow commands, the namespaces and the ports")


if __name__ == "__main__":
    main()
