#!/usr/bin/env bash
# Installs a node as a service under a systemd of its own, in a container that forgets everything: it serves, a core that hangs and a
# process that is killed are started again with their data, and what was installed goes away. The node comes from the tarball of
# package.sh. Then its .deb is installed, upgraded and purged.
#
# RINGKV names the program, with loadgen beside it; without it, cargo builds a release.
# Needs root, dpkg and systemd-nspawn (Debian: systemd-container, dbus). Nothing of this machine is changed.
set -euo pipefail
cd "$(dirname "$0")/../.."

# What the container's systemd runs; the first thing that is not so ends it.
inside() {
    set -eEux
    trap 'echo "line $LINENO failed: $BASH_COMMAND" >/run/check/verdict' ERR
    trap 'journalctl --sync; journalctl -u "ringkv*" --no-pager --output cat --lines 30 >/run/check/journal' EXIT
    local unit=ringkv.service
    # The kernel counts locked memory by user id, across containers. This node gets an id that no other test's nodes have.
    echo 'SYS_UID_MAX 700' >>/etc/login.defs
    mkdir -p /opt/ringkv
    tar -xf /run/check/ringkv-*.tar.gz -C /opt/ringkv --strip-components=1
    /opt/ringkv/scripts/install.sh
    [ "$(systemctl show -P StatusText $unit | cut -d, -f1)" = serving ]
    ringkv put hello world
    ringkv-loadgen --version

    # A core that hangs, then a process that is gone: both times the node is back, with what was acknowledged.
    local signal restarts=0 pid said
    for signal in STOP KILL; do
        pid=$(systemctl show -P MainPID $unit)
        kill -$signal "$pid"
        restarts=$((restarts + 1))
        until [ "$(systemctl show -P NRestarts $unit)" -ge $restarts ] && systemctl is-active --quiet $unit; do sleep 1; done
        [ "$(systemctl show -P NRestarts $unit)" = $restarts ]
        [ "$(ringkv get hello)" = world ]
    done

    # What it may do: nothing beyond its own files.
    pid=$(systemctl show -P MainPID $unit)
    grep -qx 'CapBnd:[[:space:]]*0*' "/proc/$pid/status"
    grep -qx 'NoNewPrivs:[[:space:]]*1' "/proc/$pid/status"
    grep -qx 'Seccomp:[[:space:]]*2' "/proc/$pid/status"
    # The filter of system calls lets io_uring through.
    journalctl --sync
    said=$(journalctl -u $unit --no-pager)
    [[ $said = *ready* && $said != *epoll* ]]

    # A snapshot that fails is retried until the node is back.
    mkdir -p /run/systemd/system/ringkv-snapshot.service.d
    printf '[Service]\nRestartSec=100ms\n' >/run/systemd/system/ringkv-snapshot.service.d/soon.conf
    systemctl daemon-reload
    systemctl stop $unit
    systemctl start --no-block ringkv-snapshot.service
    until [ "$(systemctl show -P NRestarts ringkv-snapshot.service)" -gt 5 ]; do sleep 0.2; done
    systemctl start $unit
    # The unit is also inactive while its next try waits for the node.
    until ls /var/lib/ringkv/snapshots/timer-*/LAYOUT && [ "$(systemctl is-active ringkv-snapshot.service)" = inactive ]; do sleep 0.2; done

    systemctl restart $unit
    [ "$(ringkv get hello)" = world ]
    /opt/ringkv/scripts/install.sh --uninstall --purge
    [ "$(systemctl is-active $unit)" = inactive ]
    [ ! -e /var/lib/ringkv ]
    [ ! -e /usr/local/bin/ringkv ]
    [ ! -e /usr/local/bin/ringkv-loadgen ]
}

package_inside() {
    local unit=ringkv.service pid
    hash -r
    # Indexing all manual pages of the machine would take longer than the rest.
    rm -f /var/lib/man-db/auto-update
    # Images of containers tell dpkg to leave manual pages out.
    dpkg --path-include='/usr/share/*' -i /run/check/ringkv_*.deb
    [ "$(systemctl is-active $unit)" = inactive ]
    ls /usr/share/man/man1/ringkv{,-put,-cluster}.1.gz /usr/share/bash-completion/completions/ringkv
    echo 'quiet = true' >>/etc/ringkv/node.toml
    systemctl enable --now $unit
    ringkv put hello package
    /usr/bin/ringkv-loadgen --version

    # An upgrade restarts the node, and keeps data and settings.
    pid=$(systemctl show -P MainPID $unit)
    dpkg -i /run/check/ringkv_*.deb
    [ "$(systemctl show -P MainPID $unit)" != "$pid" ]
    [ "$(ringkv get hello)" = package ]
    grep -qx 'quiet = true' /etc/ringkv/node.toml

    dpkg --purge ringkv
    [ "$(systemctl is-active $unit)" = inactive ]
    [ ! -e /usr/bin/ringkv ]
    [ ! -e /etc/ringkv ]
    [ ! -L /etc/systemd/system/multi-user.target.wants/$unit ]
    [ -e /var/lib/ringkv/LAYOUT ]
}

if [ "${1:-}" = --inside ]; then
    inside
    package_inside
    echo passed >/run/check/verdict
    exit
fi

share=$(mktemp -d)
trap 'rm -rf "$share"' EXIT
mkdir -p "$share"/{check,files/etc/systemd/system}
scripts/package.sh --quick ${RINGKV:+--binary "$RINGKV"} --out "$share/check"
cat >"$share/files/etc/systemd/system/check.service" <<END
[Unit]
Requires=dbus.service
After=basic.target dbus.service
[Service]
Type=oneshot
StandardOutput=append:/run/check/log
StandardError=inherit
ExecStart=/mnt/tests/packaging/service.sh --inside
ExecStopPost=/bin/systemctl --no-block poweroff
TimeoutStartSec=200
END
timeout 250 tests/packaging/boot.sh check "$share/files" check.service --private-network --bind-ro="$PWD:/mnt" \
    --bind="$share/check:/run/check" || true
if ! grep -qx passed "$share/check/verdict"; then
    tail -n 30 "$share"/check/{verdict,log,journal}
    exit 1
fi
echo "the service starts, is watched, comes back and goes away, from the tarball and from the .deb"
