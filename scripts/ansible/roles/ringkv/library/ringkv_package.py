#!/usr/bin/python
"""Unpacks a tarball or a Debian package into HOME/package, and installs the node from there.

The state `query` only compares checksums. Each step records the checksum last, so an interrupted step is repeated.
"""

from __future__ import annotations

import filecmp
import os
import shutil
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.ringkv import HOME, must, program, read


def unpack(module: AnsibleModule, source: Path, tree: Path) -> None:
    (tree / "checksum").unlink(missing_ok=True)
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    with source.open("rb") as file:
        is_deb = file.read(7) == b"!<arch>"
    if is_deb:
        must(module, "dpkg-deb", "--extract", source, tree)
        shutil.copy(source, tree / "ringkv.deb")
        (tree / "bin").symlink_to("usr/bin")
        (tree / "scripts").symlink_to("usr/lib/ringkv")
    else:
        must(module, "tar", "--extract", "--no-same-owner", "--strip-components=1", "--file", source, "--directory", tree)
    must(module, tree / "bin/ringkv", "--version")


def install(module: AnsibleModule, tree: Path) -> bool:
    """Returns whether the package has restarted a running node."""
    is_deb = (tree / "ringkv.deb").exists()
    if program().exists() and is_deb != (program() == Path("/usr/bin/ringkv")):
        module.fail_json(msg=f"{program()} is not from this kind of package; use the {'tarball' if is_deb else '.deb'}")
    if is_deb:
        must(module, "dpkg", "--force-confold", "--install", tree / "ringkv.deb")
    else:
        must(module, tree / "scripts/install.sh", "--no-start")
    return is_deb


def main() -> None:
    states = {"required": True, "choices": ["query", "unpacked", "installed"]}
    module = AnsibleModule({"state": states, "checksum": {}, "src": {"type": "path"}, "home": {"type": "path", "default": str(HOME)}})
    state, checksum, home = module.params["state"], module.params["checksum"], Path(module.params["home"])
    tree = home / "package"
    os.umask(0o022)
    if state == "unpacked":
        source = Path(module.params["src"])
        if not source.is_file():
            module.fail_json(msg=f"there is no package {source}; build one with scripts/package.sh, and name it in ringkv_package")
        found = module.sha256(str(source))
        if checksum not in (None, found):
            module.fail_json(msg="the package changed during this run")
        changed = read(tree / "checksum") != found
        if changed:
            unpack(module, source, tree)
            (tree / "checksum").write_text(found)
        module.exit_json(changed=changed, checksum=found)
    is_unpacked = read(tree / "checksum") == checksum
    is_installed = read(home / "installed") == checksum and program().exists()
    if is_installed and is_unpacked:
        # Somebody may have installed another release by hand.
        is_installed = filecmp.cmp(program(), tree / "bin/ringkv", shallow=False)
    if state == "query" or is_installed:
        module.exit_json(is_unpacked=is_unpacked, is_installed=is_installed)
    (home / "installed").unlink(missing_ok=True)
    has_restarted = install(module, tree)
    (home / "installed").write_text(checksum)
    module.exit_json(changed=True, has_restarted=has_restarted)


if __name__ == "__main__":
    main()
