#!/bin/sh
# Machines get new disks in the hosts' storage pools, and their deletion removes them: in a directory, and in a volume group
# of LVM that only one host has. The group is one of tests/cli/lvm_stand_in.sh.
# needs: kvm
. "$(dirname "$0")/lib.sh"
. "$(dirname "$0")/hosts.sh"

group=ferrytest$$ LVM_STAND_IN=$work/lvm
mkdir -p "$work/pool" "$work/bin" "$LVM_STAND_IN/$group"
for program in lvs vgs lvcreate lvextend lvremove lvchange; do
    ln -s "$root/tests/cli/lvm_stand_in.sh" "$work/bin/$program"
done
echo $((64 << 20)) >"$LVM_STAND_IN/$group/total"
PATH=$work/bin:$PATH
export PATH LVM_STAND_IN
pools_cleanup() {
    hosts_cleanup
    for volume in /dev/"$group"/*; do
        losetup -d "$(readlink "$volume")" 2>/dev/null
    done
    rm -rf "/dev/${group:?}"
}
trap pools_cleanup EXIT
mkdir "$work/near1" "$work/near2" # a directory that each host has for itself
facts 1 --host-pool "data=$work/pool" --host-pool "fast=lvm:$group,local" --host-pool "near=$work/near1,local"
facts 2 --host-pool "data=dir:$work/pool" --host-pool "near=$work/near2,local"
if ! hosts_start 2 1; then
    echo "not ok - two hosts form a cluster"
    show_logs
    exit 1
fi

create() { # NAME DISK [OPTION]...
    new_name=$1 new_disk=$2
    shift 2
    on 1 vm create "$new_name" --wait --kernel "$guest" --append "test=blk mode=loop size=1M seconds=0" --memory 64M \
        --disk "$new_disk" "$@" >"$work/output" 2>&1
}
shows_space() { on 1 cluster hosts --wide | grep -q '^h1 .*pools=data ([0-9.]* .iB free),fast ([0-9.]* .iB free)'; }
volumes() { find "$1" -name "$2-????????" | wc -l; }
has_volumes() { [ "$(volumes "$1" "$2")" = "$3" ]; }

check "the hosts say how much space their pools have" shows_space
report "a machine with a new disk in a directory" create web data:2M
report "the disk is there" has_volumes "$work/pool" web 1
report "it gets another one while it runs" on 1 vm device add web --disk data:1M
report "which is there, too" has_volumes "$work/pool" web 2
touch "$work/pool/ferry-lockspace" # so the pool has leases of sanlock
report "a disk with a lease waits for the next start" says "ferry vm set .*ferry vm restart" on 1 vm device add web --disk data:1M
report "so none is made now" has_volumes "$work/pool" web 2
rm "$work/pool/ferry-lockspace"
report "it is deleted" on 1 vm delete web --wait
check "and so are its disks" sh -c "[ -z \"\$(ls '$work/pool')\" ]"

# A machine takes its disks along, while it writes to them and compares all that it has written.
console() { echo "$work/run${1#h}/$(machine_field roams uuid)/console.log"; }
works_on() { # HOST
    requests=$(grep -c 'blk loop requests=' "$(console "$1")")
    [ "$(machine_field roams host)" = "$1" ] && wait_until more_requests "$1" && ! grep 'result=fail\|error' "$(console "$1")"
}
more_requests() { [ "$(grep -c 'blk loop requests=' "$(console "$1")")" -gt "$requests" ]; }
moves_to() { on 1 vm migrate roams --to "$1" --wait >"$work/output" 2>&1; }
copies() { (cd "$work" && echo near?/roams-????????); }
create roams near:16M --host h2
on 1 vm set roams --any-host
report "a machine with a disk that only its host has" works_on h2
report "migrates with the disk" moves_to h1
report "and finds all that it has written" works_on h1
report "drained, its host loses it" sh -c "'$ferry' cluster drain h1 --wait --runtime-dir '$work/run1' >'$work/output' 2>&1"
report "and says how much there is to copy" grep -q "disks along: up to 16 MiB" "$work/output"
on 1 cluster undrain h1
report "to one where an old copy was" works_on h2
report "and the other host still has one, too" test "$(copies | wc -w)" = 2
power_off 2
waits_for_disks() { on 1 vm ls | grep -q "^roams .*lost .*no host fits" && on 1 vm explain roams | grep -q "^h1 .*its disks are only on h2"; }
report "without its host, the machine waits for that, and doesn't use the old copy" wait_until waits_for_disks
on 1 vm stop roams --wait >"$work/output" 2>&1
report "nor is that host removed, although the machine is stopped" says "has the only disks of 'roams'" on 1 cluster remove h2
on 1 vm start roams >"$work/output" 2>&1
host_boot 2
report "it continues with its own disk" wait_until machine_is roams running
report "where it was" works_on h2
on 1 vm delete roams --wait >"$work/output" 2>&1
has_no_copies() { [ "$(copies)" = 'near?/roams-????????' ]; }
check "its deletion removes both copies" has_no_copies

if lvcreate --name probe --size 1048576b "$group" 2>/dev/null && lvremove "$group/probe"; then
    report "a machine with a volume of LVM" create db fast:8M
    report "runs on the host that has the group" test "$(machine_field db host)" = h1
    report "the volume is there" has_volumes "/dev/$group" db 1
    report "with its epoch on that host" test -s "$(ls "$work"/ferry1/epochs/dev."$group".db-*.epoch)"
    on 1 vm stop db
    check "it stops" machine_is db stopped
    on 1 vm start db
    check "and starts again" machine_is db running
    report "a second disk of the machine" on 1 vm device add db --disk fast:4M
    report "is a volume, too" has_volumes "/dev/$group" db 2
    report "it is deleted with its volumes" on 1 vm delete db --wait
    check "which frees their space" has_volumes "/dev/$group" db 0
fi

report "no machine ran twice" check_traces
[ "$failed" = 0 ] || { sed 's/^/# /' "$work/output" "$LVM_STAND_IN/log"; show_logs; }
exit 0
