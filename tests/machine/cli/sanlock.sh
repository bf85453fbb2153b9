#!/bin/sh
# test: check kvm
# Two hosts share a disk, and sanlock says which of them may write. Each "host" is a runtime directory with a sanlock
# daemon and a loop device of its own. Both devices have the same data, and a lock on one isn't seen on the other.
. tests/lib/machine.sh

if ! command -v sanlock >/dev/null; then
    skip_all "disks with leases of sanlock" "sanlock isn't installed"
fi
uuid=6f1c2a10-5d3e-4b6a-9c77-0123456789ab
now() { sed 's/ .*//; s/\.//; s/$/0000000/' /proc/uptime; }
# lease EPOCH MILLISECONDS [,FIELD...]: the option's value.
lease() { echo "uuid=$uuid,epoch=$1,deadline=$(($(now) + $2 * 1000000))$3"; }
pid() { ferry ps --format json | jq -r --arg name "$1" '.[] | select(.name == $name) | .pid'; }
reason() { ferry ps -a --format json | jq -r --arg name "$1" '.[] | select(.name == $name) | .reason'; }
stopped_as() { [ "$(reason "$1")" = "$2" ]; }

storage=$work/storage SANLOCK_PRIVILEGED=0
export SANLOCK_PRIVILEGED SANLOCK_RUN_DIR
host() { FERRY_RUNTIME_DIR=$work/host$1 SANLOCK_RUN_DIR=$work/sanlock$1 disk=$work/devices$1/disk; }
daemon() { # I: the process of host I's sanlock
    cat "$work/sanlock$1/sanlock.pid"
}
end_daemons() {
    for i in 1 2; do
        kill -KILL "$(daemon $i)" 2>/dev/null
    done
    for device in $devices; do
        losetup -d "$device"
    done
}
mkdir "$storage"
truncate -s 16M "$storage/lockspace" "$storage/epoch"
truncate -s 1M "$storage/data"
devices=$(losetup -f --show "$storage/data" 2>/dev/null && losetup -f --show "$storage/data") || {
    skip_all "disks with leases of sanlock" "no right to make loop devices"
}
at_exit end_daemons

for i in 1 2; do
    host $i
    mkdir "$SANLOCK_RUN_DIR" "${disk%/*}"
    ln -s "$(echo "$devices" | sed -n ${i}p)" "$disk"
    ln "$storage/epoch" "$disk.epoch"
    ln -s "$storage/lockspace" "${disk%/*}/ferry-lockspace"
    sanlock daemon -w 0 -h 0 -l 0 -U "$(id -un)" -G "$(id -gn)" -e "host$i"
    await sanlock client status
done
check "the lockspace is made" sanlock client init -s "pool:0:$storage/lockspace:0" -o 1
check "and the disk's lease" sanlock client init -r "pool:disk:$storage/epoch:$((8 << 20))"
host 1
says "a host that hasn't joined the lockspace can't write" 1 "*this host hasn't joined*" run early idle --disk "$disk" --lease "$(lease 4 60000 ,new-disks)"
for i in 1 2; do
    host $i
    check "host $i joins" sanlock client add_lockspace -s "pool:$i:$storage/lockspace:0" -o 1
done

host 1
check "a machine runs on host 1" run m "blk mode=loop" --disk "$disk" --lease "$(lease 5 600000 ,new-disks)"
check "with the lease" sh -c 'sanlock client status | grep -q "^r pool:disk:.*p [0-9]*"'
first=$(pid m)
host 2
check "its successor on host 2 waits" run m "blk mode=loop" --disk "$disk" --lease "$(lease 6 600000)"
check "for that lease" await sh -c 'ferry logs --vmm m | grep "lease in .* is held by another"'

# Host 1 is declared lost, while its machine is in the middle of a write.
kill -STOP "$first"
check "it still waits while the old machine is stopped" is_state m created
kill -CONT "$first"
host 1
ferry kill m >/dev/null
host 2
check "and runs when the old machine has ended" await is_state m running
host 1
run old idle --disk "$disk" --lease "$(lease 5 600000)" >/dev/null
check "the old epoch waits, too" is_state old created
host 2
ferry kill m >/dev/null
host 1
check "and is refused in the end" await stopped_as old failed
check "because a later one has written" sh -c 'ferry logs --vmm old | grep "newer instance of the machine (disk epoch 6"'

# The machine loses its own lease first, and gives the disk up by itself.
check "a machine past its deadline" run m idle --disk "$disk" --lease "$(lease 7 4000)"
check "gives its lease up" await is_state m lease-lost
host 2
check "so that host 2 has the disk at once" run m hello --disk "$disk" --lease "$(lease 8 600000)"
check "without waiting for the death of host 1" await stopped_as m power-off

# The host leaves the lockspace, as it does when it can no longer reach the storage. The machine's own lease is still
# valid, and it would keep writing.
host 1
ferry kill m >/dev/null
check "a machine on host 1" run m "blk mode=loop" --disk "$disk" --lease "$(lease 9 600000)"
first=$(pid m)
host 2
check "its successor" run m "blk mode=loop" --disk "$disk" --lease "$(lease 10 600000)"
host 1
check "host 1 loses its membership" sanlock client rem_lockspace -s "pool:1:$storage/lockspace:0"
check "so sanlock's daemon has ended its machine" await gone "$first"
host 2
check "and host 2 has the disk" await is_state m running
finish
