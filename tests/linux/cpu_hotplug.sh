#!/bin/sh
# test: check linux smp
# Stock Linux follows vCPU hotplug through ACPI, even after a migration. cpu_hotplug_lab.sh passes a disk to boot from, and
# the guest then also reboots through its firmware at a changed size.
. tests/lib/migration.sh
. tests/lib/boot_phases.sh
host=a disk=${1:-}
at_exit 'explain $host m'

resize() { at $host ask m "{\"id\": 1, \"method\": \"resize\", \"params\": {${1:+\"cpus\": $1}}}"; }
actual_is() { resize | jq -e ".result.cpus.actual == $1"; }
type_line() { echo "$*" | socat -u - "UNIX-CONNECT:$work/$host/m/console.sock"; }
has() { type_line "$@" && await shows $host m "$1: done" && shows $host m "$1: good" && await actual_is "$2"; }
becomes() { resize "$2" && has "$@"; }

if [ -n "$disk" ]; then
    cp "$disk" "$work/disk"
    set -- --disk "$work/disk"
else
    set -- --kernel build/linux/vmlinuz --initrd build/linux/initramfs.cpio.gz --append \
        "console=ttyS0 quiet nokaslr mitigations=off cryptomgr.notests ferry.mode=cmd64=$(base64 tests/linux/cpu_hotplug_init | tr -d '\n')"
fi
require "the machine starts" at a ferry run --name m --detach --memory 256M --cpus 2 --max-cpus 16 "$@"
resize 1 >/dev/null
check "Linux finds the possible CPUs" await shows a m 'ready .* possible=0-15'
check "a removal that was requested during the boot isn't lost" has early 1
check "vCPUs are added" becomes added 3
if [ -n "$disk" ]; then
    type_line reboot
    check "the firmware boots with all of them" await shows a m 'ready online=0-2 '
fi
check "and removed" becomes removed 1
if [ -n "$disk" ]; then
    at a ferry pause m && at a ferry reset m
    says "after a reset, vCPUs can't be added until the kernel runs again" 0 "*not-supported*ACPI driver*" resize 2
    finish
fi
require "the machine migrates" move m a b
host=b
check "a vCPU is added on the destination" becomes migrated 2
finish
