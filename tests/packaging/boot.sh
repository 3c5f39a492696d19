#!/usr/bin/env bash
# Boots a test host: systemd in a container that has this machine's files, and forgets all changes. Several can run at once.
#
#   tests/packaging/boot.sh NAME FILES UNIT [FLAG...]
#
# The folder FILES is copied over the host's root, systemd starts UNIT, and the flags go to systemd-nspawn. SIGTERM cuts the host's power.
# Needs root. The host sees /sys, /proc/sys and /proc/irq as read-only.
set -euo pipefail
[ "$1" = --apart ] || exec unshare --mount "$0" --apart "$@"
name=$2 files=$3 unit=$4
layers=$(mktemp -d) groups=()

power_off() {
    trap '' TERM INT
    local group pids
    for group in "${groups[@]}"; do
        for _ in $(seq 300); do
            mapfile -t pids < <(find "$group" -name cgroup.procs -exec cat {} +)
            kill -KILL "${pids[@]}" || true
            if find "$group" -depth -type d -delete; then break; fi
            sleep 0.1
        done
    done
    umount -l "$layers" || true
    rmdir "$layers"
} 2>/dev/null
trap power_off EXIT
trap 'exit 143' TERM INT

mount -t tmpfs tmpfs "$layers"
mkdir "$layers"/{upper,work,root}
mount -t overlay overlay -o "lowerdir=/,upperdir=$layers/upper,workdir=$layers/work" "$layers/root"
cp -r --remove-destination "$files/." "$layers/root"
# A test host runs none of this machine's periodic jobs, and need not empty its copy of /tmp.
ln -sf /dev/null "$layers/root/etc/systemd/system/timers.target"
ln -sf /dev/null "$layers/root/etc/systemd/system/systemd-tmpfiles-setup.service"
# systemd-nspawn leaves files there when it is killed.
mkdir -p /run/systemd/nspawn
mount -t tmpfs tmpfs /run/systemd/nspawn

# Each systemd needs its own control group, below ours. Otherwise two hosts would manage each other's services.
while IFS=: read -r _ controller path; do
    case $controller in
        name=systemd) top=/sys/fs/cgroup/systemd ;;
        "") top=$(findmnt --first-only --noheadings --types cgroup2 --output TARGET) || continue ;;
        *) continue ;;
    esac
    mkdir "$top${path%/}/ringkv-$name.${layers##*.}"
    groups+=("$_")
done </proc/self/cgroup

(
    for group in "${groups[@]}"; do echo $BASHPID >"$group/cgroup.procs"; done
    # Only the service's own system call filter is under test, so the container has none.
    SYSTEMD_SECCOMP=0 exec systemd-nspawn --quiet --directory="$layers/root" --register=no --keep-unit --boot --machine="$name" \
        --console=pipe --link-journal=no "${@:5}" -- --unit="$unit"
) </dev/null &
wait $!
