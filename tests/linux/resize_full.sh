#!/bin/sh
# test[host]: soak lab limit=1800 -- host
# test[api]: soak lab limit=1800 -- api
# The kernel's metadata for new memory comes from the memory that it already has, so growth must not exhaust a nearly full
# guest. A guest with room to spare must still be able to return everything. "host" uses `ferry set`, and "api" a cluster's API.
# shellcheck disable=SC2016 # for the guest
if [ -z "$LAB_HOST" ]; then
    . tests/lib/test.sh
    scripts/linux-guest || exit
    subtests scripts/lab --cpus 1 --memory 4G --file build/linux/small.xml --file build/linux/small.img --file "$(command -v ssh-keygen)" -- "$0" "$1"
    finish
fi

linux=$(realpath build/linux)
# The guest doesn't clear the pages that it allocates, because touching each of them takes minutes in the lab.
command_line="$(sed -n 's|.*<cmdline>\(.*\)</cmdline>|\1|p' "$linux/small.xml") init_on_alloc=0"
if [ "$1" = api ]; then
    security=
    . tests/lib/hosts.sh
    lease_seconds=120 lease_times="--lease 120s --deadline 100s --stop 10s --renew 2s" # the lab is slow
    facts 1 --host-memory 3G
    require "a host forms a cluster" hosts_start 1
    export FERRY_IMAGE_DIR="$work/images1" FERRY_RUNTIME_DIR="$work/run1" PATH="$build:$PATH"
    creates() {
        ferry image import --quiet "$linux/small.img" --name small && cp "$linux/vmlinuz" "$linux/initramfs.cpio.gz" "$work" &&
            ferry vm create web --image small --kernel "$work/vmlinuz" --initrd "$work/initramfs.cpio.gz" --wait --timeout 5m "$@"
    }
    resizes() {
        ferry cluster api vm.set name=web "revision=$(machine_field web revision)" "next={\"memory\": \"$1\"}" live=true \
            --format json | jq -e .resize.memory.reached
    }
else
    . tests/lib/machine.sh
    export FERRY_IMAGE_DIR="$work/images" FERRY_DATA_DIR="$work/data"
    creates() { ferry image import --quiet "$linux/small.xml" --name small --allow-file "$linux" && ferry run small --name web --detach "$@"; }
    resizes() { ferry set web --memory "$1" --timeout 5m; }
fi
await_seconds=300
guest() { ferry exec web -- sh -ec "$1"; }
leave_available() { # MIB
    guest "kib=\$(awk '/MemAvailable/ {print \$2}' /proc/meminfo); fallocate -l \$((kib / 1024 - $1))m /tmp/fill$1"
}
kernel_free_mib() { guest 'cat /proc/zoneinfo' | awk '/^Node/ {zone = $4} /pages free/ && zone != "Movable" {n += $3} END {print int(n / 256)}'; }

require "a machine starts" creates --memory 512M --resizable --append "$command_line"
require "its guest boots" ferry wait --ready web
await guest 'ls /sys/bus/virtio/drivers/virtio_mem/virtio*'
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
