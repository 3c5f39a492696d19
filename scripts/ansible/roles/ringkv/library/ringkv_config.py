#!/usr/bin/python
"""Writes a node's settings, keys and certificate, after `ringkv config --check` has accepted them together.

With `defer`, settings that need a restart are checked and not written. So a mistake reaches only the first node of a rolling restart.
"""

from __future__ import annotations

import base64
import json
import os
import re
import shutil
import tempfile
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.ringkv import CONFIG, MANAGED, must, parse_settings, program, read, run

# A running node does not need these addresses.
SEEDS = {"founders": "", "join": ""}


def render(settings: dict[str, object], folder: Path) -> str:
    paths = {"secret-file": f"{folder}/secret", "cluster-key": f"{folder}/cluster.key", "tls-dir": f"{folder}/tls"}
    lines = [f"{name} = {json.dumps(value, ensure_ascii=False)}\n" for name, value in sorted({**settings, **paths}.items())]
    return "".join([MANAGED, *lines])


def write(path: Path, content: bytes, mode: int = 0o640) -> bool:
    """Replaces a file atomically. Returns whether it was different."""
    if path.exists() and path.read_bytes() == content and path.stat().st_mode & 0o777 == mode:
        return False
    path.parent.mkdir(exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=path.parent, delete=False) as file:
        file.write(content)
        file.flush()
        os.fsync(file)
    shutil.chown(file.name, group="ringkv")
    os.chmod(file.name, mode)
    os.replace(file.name, path)
    return True


def check(module: AnsibleModule, settings: dict[str, object], keys: dict[str, bytes]) -> None:
    if Path(str(settings["data"]), "LAYOUT").exists():
        for name in ("secret", "cluster.key", "tls/ca.crt"):
            if not (path := CONFIG.parent / name).exists():
                continue
            old, new = path.read_bytes(), keys[name]
            # A change of the CA passes through a file with both.
            before, after = (set(re.findall(rb"(?s)BEGIN.*?END", b"".join(text.split()))) for text in (old, new))
            if old.rstrip() != new.rstrip() and not before & after:
                module.fail_json(msg=f"{path} differs from the file in ringkv_keys. Use the folder that this cluster was deployed with")
    with tempfile.TemporaryDirectory(dir="/run") as folder:
        for name, content in {**keys, CONFIG.name: render(settings, Path(folder)).encode()}.items():
            write(Path(folder, name), content)
        is_ok, said = run(program(), "config", "--check", Path(folder, CONFIG.name))
    if not is_ok:
        module.fail_json(msg=said.replace(folder, str(CONFIG.parent)))


def prepare_data(module: AnsibleModule, data: Path) -> bool:
    """Gives the data folder to the service, which sees all other folders as read-only."""
    changed = not data.exists() or data.owner() != "ringkv"
    if changed:
        if data.exists() and set(os.listdir(data)) - {"lost+found"} and not (data / "LAYOUT").exists():
            module.fail_json(msg=f"{data} has other files; give ringkv_data a folder of its own")
        must(module, "install", "--directory", "--owner=ringkv", "--group=ringkv", "--mode=0700", data)
    mount = f'{MANAGED}[Unit]\nRequiresMountsFor="{data}"\n'
    for unit, text in (("ringkv", f'{mount}[Service]\nReadWritePaths="{data}"\n'), ("ringkv-tune", mount)):
        changed |= write(Path(f"/etc/systemd/system/{unit}.service.d/data.conf"), text.encode(), 0o644)
    if changed:
        must(module, "systemctl", "daemon-reload")
    return changed


def main() -> None:
    table = {"type": "dict", "required": True}
    flag = {"type": "bool"}
    module = AnsibleModule({"settings": table, "files": {**table, "no_log": True}, "endpoint": {}, "defer": flag, "founds": flag})
    settings, endpoint, folder = module.params["settings"], module.params["endpoint"], CONFIG.parent
    keys = {name: base64.b64decode(content) for name, content in module.params["files"].items()}
    os.umask(0o022)
    check(module, settings, keys)
    changed = prepare_data(module, Path(settings["data"]))
    if module.params["founds"]:
        changed |= write(Path(settings["data"], "FOUND"), b"")
    old, new = read(CONFIG), render(settings, folder)
    needs_restart = {**parse_settings(old), **SEEDS} != {**parse_settings(new), **SEEDS}
    is_deferred = needs_restart and module.params["defer"]
    # A running node takes a new certificate at once, so that of a new address must wait.
    if not is_deferred or f"={endpoint.rpartition(':')[0]}:" in read(folder / "client.env"):
        for name, content in keys.items():
            changed |= write(folder / name, content)
    if not is_deferred:
        client = f"RINGKV_ADDRESS={endpoint}\nRINGKV_SECRET_FILE={folder}/secret\nRINGKV_TLS_CA={folder}/tls/ca.crt\n"
        changed |= write(folder / "client.env", client.encode())
        snapshot = f"{MANAGED}[Service]\nEnvironmentFile={folder}/client.env\n"
        changed |= write(Path("/etc/systemd/system/ringkv-snapshot.service.d/client.conf"), snapshot.encode(), 0o644)
        changed |= write(CONFIG, new.encode())
    module.exit_json(changed=changed, needs_restart=needs_restart, diff={"before": old, "after": new})


if __name__ == "__main__":
    main()
