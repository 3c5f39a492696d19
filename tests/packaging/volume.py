"""The script that makes the data volume, on loop devices of this test. Needs root. The stripe needs a kernel with software RAID."""

import argparse
import hashlib
import os
import shutil
from pathlib import Path

from tests.harness.processes import ROOT, attempt, defer, folder, need, new_path, options, output, run_test, scope

SCRIPT = ROOT / "scripts/ansible/roles/ringkv/files/volume.sh"
# XFS needs 300 MB.
DRIVE_BYTES = 320 << 20


def drive(data_at: int | None = None, size: int = DRIVE_BYTES) -> str:
    with (image := new_path("drive")).open("wb") as file:
        file.truncate(size)
        if data_at is not None:
            os.pwrite(file.fileno(), b"x", data_at)
    device = output("losetup", "--find", "--show", image).strip()
    defer(lambda: output("losetup", "--detach", device))
    return device


def digest(device: str) -> bytes:
    with open(device, "rb") as file:
        return hashlib.file_digest(file, "sha1").digest()


def volume(mode: str, data: Path, *drives: str, refusal: str = "") -> str:
    (folder() / "etc").mkdir(exist_ok=True)
    ended = attempt("env", f"RINGKV_SYSROOT={folder()}", SCRIPT, mode, data, *drives)
    assert ended.returncode == bool(refusal) and refusal in ended.stderr, ended
    return ended.stdout


@scope()
def no_data_is_touched() -> None:
    empty, raw, formatted, data = drive(), drive(DRIVE_BYTES * 2 // 3), drive(), new_path("data")
    output("mkfs.xfs", "-q", formatted)
    before = [digest(it) for it in (empty, raw, formatted)]
    volume("make", data, empty, raw, refusal=f"{raw} has data")
    volume("make", data, formatted, refusal=f"{formatted} has data: xfs")
    volume("make", data, empty, empty, refusal="named twice")
    volume("make", data, empty, "/dev/null", refusal="is no drive")
    volume("check", data, empty)
    (data / "old").mkdir(parents=True)
    volume("make", data, empty, refusal="a volume would hide")
    assert [digest(it) for it in (empty, raw, formatted)] == before and not (folder() / "etc/fstab").exists()


@scope()
def a_volume_is_made_once(count: int) -> None:
    drives, data = [drive() for _ in range(count)], folder() / "key values"
    device = volume("make", data, *drives).rpartition("mounted ")[2].split()[0]
    defer(lambda: count > 1 and output("mdadm", "--stop", device))
    defer(lambda: attempt("umount", data))
    assert shutil.disk_usage(data).total > (count - 0.5) * DRIVE_BYTES
    (data / "kept").write_text("kept")
    assert volume("make", data, *reversed(drives)) == ""
    volume("make", new_path("other"), *drives, refusal="mounted elsewhere")
    volume("make", data, *drives, drive(), refusal="not the volume of these drives")
    output("umount", data)
    volume("make", data, drive(), refusal="mount it, or delete that line")
    assert volume("make", data, *drives).startswith("mounted") and (data / "kept").read_text() == "kept"
    assert (folder() / "etc/fstab").read_text().count("key\\040values xfs") == 1


def test(given: argparse.Namespace) -> None:
    need("losetup", "mkfs.xfs")
    no_data_is_touched()
    a_volume_is_made_once(given.drives)


if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("--drives", type=int, default=1, help="more than one are striped")
    run_test(test, parser)
