"""Test hosts with real systemd, sshd and sudo. Their networks, 10.0.0.0/24 and 10.1.0.0/24, exist only in this process's namespace."""

import glob
import os
import shlex
import shutil
import sys
from contextlib import suppress
from pathlib import Path

from tests.harness.processes import ROOT, Missing, Process, attempt, defer, folder, need, output, wait_for

# The scripts of a test host take this folder for /, so they never tune the real machine.
SYSROOT = "/srv/sysroot"
COPIED = ["/proc/sys/kernel/osrelease", "/proc/sys/vm/swappiness", "/sys/kernel/mm/*/enabled", "/proc/irq/*/smp_affinity_list"]
# Every machine then looks alike where the tests look: two CPUs, and a card with one interrupt.
ADDED = {
    "sys/devices/system/cpu/online": "0-1",
    "sys/class/net/eth0/device/msi_irqs/9000": "msix",
    "sys/class/net/eth0/queues/rx-0/rps_cpus": "0",
    "proc/irq/9000/smp_affinity_list": "0-1",
}
SSHD = f"""HostKey /etc/ssh/test_key
AuthorizedKeysFile /etc/ssh/test_key.pub
PasswordAuthentication no
StrictModes no
SetEnv RINGKV_SYSROOT={SYSROOT}
Subsystem sftp internal-sftp
"""
UNIT = """[Unit]
Requires=dbus.service
After=dbus.service
[Service]
RuntimeDirectory=sshd
TimeoutStartSec=infinity
ExecStartPre=/usr/sbin/useradd --create-home --password * deployer
ExecStart=/usr/sbin/sshd -D
"""


def isolate() -> None:
    """Runs this program again in new network and mount namespaces, which have no way out."""
    if os.environ.get("RINGKV_ISOLATED") != str(os.getpid()) and os.geteuid() == 0:
        os.environ["RINGKV_ISOLATED"] = str(os.getpid())
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.orig_argv[1:]])


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


class Hosts:
    """Host N has the addresses 10.0.0.N and 10.1.0.N, and the name hostN. Call `isolate` first."""

    def __init__(self, is_in_memory: bool) -> None:
        if os.environ.get("RINGKV_ISOLATED") != str(os.getpid()):
            raise Missing("test hosts need root")
        need("systemd-nspawn", "ip", "ssh", "/usr/sbin/sshd", "sudo", "/usr/bin/python3")
        self.files, self.ssh_config = folder() / "files", folder() / "ssh_config"
        self.is_in_memory = is_in_memory
        self.running: dict[int, Process] = {}
        # Loop devices that the hosts get when they boot.
        self.drives: list[str] = []
        os.makedirs("/run/netns", exist_ok=True)
        output("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
        for command in ("link set lo up", "link add switch up type bridge", "address add 10.0.0.254/24 dev switch"):
            output("ip", *command.split())
        # Otherwise the bridge takes the address of a port, and changes it when a host comes.
        output("ip", "link", "set", "switch", "address", "02:00:00:00:00:fe")
        self.write_files()
        output("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key := self.files / "etc/ssh/test_key")
        write(known := folder() / "known_hosts", f"* {key.with_suffix('.pub').read_text()}")
        # sudo cannot make a user root below a process with this flag.
        user = "root" if "NoNewPrivs:\t1" in Path("/proc/self/status").read_text() else "deployer"
        options = [f"User {user}", f"IdentityFile {key}", "IdentityAgent none", f"UserKnownHostsFile {known}", "BatchMode yes"]
        write(self.ssh_config, "\n".join([*options, "KexAlgorithms curve25519-sha256", ""]))

    def write_files(self) -> None:
        files = {
            "etc/ssh/sshd_config": SSHD,
            "etc/sudoers": 'Defaults env_keep += RINGKV_SYSROOT, secure_path="/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"\n'
            "root,deployer ALL=(ALL) NOPASSWD: ALL\n",
            "etc/hosts": "127.0.0.1 localhost\n" + "".join(f"10.0.0.{number} host{number}\n" for number in range(1, 254)),
            "etc/systemd/system/test-host.service": UNIT,
            "etc/systemd/system.conf.d/sysroot.conf": f"[Manager]\nDefaultEnvironment=RINGKV_SYSROOT={SYSROOT}\n",
        }
        for name, text in files.items():
            write(self.files / name, text)
        sysroot = self.files / SYSROOT[1:]
        for name in (name for pattern in COPIED for name in glob.glob(pattern)):
            with suppress(OSError):
                write(sysroot / name[1:], Path(name).read_text())
                shutil.copymode(name, sysroot / name[1:])
        for name, text in ADDED.items():
            write(sysroot / name, f"{text}\n")
        (sysroot / "etc").symlink_to("/etc")
        (self.files / "etc/systemd/system/network-online.target").symlink_to("/dev/null")

    def boot(self, *numbers: int) -> None:
        for number in numbers:
            self.power_on(number)
        for number in numbers:
            self.await_login(number)

    def power_on(self, number: int) -> None:
        name = f"host{number}"
        output("ip", "netns", "add", name)
        output("ip", "link", "add", name, "up", "master", "switch", "type", "veth", "peer", "name", "eth0", "netns", name)
        for command in ("link set lo up", "link set eth0 up", *(f"address add 10.{net}.0.{number}/24 dev eth0" for net in (0, 1))):
            output("ip", "-n", name, *command.split())
        (disk := folder() / f"disk{number}").mkdir()
        data = "--tmpfs=/var/lib/ringkv" if self.is_in_memory else f"--bind={disk}:/var/lib/ringkv"
        flags = [f"--network-namespace-path=/run/netns/{name}", "--capability=CAP_NET_ADMIN", data]
        flags += [f"--bind={drive}" for drive in self.drives]
        self.running[number] = Process(name, ROOT / "tests/packaging/boot.sh", name, self.files, "test-host.service", *flags)
        defer(lambda: self.power_off(number))

    def await_login(self, number: int) -> None:
        host, login = self.running[number], ["ssh", "-F", self.ssh_config, f"10.0.0.{number}", "true"]
        wait_for(f"sshd of host {number}", lambda: not host.is_running() or attempt(*login).returncode == 0, pause_s=1)
        if not host.is_running():
            raise host.failure()
        guard = f'[ "$RINGKV_SYSROOT" = {SYSROOT} ] && systemctl show-environment | grep -q {SYSROOT} && [ ! -w /proc/sys/vm/swappiness ]'
        self.run(number, guard)

    def power_off(self, number: int) -> None:
        self.running[number].process.terminate()
        self.running[number].process.wait()

    def run(self, number: int, script: str) -> str:
        """Runs a script as root, and returns its output."""
        return output("ssh", "-F", self.ssh_config, f"10.0.0.{number}", f"sudo sh -ec {shlex.quote(script)}").strip()
