#!/bin/sh
# test: soak kvm limit=900
# Images of Ceph, with a real cluster (ceph.sh): used, restarted, plugged in, migrated, and taken over from an owner that
# hangs in the middle of its writes.
. tests/lib/migration.sh

ceph=$work/ceph
CEPH_CONF=$ceph/ceph.conf
export CEPH_CONF
at_exit 'clean_up_machines; sh tests/machine/devices/ceph.sh stop "$ceph"'
clean_up_machines() {
    # shellcheck disable=SC2046,SC2086 # several numbers
    kill -CONT $(helpers) $stopped 2>/dev/null
    for host in a b run; do
        for lock in "$work/$host"/*/lock; do
            [ -e "$lock" ] && ferry kill --runtime-dir "$work/$host" "$(basename "${lock%/lock}")" >/dev/null 2>&1
        done
    done
    await no_helpers # they still tell Ceph
}
stopped=
# The processes that serve this test's images.
helpers() {
    for process in /proc/[0-9]*; do
        [ "$(cat "$process/comm" 2>/dev/null)" = ferry-rbd ] && is_ours "${process#/proc/}" && echo "${process#/proc/}"
    done
}
no_helpers() { [ -z "$(helpers)" ]; }
machine_pid() { ferry ps --format json | jq -r --arg name "$1" '.[] | select(.name == $name) | .pid'; }
# The clients of the image that have its lock, and those on the blocklist.
lockers() { rbd lock ls "test/$1" --format json | jq -r '.[].locker'; }
blocked() { ceph osd blocklist ls 2>/dev/null | grep -c :; }
passed() { await grep -q "result=" "$work/$1/$2/console.log" && grep -q "result=pass" "$work/$1/$2/console.log"; }
loops() { grep -q "loop requests=" "$work/$1/$2/console.log"; }
uuid=6f1c2a10-5d3e-4b6a-9c77-0123456789ab
lease() { echo "uuid=$uuid,epoch=$1,deadline=none$2"; }

check "a Ceph cluster starts" sh tests/machine/devices/ceph.sh start "$ceph"
check "an image" rbd create test/one --size 64M
disk=rbd:ferry@test/one

check "a machine with it" at a run one "blk mode=write exit=none" --disk "$disk"
check "writes to it" passed a one
check "and has its lock" [ -n "$(lockers one)" ]
check "the process that serves it filters system calls" grep -q "^Seccomp:.*2" "/proc/$(helpers)/status"
says "so that no other machine gets it" 1 "*image is locked by*" at b run two hello --disk "$disk"
ferry kill --runtime-dir "$work/a" one >/dev/null
check "which ends with the machine" await no_helpers
check "the next one" at a run two "blk mode=check exit=none" --disk "$disk"
check "finds the data" passed a two
ferry kill --runtime-dir "$work/a" two >/dev/null
await no_helpers
says "no such image" 1 "*open the image: No such file*" at a run none hello --disk "${disk}2"
says "no such pool" 1 "*pool 'none': No such file*" at a run none hello --disk rbd:ferry@none/one
says "no such user" 1 "*connect to Ceph as client.nobody*" at a run none hello --disk rbd:nobody@test/one

check "a machine without disks" at a run plugged "hotplug exit=none"
check "is given the image" at a ferry set plugged --disk "$disk"
check "which works" await grep -q "hotplug inserted" "$work/a/plugged/console.log"
check "and is taken away" at a ferry set plugged --remove disk0
check "with its lock" await no_helpers
ferry kill --runtime-dir "$work/a" plugged >/dev/null

check "a machine that writes all the time" at a run moved "blk mode=loop" --disk "$disk"
await loops a moved
receive b --disk "disk0=$disk"
check "migrates" at a ferry migrate moved "$place" --downtime 10s
more() { [ "$(grep -c "loop requests=" "$work/b/moved/console.log")" -ge 3 ]; }
check "and goes on writing" await more
check "without an entry on the blocklist" [ "$(blocked)" = 0 ]
ferry kill --runtime-dir "$work/b" moved >/dev/null
await no_helpers

says "a cluster's machine: the image isn't its own" 1 "*isn't assigned to a machine*" at a run m hello --disk "$disk" --lease "$(lease 5)"
check "but from its first start" at a run m "blk mode=loop" --disk "$disk" --lease "$(lease 5 ,new-disks)"
await loops a m
says "then it is no other's" 1 "*belongs to another machine*" at b run other hello --disk "$disk" \
    --lease "uuid=6f1c2a10-5d3e-4b6a-9c77-000000000000,epoch=9,deadline=none"
says "nor that of a machine without a cluster" 1 "*belongs to cluster machine*" at b run other hello --disk "$disk"

# The process that writes stops first, so that requests of the guest are on their way.
old=$(helpers)
kill -STOP "$old"
stopped=$(at a machine_pid m)
kill -STOP "$stopped"
check "the owner hangs, and the next one starts" at b run m "blk mode=write exit=none" --disk "$disk" --lease "$(lease 6)"
check "and writes" passed b m
check "the old client is on the blocklist" [ "$(blocked)" = 1 ]
rbd export test/one "$work/before" >/dev/null 2>&1
kill -CONT "$old" "$stopped"
refused() { grep -q "Ceph rejected writes" "$work/a/m/log" || ! tail -q -n 5 "$work/a/m/log" "$work/a/m/console.log"; }
check "the old owner goes on, and Ceph refuses it" await refused
failed() { grep -q "blk error\|result=fail" "$work/a/m/console.log"; }
check "its guest gets errors" await failed
rbd export test/one "$work/after" >/dev/null 2>&1
check "nothing of its writes has reached the image" cmp "$work/before" "$work/after"
ferry kill --runtime-dir "$work/a" m >/dev/null 2>&1
ferry kill --runtime-dir "$work/b" m >/dev/null 2>&1
await no_helpers
says "its epoch is over" 1 "*newer owner (epoch 6*" at a run m hello --disk "$disk" --lease "$(lease 5)"
finish
