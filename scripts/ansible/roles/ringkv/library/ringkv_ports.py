#!/usr/bin/python
"""Tries the paths between the hosts before any node runs.

    listening   answers on the node's free ports for up to two minutes. Returns its `ports`, and the host's clock
    called      calls such `ports`, and returns a sentence for each that does not answer
    closed      ends the answering
"""

from __future__ import annotations

import errno
import os
import select
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.ringkv import bound, is_number, run

PORTS = [("port", 7400, "TCP"), ("gossip-port", 7490, "TCP"), ("gossip-port", 7490, "UDP")]
KINDS = {"TCP": socket.SOCK_STREAM, "UDP": socket.SOCK_DGRAM}
# A connection to this name ends the answering.
CONTROL = "\0ringkv-ports"
ANSWER_S, TRY_S, TRIES = 120, 1.5, 3
WORD = b"ringkv"


def close() -> None:
    with suppress(OSError), socket.socket(socket.AF_UNIX) as control:
        control.connect(CONTROL)
        control.recv(1)


def answer(control: socket.socket, listeners: list[socket.socket]) -> None:
    until = time.monotonic() + ANSWER_S
    while (left := until - time.monotonic()) > 0 and control not in (ready := select.select([control, *listeners], [], [], left)[0]):
        for listener in ready:
            with suppress(OSError):
                if listener.type == socket.SOCK_STREAM:
                    listener.accept()[0].close()
                else:
                    listener.sendto(*listener.recvfrom(len(WORD)))
    for listener in listeners:
        listener.close()


def listen(address: str, settings: dict[str, Any]) -> dict[str, Any]:
    settings = {name.lower().replace("_", "-"): value for name, value in settings.items()}
    listeners, ports = [], []
    for name, usual, kind in PORTS:
        number = int(settings.get(name, usual))
        try:
            listeners.append(bound(address if is_number(address) else "0.0.0.0", number, KINDS[kind]))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                return {"faults": [f"this host cannot listen on {address}: {error.strerror}. Set ringkv_address to one of its own"]}
            # A node takes any connection, but answers no datagram of a stranger.
            if kind == "UDP":
                continue
        ports.append({"name": name, "address": address, "number": number, "kind": kind})
    control = socket.socket(socket.AF_UNIX)
    control.bind(CONTROL)
    control.listen()
    if os.fork() == 0:
        try:
            os.setsid()
            os.closerange(0, 3)
            answer(control, listeners)
        finally:
            os._exit(0)
    return {"ports": ports}


def call(port: dict[str, Any]) -> str:
    """Why the port does not answer. It is empty if it does."""
    for _ in range(TRIES):
        try:
            family, kind, _, _, address = socket.getaddrinfo(port["address"], port["number"], type=KINDS[port["kind"]])[0]
            with socket.socket(family, kind) as line:
                line.settimeout(TRY_S)
                line.connect(address)
                if kind == socket.SOCK_DGRAM:
                    line.send(WORD)
                    line.recv(len(WORD))
            return ""
        except OSError as error:
            why = error.strerror or "no answer"
    return f"this host does not reach {port['address']} on {port['kind']} port {port['number']}: {why}"


def main() -> None:
    states = {"required": True, "choices": ["listening", "called", "closed"]}
    module = AnsibleModule({"state": states, "address": {}, "settings": {"type": "dict"}, "ports": {"type": "list", "elements": "dict"}})
    given, now = module.params, time.time()
    if given["state"] == "called":
        with ThreadPoolExecutor(64) as pool:
            module.exit_json(faults=list(filter(None, pool.map(call, given["ports"]))))
    close()
    if given["state"] == "closed":
        module.exit_json()
    is_drifting = run("timedatectl", "show", "--value", "--property", "NTPSynchronized", seconds=5) == (True, "no")
    found = listen(given["address"], given["settings"]) if given["address"] else {}
    module.exit_json(time=now, is_drifting=is_drifting, **{"ports": [], "faults": [], **found})


if __name__ == "__main__":
    main()
