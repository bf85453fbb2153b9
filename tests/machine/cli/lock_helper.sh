#!/bin/sh
# test: quick kvm
# A managed machine whose disk has a lock helper instead of an epoch file. The storage of these tests' lock helper is a directory.
. tests/lib/machine.sh
check "the released programs have no lock for tests" not grep -qE "FERRY_TEST_|_LOCK_HELPER" "$build/ferry" "$build/ferryd" "$build/ferry-machine"
PATH=$DEFECTS:$PATH

uuid=6f1c2a10-5d3e-4b6a-9c77-0123456789ab
now() { sed 's/ .*//; s/\.//; s/$/0000000/' /proc/uptime; }
# lease EPOCH MILLISECONDS [,FIELD...]: the option's value.
lease() { echo "uuid=$uuid,epoch=$1,deadline=$(($(now) + $2 * 1000000))$3"; }
pid() { ferry ps --format json | jq -r --arg name "$1" '.[] | select(.name == $name) | .pid'; }
stopped_as() { [ "$(ferry ps -a --format json | jq -r --arg name "$1" '.[] | select(.name == $name) | .reason')" = "$2" ]; }
helpers() { for process in /proc/[0-9]*; do readlink "$process/fd/4"; done 2>/dev/null | grep -cx "$storage/disk.epoch"; }
no_helpers() { [ "$(helpers)" = 0 ]; }

disk=$work/disk storage=$work/storage
mkdir "$storage"
dd if=/dev/zero of="$disk" bs=64k count=1 2>/dev/null
FERRY_DEBUG_LOCK_HELPER=$storage
export FERRY_DEBUG_LOCK_HELPER

says "the storage has no epoch for the disk" 1 "*owner*is empty*" run m idle --disk "$disk" --lease "$(lease 5 60000)"
check "but for the first start" run m "blk mode=loop" --disk "$disk" --lease "$(lease 5 600000 ,new-disks)"
check "the epoch isn't beside the image" [ ! -e "$disk.epoch" ]
check "there is one lock helper" [ "$(helpers)" = 1 ]

FERRY_RUNTIME_DIR=$work/next
check "a successor waits" run m idle --disk "$disk" --lease "$(lease 6 600000)"
check "for the disk" is_state m created
kill -KILL "$(FERRY_RUNTIME_DIR=$work/run pid m)"
check "until the machine is killed" await is_state m running
says "the old epoch has lost the disk" 0 "*" run old idle --runtime-dir "$work/run" --disk "$disk" --lease "$(lease 5 600000)"
ferry kill m >/dev/null
FERRY_RUNTIME_DIR=$work/run
check "for good" await stopped_as old failed
check "and the log says why" sh -c 'ferry logs --vmm old | grep "newer instance of the machine (disk epoch 6"'

check "past its deadline a machine" run m idle --disk "$disk" --lease "$(lease 7 4000)"
check "gives its disk up" await is_state m lease-lost
FERRY_RUNTIME_DIR=$work/next
check "so that its successor runs" run m hello --disk "$disk" --lease "$(lease 8 600000)"
check "to its end" await stopped_as m power-off
FERRY_RUNTIME_DIR=$work/run
ferry kill m >/dev/null
check "each lock helper ends with its machine" await no_helpers

# Two devices with the same data, as two hosts have them: neither sees the other's page cache.
truncate -s 1M "$work/shared" "$work/written"
here=$(losetup -f --show "$work/shared" 2>/dev/null) && there=$(losetup -f --show "$work/shared") || {
    skip "a device that two hosts reach" "no right to make loop devices"
    [ -z "$here" ] || losetup -d "$here"
    finish
}
at_exit 'losetup -d "$here" "$there"'
check "what the other host's machine writes" run writer "blk mode=write" --disk "$work/written"
check "is complete" await stopped_as writer power-off
# While the machine waits for the disk, something on its host reads the device, and the other host still writes.
cat >"$storage/last-io" <<END
cat "$here" >/dev/null
dd if="$work/written" of="$there" bs=64k conv=fsync 2>/dev/null
END
check "a successor gets the device" run reader "blk mode=check" --disk "$here" --lease "$(lease 9 600000 ,new-disks)"
check "and ends" await stopped_as reader power-off
check "it has read the last data" sh -c 'ferry logs reader | grep -q "test=blk .*result=pass"'
finish
