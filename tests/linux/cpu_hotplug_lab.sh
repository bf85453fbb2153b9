#!/bin/sh
# test[bios]: soak lab limit=1200 -- mbr
# test[uefi]: soak lab limit=1200 -- gpt
# Runs cpu_hotplug.sh in the lab, with a guest that boots through the system's firmware.
disk=build/disks/cpu-hotplug-$1.img
mkdir -p build/disks
MTOOLS_SKIP_CHECK=1 GUEST_INIT=tests/linux/cpu_hotplug_init tests/machine/boot/boot_disk "$1" "$disk" at-once || exit 1
exec scripts/lab --timeout 1200 --file /usr/share/OVMF --file /usr/share/seabios/bios-256k.bin --file "$disk" \
    -- tests/linux/cpu_hotplug.sh "$disk"
