#!/bin/sh
# test: soak lab limit=1800
# The kernel's metadata for new memory comes from the memory that it already has, so growth must not exhaust a nearly full
# guest. A guest with room to spare must still be able to return everything.
# shellcheck disable=SC2016 # for the guest
if [ -z "$LAB_HOST" ]; then
    . tests/lib/test.sh
    scripts/linux-guest || exit
    subtests scripts/lab --cpus 1 --file build/linux/small.xml --file build/linux/small.img --file "$(command -v ssh-keygen)" -- "$0"
    finish
fi

. tests/lib/machine.sh
await_seconds=300
export FERRY_IMAGE_DIR="$work/images" FERRY_DATA_DIR="$work/data"
guest() { ferry exec web -- sh -ec "$1"; }
leave_available() { # MIB
    guest "kib=\$(awk '/MemAvailable/ {print \$2}' /proc/meminfo); fallocate -l \$((kib / 1024 - $1))m /tmp/fill$1"
}
kernel_free_mib() { guest 'cat /proc/zoneinfo' | awk '/^Node/ {zone = $4} /pages free/ && zone != "Movable" {n += $3} END {print int(n / 256)}'; }
resizes() { ferry set web --memory "$1" --timeout 5m; }

linux=$(realpath build/linux)
require "an image is imported" ferry image import --quiet "$linux/small.xml" --name small --allow-file "$linux"
# The guest doesn't clear the pages that it allocates, because touching each of them takes minutes in the lab.
command_line="$(sed -n 's|.*<cmdline>\(.*\)</cmdline>|\1|p' "$linux/small.xml") init_on_alloc=0"
require "a machine starts" ferry run small --name web --detach --memory 512M --resizable --append "$command_line"
require "its guest boots" ferry wait --ready web
await eval 'ferry info web --format json | jq -e .size.memory.driver'
guest 'mount -o remount,size=4G /tmp'
require "its guest uses most of its memory" leave_available 100
check "it grows" resizes 2G
check "with movable memory only" guest '! grep -qx Normal /sys/devices/system/memory/memory*/valid_zones'
check "and shrinks again" resizes 512M

require "the guest is nearly full" leave_available 20
check "it still grows" resizes 2G
check "which leaves its kernel free memory" [ "$(kernel_free_mib)" -gt 20 ]
check "so it can use the new memory" leave_available 200
check "and no process was killed" guest 'grep -x "oom_kill 0" /proc/vmstat'
guest 'rm /tmp/fill*'
check "it returns most of the memory later" resizes 768M
finish
