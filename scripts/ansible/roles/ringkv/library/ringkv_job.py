#!/usr/bin/python
"""Runs a command as a transient systemd unit, so that a later run can find and end it.

    started     ends an earlier job of this name, and starts `command` in `folder`. `finally` runs however the job ends
    finished    waits for the job, and returns its exit code and the end of its log
    stopped     ends the job
"""

from __future__ import annotations

import shlex
import time
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.ringkv import must, read, run, unit_state

LOGS = Path("/var/log/ringkv-ansible")


def stop(name: str) -> bool:
    was_running = unit_state(name, "SubState") == "running"
    run("systemctl", "stop", name)
    run("systemctl", "reset-failed", name)
    return bool(was_running)


def main() -> None:
    states = {"required": True, "choices": ["started", "finished", "stopped"]}
    module = AnsibleModule({"name": {"required": True}, "state": states, "command": {}, "folder": {"default": "/"}, "finally": {}})
    given, name = module.params, module.params["name"]
    log = LOGS / f"{name}.log"
    if given["state"] == "finished":
        while unit_state(name, "SubState") == "running":
            time.sleep(1)
        # The code 1 is CLD_EXITED. Otherwise a signal has ended the job, or it is gone.
        code = int(unit_state(name, "ExecMainStatus")) if unit_state(name, "ExecMainCode") == "1" else -1
        stop(name)
        module.exit_json(code=code, msg="\n".join(read(log).splitlines()[-20:]))
    was_running = stop(name)
    if given["state"] == "stopped":
        module.exit_json(changed=was_running)
    log.parent.mkdir(parents=True, exist_ok=True)
    log.write_text("")
    properties = ["Type=exec", f"WorkingDirectory={given['folder']}", "LimitNOFILE=1048576"]
    properties.append(f"ExecStopPost={given['finally']}" if given["finally"] else "RemainAfterExit=yes")
    # SELinux confines systemd, and not a shell that it starts. So the shell opens the log and the program.
    words = ["/bin/sh", "-c", f'exec "$@" >>{log} 2>&1', name, *shlex.split(given["command"])]
    must(module, "systemd-run", f"--unit={name}", *(f"--property={it}" for it in properties), *words)
    module.exit_json(changed=True)


if __name__ == "__main__":
    main()
