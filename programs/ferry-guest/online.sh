#!/bin/sh
# Brings hot-plugged CPUs and memory online, which Debian 12 and many other distributions don't do themselves. ferry-guest runs
# this script automatically, and the host sends it during a resize to confirm the result.
# Except at boot, it uses only shell builtins.
#
# $RESOURCE is "cpus", "memory" or "memory_at_boot". The host also passes the expected $SIZE, and the script then prints how
# many CPUs or bytes are still missing.
exec 2>/dev/null
[ -n "$SIZE" ] || exec >/dev/null
read -r command_line </proc/cmdline
system=/sys/devices/system policy=/sys/module/memory_hotplug/parameters
[ -w $system/cpu/uevent ] || exit # a container doesn't own its kernel

contains() { # FILE VALUE
    read -r value <"$1" && [ "$value" = "$2" ]
}

# Counts the devices in $online and $offline. A device without an "online" file is always online.
bring_online() { # DIRECTORY...
    online=0 offline=0
    for device; do
        if contains "$device/online" 0 && ! echo 1 >"$device/online"; then
            offline=$((offline + 1))
        else
            online=$((online + 1))
        fi
    done
}

online_cpus() {
    case $command_line in
    *maxcpus=*) [ -n "$SIZE" ] || exit ;; # the administrator wants some CPUs to stay offline
    esac
    bring_online $system/cpu/cpu[0-9]*
    echo $((SIZE > online ? SIZE - online : 0))
}

# Only movable memory can be unplugged reliably, but too much of it starves the kernel. Linux's memory hotplug guide considers
# up to 4:1 safe, whereas the default of 3:1 falls just short for a guest that grows to four times its boot size.
#
# Each new block also needs metadata, 1/64 of its size, from the kernel's zones. Limit the ratio so that this metadata uses at
# most half of their available pages. A nearly full guest then receives kernel memory instead of running out.
set_movable_ratio() {
    kernel=0 movable=0 available=0
    while read -r key value third fourth; do
        [ "$key" != Node ] || zone=$fourth
        case $zone/$key in
        Movable/present) movable=$((movable + value)) ;;
        Movable/*) ;;
        */present) kernel=$((kernel + value)) ;;
        */pages) available=$((available + third)) ;; # "pages free N"
        */nr_zone_*active_file) available=$((available + value)) ;;
        */high) available=$((available - value)) ;;
        esac
    done </proc/zoneinfo
    [ $kernel -gt 0 ] || return
    [ $available -gt 0 ] || available=0
    ratio=$(((movable + 32 * available) * 100 / kernel))
    echo $((ratio < 401 ? ratio : 401)) >$policy/auto_movable_ratio
}

# Creates the file that ferry-memory.service requires, so that guests that were never grown boot without waiting.
note_added_memory() {
    [ -z "$SIZE" ] || echo >/etc/ferry-memory-added # the host also runs this script before it adds memory
    [ -e /etc/ferry-memory-added ] || while read -r line; do
        case $line in
        *'(virtio_mem)') echo >/etc/ferry-memory-added ;;
        esac
    done </proc/iomem
}

online_memory() {
    [ -e /sys/bus/virtio/drivers/virtio_mem ] && read -r block_size <$system/memory/block_size_bytes || exit
    case $command_line in
    *memory_hotplug.*) ;; # the administrator chose a policy
    *) set_movable_ratio && echo auto-movable >$policy/online_policy ;;
    esac
    contains $system/memory/auto_online_blocks offline && echo online >$system/memory/auto_online_blocks
    bring_online $system/memory/memory[0-9]*
    note_added_memory
    echo $((offline * 0x$block_size))
}

# After a reboot, the kernel starts with the boot size again, and the driver then plugs the added memory in the background.
# It doesn't report when it has finished, so wait until no more blocks appear.
online_memory_at_boot() {
    grep -qx 0x0018 /sys/bus/virtio/devices/*/device || exit 0 # virtio-mem's device ID
    modprobe virtio_mem
    online_memory
    seen=
    until set -- $system/memory/memory[0-9]* && [ $# = "$seen" ]; do
        seen=$#
        sleep 0.1
    done
}

"online_$RESOURCE"
