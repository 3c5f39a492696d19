# Sourced by preflight.sh and tune.sh: how they look at a host. Everything is read below RINGKV_SYSROOT (/ unless said), so that
# tests can hand in a host of plain files. Answers come in variables, without a subshell: a host has thousands of these files.
# shellcheck shell=bash

sysroot=${RINGKV_SYSROOT:-}
sysroot=${sysroot%/}
# A CPU may sleep so deep that it needs this long to wake, in microseconds; deeper costs more than the rest of a request.
wake_us_max=20
# Interrupts that the kernel has refused to move since the machine started, one number on each line.
fixed_irqs_file=$sysroot/run/ringkv-tune/fixed-irqs

# first_line FILE: its first line in $REPLY; fails where there is none to read.
first_line() {
    REPLY=""
    [ -r "$1" ] && { IFS= read -r REPLY <"$1" || [ -n "$REPLY" ]; } 2>/dev/null
}

# chosen FILE: of a list with one word in brackets, that word; of anything else, its first line.
chosen() {
    first_line "$1" || return 1
    case $REPLY in *\[*\]*) REPLY=${REPLY#*\[} REPLY=${REPLY%%\]*} ;; esac
}

# offers FILE WORD: whether a list, with or without brackets, has this word.
offers() {
    first_line "$1" || return 1
    REPLY=${REPLY//[\[\]]/}
    case " $REPLY " in *" $2 "*) return 0 ;; *) return 1 ;; esac
}

# numbers LIST: 0,2-4 as the array $numbers.
numbers() {
    local part
    numbers=()
    for part in ${1//,/ }; do
        case $part in
            *[!0-9-]* | '' | -* | *- | *-*-* | *[0-9][0-9][0-9][0-9][0-9]*) return 1 ;;
            *-*)
                ((10#${part%-*} <= 10#${part#*-})) || return 1
                for ((part_at = 10#${part%-*}; part_at <= 10#${part#*-}; part_at++)); do numbers+=("$part_at"); done
                ;;
            *) numbers+=("$((10#$part))") ;;
        esac
    done
}

# configured NAME [DEFAULT]: that setting of the installed node, without quotes and brackets, in $REPLY.
configured() {
    local line pattern="^[^#[:alnum:]]*$1[\"'[:space:]]*="
    REPLY=${2:-}
    line=$(LC_ALL=C grep -sim1 "$pattern" "$sysroot/etc/ringkv/node.toml") || return 0
    REPLY=$(sed -E "s/[[:space:]]#.*//; s/[][\"']//g; s/^[[:space:]]+|[[:space:],;]+\$//g" <<<"${line#*=}")
}

# allowed_cpus: the CPUs that this process may use, as a list in $REPLY.
allowed_cpus() {
    local key value
    while read -r key value; do
        [ "$key" = Cpus_allowed_list: ] && { REPLY=$value; return 0; }
    done 2>/dev/null <"$sysroot/proc/self/status"
    REPLY=0
    return 1
}

# mount_of PATH: of the file system under it, $mount_point $mount_type $mount_options $mount_device (major:minor) and $mount_source.
mount_of() {
    local path device point prefix options type source super fields rest found=1
    local -a word
    if [ -n "$sysroot" ]; then path=$(realpath -ms -- "$1"); else path=$(realpath -m -- "$1"); fi
    mount_point=""
    [ -r "$sysroot/proc/self/mountinfo" ] || return 1
    while IFS= read -r fields; do
        rest=${fields#* - }
        read -r -a word <<<"${fields%% - *}"
        read -r type source super <<<"$rest"
        device=${word[2]} options=${word[5]}
        # Spaces and the like are written as \040.
        printf -v point '%b' "${word[4]//\\/\\0}"
        prefix=${point%/}
        case ${path%/}/ in
            "$prefix"/*)
                # The last of equals is the one on top.
                if [ ${#point} -ge ${#mount_point} ]; then
                    mount_point=$point mount_device=$device mount_source=$source found=0
                    # shellcheck disable=SC2034 # for preflight.sh
                    mount_type=$type mount_options=$options,$super
                fi
                ;;
        esac
    done <"$sysroot/proc/self/mountinfo"
    return $found
}

# disks_of_mount: the whole disks under $mount_device, as the array $disks; empty where the kernel shows none (containers, networks).
disks_of_mount() {
    local name=""
    disks=()
    if first_line "$sysroot/sys/dev/block/$mount_device/uevent"; then
        name=$(sed -n 's/^DEVNAME=//p' "$sysroot/sys/dev/block/$mount_device/uevent")
    fi
    if [ -z "$name" ]; then
        case $mount_source in
            /dev/*)
                name=$mount_source
                [ -n "$sysroot" ] || name=$(realpath -m -- "$name")
                name=${name#/dev/}
                ;;
        esac
    fi
    [ -z "$name" ] || whole_disks "$name"
}

whole_disks() {
    # In the name of a device a slash is an exclamation mark.
    local name=${1//\//!} folder slave
    folder=$sysroot/sys/class/block/$name
    [ -d "$folder" ] || return 0
    for slave in "$folder"/slaves/*; do
        [ -e "$slave" ] || continue
        whole_disks "${slave##*/}"
        folder=""
    done
    [ -n "$folder" ] || return 0
    if [ -e "$folder/partition" ]; then
        folder=$(realpath -- "$folder/..")
        name=${folder##*/}
    fi
    case " ${disks[*]} " in *" $name "*) ;; *) disks+=("$name") ;; esac
}

# unused_drives: the drives under no mount and no swap area, as the array $unused.
unused_drives() {
    local name folder flag line mount_device mount_source
    local -a disks=() in_use=()
    unused=()
    while read -r _ _ mount_device line; do
        read -r _ mount_source _ <<<"${line#* - }"
        [[ $mount_source != /dev/* ]] || { disks_of_mount; in_use+=("${disks[@]}"); }
    done <"$sysroot/proc/self/mountinfo"
    if [ -r "$sysroot/proc/swaps" ]; then
        while read -r name _; do whole_disks "${name#/dev/}"; done <"$sysroot/proc/swaps"
    fi
    for folder in "$sysroot"/sys/class/block/*; do
        name=${folder##*/}
        [[ -e $folder/device && " ${in_use[*]} ${disks[*]} " != *" $name "* ]] || continue
        if ! first_line "$folder/size" || [ "$REPLY" = 0 ]; then continue; fi
        # A drive with several paths has a hidden entry for each.
        for flag in removable hidden ro; do
            if first_line "$folder/$flag" && [ "$REPLY" = 1 ]; then continue 2; fi
        done
        unused+=("$name")
    done
}

# service_group: the number of the service's group, in $REPLY.
service_group() {
    if [ -n "$sysroot" ]; then REPLY=$(grep -s '^ringkv:' "$sysroot/etc/group"); else REPLY=$(getent group ringkv); fi
    IFS=: read -r _ _ REPLY _ <<<"$REPLY"
    [ -n "$REPLY" ]
}

# settings: calls `setting NAME FILE FOUND WANTED` for each file of the run-time settings that this host has.
# Needs $disks and divide_cpus.
settings() {
    settings_of_rings
    settings_of_cpus
    settings_of_memory
    settings_of_disks
    settings_of_interrupts
}

# RHEL and Rocky switch io_uring off. The value 1 allows it to one group, which must not be taken from another program.
settings_of_rings() {
    local switch=$sysroot/proc/sys/kernel/io_uring_disabled group=$sysroot/proc/sys/kernel/io_uring_group found ours
    first_line "$switch" && [ "$REPLY" != 0 ] && found=$REPLY && service_group && ours=$REPLY && first_line "$group" || return 0
    [ "$REPLY" = -1 ] || [ "$REPLY" = "$ours" ] || return 0
    setting io_uring "$group" "$REPLY" "$ours"
    setting io_uring "$switch" "$found" 1
}

settings_of_cpus() {
    local folder state clock=$sysroot/sys/devices/system/clocksource/clocksource0
    # Before the governor: under intel_pstate the governor "performance" fixes it.
    for folder in "$sysroot"/sys/devices/system/cpu/cpu[0-9]*/cpufreq; do
        if first_line "$folder/energy_performance_preference"; then
            setting energy "$folder/energy_performance_preference" "$REPLY" performance
        fi
    done
    for folder in "$sysroot"/sys/devices/system/cpu/cpu[0-9]*/cpufreq; do
        if offers "$folder/scaling_available_governors" performance && first_line "$folder/scaling_governor"; then
            setting governor "$folder/scaling_governor" "$REPLY" performance
        fi
    done
    for state in "$sysroot"/sys/devices/system/cpu/cpu[0-9]*/cpuidle/state[0-9]*; do
        if first_line "$state/latency" && [ "$REPLY" -gt "$wake_us_max" ] && first_line "$state/disable"; then
            setting c-states "$state/disable" "$REPLY" 1
        fi
    done
    if offers "$clock/available_clocksource" tsc && first_line "$clock/current_clocksource"; then
        # The others are read without a system call too.
        case $REPLY in
            hpet | acpi_pm | jiffies | refined-jiffies | xen) setting clocksource "$clock/current_clocksource" "$REPLY" tsc ;;
            *) setting clocksource "$clock/current_clocksource" "$REPLY" "$REPLY" ;;
        esac
    fi
}

settings_of_memory() {
    local file=$sysroot/proc/sys/kernel/numa_balancing
    if [ -d "$sysroot/sys/devices/system/node/node1" ] && first_line "$file"; then
        setting numa-balancing "$file" "$REPLY" 0
    fi
    file=$sysroot/proc/sys/vm/swappiness
    if first_line "$file"; then
        case $REPLY in
            0) setting swappiness "$file" 0 0 ;;
            *) setting swappiness "$file" "$REPLY" 1 ;;
        esac
    fi
    file=$sysroot/sys/kernel/mm/transparent_hugepage/enabled
    if chosen "$file"; then
        case $REPLY in
            never) setting huge-pages "$file" never never ;;
            *) setting huge-pages "$file" "$REPLY" madvise ;;
        esac
    fi
}

settings_of_disks() {
    local disk file wanted found
    for disk in "${disks[@]}"; do
        file=$sysroot/sys/class/block/$disk/queue/scheduler
        chosen "$file" || continue
        found=$REPLY wanted=none
        first_line "$sysroot/sys/class/block/$disk/queue/rotational" && [ "$REPLY" = 1 ] && wanted=mq-deadline
        offers "$file" "$wanted" || wanted=$found
        setting scheduler "$file" "$found" "$wanted"
    done
}

# ----------------------------------------------------------------------------------------------------------------------------------
# Interrupts and network queues. A set of CPUs is a sparse array with the CPUs as its indexes, so it is always sorted.

# cpus_in FILE: the CPU list in that file, as the array $numbers.
cpus_in() {
    numbers=()
    first_line "$1" && numbers "$REPLY"
}

# list_of CPU...: ascending CPUs in the kernel's form, such as 0,2-4, in $REPLY.
list_of() {
    local cpu last=-2
    REPLY=""
    for cpu; do
        if [ "$cpu" -eq $((last + 1)) ]; then REPLY=${REPLY%-"$last"}-$cpu; else REPLY+=${REPLY:+,}$cpu; fi
        last=$cpu
    done
}

# mask_setting NAME FILE CPU...: a setting whose value is a hexadecimal CPU mask, with a comma between words of 32 bits.
mask_setting() {
    local cpu at top=0 wanted
    local -a words=()
    first_line "$2" || return 0
    for cpu in "${@:3}"; do
        at=$((cpu / 32)) top=$((at > top ? at : top))
        words[at]=$((${words[at]:-0} | 1 << cpu % 32))
    done
    printf -v wanted %x "${words[top]:-0}"
    for ((at = top - 1; at >= 0; at--)); do printf -v wanted %s,%08x "$wanted" "${words[at]:-0}"; done
    # The kernel pads a mask with zeros.
    if [[ $REPLY =~ ^[0,]*$wanted$ ]]; then wanted=$REPLY; fi
    setting "$1" "$2" "$REPLY" "$wanted"
}

# threads_of CPU: the hyperthreads of its physical core, as the array $numbers.
threads_of() {
    cpus_in "$sysroot/sys/devices/system/cpu/cpu$1/topology/thread_siblings_list" || numbers=("$1")
}

# divide_cpus LIST: for these data cores, the sets $data_cpus and $irq_cpus, and the array $online_cpus. An empty list means all CPUs.
# Interrupts get whole physical cores if any are free, and otherwise the free hyperthreads.
divide_cpus() {
    local cpu thread
    local -a free=()
    data_cpus=() irq_cpus=()
    cpus_in "$sysroot/sys/devices/system/cpu/online" || true
    online_cpus=("${numbers[@]}")
    [ -z "$1" ] || numbers "$1" || return 1
    for cpu in "${numbers[@]}"; do data_cpus[cpu]=1; done
    for cpu in "${online_cpus[@]}"; do
        [ -z "${data_cpus[cpu]:-}" ] || continue
        free+=("$cpu")
        threads_of "$cpu"
        for thread in "${numbers[@]}"; do [ -z "${data_cpus[thread]:-}" ] || continue 2; done
        irq_cpus[cpu]=1
    done
    [ ${#irq_cpus[@]} -gt 0 ] || for cpu in "${free[@]}"; do irq_cpus[cpu]=1; done
}

# map_sockets: the NUMA node and the socket of each CPU, as the arrays $node_of and $socket_of. A socket may have several nodes.
map_sockets() {
    local folder cpu
    node_of=() socket_of=()
    for folder in "$sysroot"/sys/devices/system/node/node[0-9]*; do
        cpus_in "$folder/cpulist" || continue
        for cpu in "${numbers[@]}"; do node_of[cpu]=${folder##*/node}; done
    done
    for cpu in "${online_cpus[@]}"; do
        for folder in "$sysroot/sys/devices/system/cpu/cpu$cpu"/node[0-9]*; do [ ! -e "$folder" ] || node_of[cpu]=${folder##*/node}; done
    done
    # A virtual machine may show a socket for each CPU, so the first CPU of a node speaks for all.
    local -a of_node=()
    for cpu in "${!node_of[@]}"; do
        first_line "$sysroot/sys/devices/system/cpu/cpu$cpu/topology/physical_package_id" && [ "$REPLY" -ge 0 ] || REPLY=${node_of[cpu]}
        socket_of[cpu]=${of_node[node_of[cpu]]:=$REPLY}
    done
}

# socket_of_device FOLDER: the socket of a card or a disk, in $REPLY. Fails where the firmware does not say. Needs map_sockets.
socket_of_device() {
    first_line "$1/device/numa_node" && [ "$REPLY" -ge 0 ] || return 1
    local node=$REPLY
    cpus_in "$1/device/local_cpulist" || cpus_in "$sysroot/sys/devices/system/node/node$node/cpulist" || return 1
    REPLY=${socket_of[${numbers[0]:-0}]:-0}
}

# home_socket: the socket of the fastest network card, in $REPLY. Fails if no card names its socket.
home_socket() {
    local card socket home="" fastest=-2
    for card in "$sysroot"/sys/class/net/*; do
        if ! is_card "$card" || ! socket_of_device "$card"; then continue; fi
        socket=$REPLY
        first_line "$card/speed" || REPLY=-1
        if [ "$REPLY" -gt "$fastest" ]; then fastest=$REPLY home=$socket; fi
    done
    REPLY=$home
    [ -n "$home" ]
}

# suggest_cores: data cores that leave one in eight physical cores of each NUMA node to interrupts, as a list in $REPLY.
# A machine with fewer than four physical cores cannot spare one. Of several sockets it takes the network's, and there one thread of
# each core. Needs $online_cpus.
suggest_cores() {
    local cpu node core home=""
    local -a is_spare=() suggested=() usable=() cores_of_node=() sockets=()
    map_sockets
    for cpu in "${online_cpus[@]}"; do sockets[${socket_of[cpu]:-0}]=1; done
    if [ ${#sockets[@]} -gt 1 ]; then home_socket && home=$REPLY || home=${socket_of[online_cpus[0]]:-0}; fi
    for cpu in "${online_cpus[@]}"; do
        threads_of "$cpu"
        core=${numbers[0]} node=${node_of[cpu]:-0}
        [[ -z $home || (${socket_of[cpu]:-0} == "$home" && $cpu == "$core") ]] || continue
        usable+=("$cpu")
        [ -n "${is_spare[core]:-}" ] || is_spare[core]=$((cores_of_node[node]++ % 8 == 0))
        [ "${is_spare[core]}" = 1 ] || suggested+=("$cpu")
    done
    if [ ${#is_spare[@]} -lt 4 ] || [ ${#suggested[@]} -eq 0 ]; then suggested=("${usable[@]}"); fi
    list_of "${suggested[@]}"
}

# is_card FOLDER: whether this network interface is hardware, or looks like it, and is in use.
is_card() {
    [ -e "$1/device" ] && [ -d "$1/queues/rx-0" ] && ! { first_line "$1/operstate" && [ "$REPLY" = down ]; }
}

irqbalance_runs() {
    grep -qsx irqbalance "$sysroot"/proc/[0-9]*/comm
}

settings_of_interrupts() {
    [ ${#irq_cpus[@]} -gt 0 ] || return 0
    local irq card next_cpu=0
    local -a movable=()
    # The kernel itself places some interrupts, such as those of NVMe queues. A new kernel shows them as read-only.
    while read -r irq; do
        movable[${irq%/*}]=1
    done < <(find "$sysroot/proc/irq/" -mindepth 2 -maxdepth 2 -name smp_affinity_list -perm -u+w -printf '%P\n' 2>/dev/null)
    if [ -r "$fixed_irqs_file" ]; then
        while read -r irq; do unset 'movable[irq]'; done <"$fixed_irqs_file"
    fi
    for card in "$sysroot"/sys/class/net/*; do
        if is_card "$card"; then settings_of_card "$card"; fi
    done
    settings_of_other_interrupts "${!movable[@]}"
    mask_setting new-irqs "$sysroot/proc/irq/default_smp_affinity" "${!irq_cpus[@]}"
}

# cpus_near DEVICE: the CPUs for its interrupts, as the array $near. They are spare cores on its NUMA node, or else free hyperthreads
# there. Fails if that node has only data cores, so that they lie on another one.
cpus_near() {
    local cpu
    near=()
    cpus_in "$1/local_cpulist" || true
    for cpu in "${numbers[@]}"; do [ -z "${irq_cpus[cpu]:-}" ] || near+=("$cpu"); done
    [ ${#near[@]} -gt 0 ] || for cpu in "${numbers[@]}"; do [ -n "${data_cpus[cpu]:-}" ] || near+=("$cpu"); done
    [ ${#near[@]} -eq 0 ] || return 0
    near=("${!irq_cpus[@]}")
    [ ${#numbers[@]} -eq 0 ]
}

# settings_of_card FOLDER: its interrupts take turns on the nearest of $irq_cpus. Takes them out of $movable, and advances $next_cpu.
settings_of_card() {
    local device=$1/device irq file
    local -a near=() irqs=()
    # The interrupts of a virtio card belong to its parent.
    [ -d "$device/msi_irqs" ] || [ -e "$device/irq" ] || device+=/..
    cpus_near "$device" || true
    for file in "$device"/msi_irqs/[0-9]*; do [ ! -e "$file" ] || irqs[${file##*/}]=1; done
    # Transmit interrupts go last. Many cards alternate both kinds, which would leave half of the CPUs without a receive queue.
    local -a receive=() transmit=()
    for irq in "${!irqs[@]}"; do
        [ -n "${movable[irq]:-}" ] || continue
        for file in "$sysroot/proc/irq/$irq"/*-{output.,tx-}[0-9]*; do
            if [ -e "$file" ]; then transmit+=("$irq") && continue 2; fi
        done
        receive+=("$irq")
    done
    for irq in "${receive[@]}" "${transmit[@]}"; do
        file=$sysroot/proc/irq/$irq/smp_affinity_list
        if first_line "$file"; then setting network-irqs "$file" "$REPLY" "${near[next_cpu++ % ${#near[@]}]}"; fi
        unset 'movable[irq]'
    done
    settings_of_queues "$1" "${near[@]}"
}

# settings_of_queues FOLDER CPU...: these CPUs process what the card receives. All CPUs divide its transmit queues among them.
settings_of_queues() {
    local queue at
    local -a receive=("$1"/queues/rx-*) transmit=("$1"/queues/tx-*) steered=("${@:2}") order=() senders
    [ ${#receive[@]} -lt ${#steered[@]} ] || steered=()
    for queue in "${receive[@]}"; do
        mask_setting rps "$queue/rps_cpus" "${steered[@]}"
        if first_line "$queue/rps_flow_cnt"; then setting rfs "$queue/rps_flow_cnt" "$REPLY" 0; fi
    done
    [ ${#transmit[@]} -gt 1 ] || return 0
    # The data cores come first, so each has its own queue if there are enough.
    for at in "${online_cpus[@]}"; do [ -z "${data_cpus[at]:-}" ] || order+=("$at"); done
    for at in "${online_cpus[@]}"; do [ -n "${data_cpus[at]:-}" ] || order+=("$at"); done
    for queue in "${transmit[@]}"; do
        senders=()
        for ((at = ${queue##*-}; at < ${#order[@]}; at += ${#transmit[@]})); do senders+=("${order[at]}"); done
        mask_setting xps "$queue/xps_cpus" "${senders[@]}"
    done
}

# settings_of_other_interrupts IRQ...: one that may run on a data core gets all of $irq_cpus.
settings_of_other_interrupts() {
    local irq file cpu spare wanted
    list_of "${!irq_cpus[@]}"
    spare=$REPLY
    for irq; do
        file=$sysroot/proc/irq/$irq/smp_affinity_list
        first_line "$file" || continue
        wanted=$REPLY
        numbers "$REPLY" || wanted=$spare
        for cpu in "${numbers[@]}"; do
            if [ -n "${data_cpus[cpu]:-}" ]; then wanted=$spare && break; fi
        done
        setting other-irqs "$file" "$REPLY" "$wanted"
    done
}
