#!/usr/bin/env bash
# Makes one XFS volume of empty drives, and mounts it now and at each boot. Several drives are striped (RAID 0).
#
#   volume.sh check|make FOLDER DRIVE...
#
# A drive is empty only if it is not in use and every byte of it is zero. `check` writes nothing, and reads only the start of each drive.
# `make` reads them all before it writes. It prints a line for each step, and goes on after an interruption.
#
#   RINGKV_SYSROOT   has the etc/fstab to write, for tests
set -euo pipefail
mode=$1 folder=$2 fstab=${RINGKV_SYSROOT:-}/etc/fstab label=ringkv
shift 2
PATH=$PATH:/usr/sbin:/sbin

refuse() {
    echo "$1" >&2
    exit 1
}

# tag DEVICE NAME: what the device's own bytes say.
tag() {
    blkid --probe --output value --match-tag "$2" "$1" || true
}

sys() {
    echo "/sys/class/block/${1##*/}"
}

# demand_zeros DEVICE
demand_zeros() {
    local bytes
    bytes=$(blockdev --getsize64 "$1")
    if [ "$mode" = check ]; then bytes=$((bytes < 1 << 24 ? bytes : 1 << 24)); fi
    cmp --silent --bytes "$bytes" <(dd if="$1" iflag=direct bs=8M status=none) /dev/zero ||
        refuse "$1 has data. If nobody needs it, erase it: blkdiscard $1, or with --zeroout if data remains"
}

# demand_empty DEVICE...
demand_empty() {
    local device reader status=0 readers=()
    for device; do
        [ -z "$(ls "$(sys "$device")/holders")$(lsblk --noheadings --raw --output MOUNTPOINT "$device")" ] || refuse "$device is in use"
        [ -z "$(wipefs --no-act "$device")" ] || refuse "$device has data: $(wipefs --no-act --noheadings --output TYPE "$device" | xargs)"
    done
    for device; do
        demand_zeros "$device" &
        readers+=($!)
    done
    for reader in "${readers[@]}"; do wait "$reader" || status=1; done
    return $status
}

# The device that an earlier run has made of exactly these drives, or the only drive.
find_volume() {
    local holder
    if [ ${#drives[@]} -eq 1 ]; then echo "${drives[0]}"; return; fi
    for holder in "$(sys "${drives[0]}")"/holders/md*; do
        [[ -e $holder && $(tag "${drives[0]}" LABEL) == ?(*:)$label ]] || continue
        [ "$(ls "$holder/slaves")" != "$(printf '%s\n' "${drives[@]##*/}" | sort)" ] || echo "/dev/${holder##*/}"
    done
}

drives=()
for drive; do
    [ -b "$drive" ] || refuse "$drive is no drive"
    drive=$(realpath "$drive")
    [[ " ${drives[*]} " != *" $drive "* ]] || refuse "$drive is named twice"
    drives+=("$drive")
done
folder=$(realpath -m "$folder") volume=$(find_volume) uuid=""
if [ -n "$volume" ] && [ "$(tag "$volume" TYPE) $(tag "$volume" LABEL)" = "xfs $label" ]; then uuid=$(tag "$volume" UUID); fi

if source=$(findmnt --noheadings --output SOURCE --mountpoint "$folder"); then
    [[ -n $uuid && $(realpath -m "$source") == "$volume" ]] || refuse "$source is mounted at $folder, and is not the volume of these drives"
    exit 0
fi
[ -z "$(ls -A "$folder" 2>/dev/null)" ] || refuse "$folder has files, which a volume would hide"
listed=$(findmnt --fstab --tab-file "$fstab" --noheadings --output SOURCE --mountpoint "$folder" 2>/dev/null || true)
[[ -z $listed || $listed == "UUID=$uuid" ]] || refuse "$fstab mounts $listed at $folder; mount it, or delete that line"
if [ -n "$uuid" ]; then
    [ -z "$(lsblk --noheadings --raw --output MOUNTPOINT "$volume")" ] || refuse "$volume is mounted elsewhere"
else
    if [ -n "$volume" ]; then demand_empty "$volume"; else demand_empty "${drives[@]}"; fi
    command -v mkfs.xfs >/dev/null || refuse "install the package xfsprogs"
    [ -n "$volume" ] || command -v mdadm >/dev/null || refuse "install the package mdadm"
fi
[ "$mode" = make ] || exit 0

if [ -z "$volume" ]; then
    mdadm --create "/dev/md/$label" --quiet --level=0 --raid-devices=${#drives[@]} "${drives[@]}" </dev/null
    volume=$(find_volume)
    echo "striped ${drives[*]} as $volume"
fi
if [ -z "$uuid" ]; then
    mkfs.xfs -q -L $label "$volume"
    uuid=$(tag "$volume" UUID)
    echo "made XFS on $volume"
fi
# Without its volume the machine still boots, and the service does not start.
[ -n "$listed" ] || printf '\nUUID=%s %s xfs noatime,nofail 0 0\n' "$uuid" "${folder// /\\040}" >>"$fstab"
mkdir -p "$folder"
mount -o noatime "$volume" "$folder"
# A new file system has no label for SELinux.
if command -v restorecon >/dev/null; then restorecon "$folder"; fi
echo "mounted $volume at $folder"
