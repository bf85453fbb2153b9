#!/bin/sh
# test: check kvm namespaces leases
# Machines get new disks in the hosts' storage pools, and their deletion removes them: in a directory, and in a volume group
# of LVM that only one host has. The group is one of tests/machine/cli/lvm_stand_in.sh.
. tests/lib/hosts.sh
. tests/lib/lvm.sh

mkdir "$work/pool"
mkdir "$work/near1" "$work/near2" # a directory that each host has for itself
facts 1 --host-pool "data=$work/pool" --host-pool "fast=lvm:$group,local" --host-pool "near=$work/near1,local"
facts 2 --host-pool "data=dir:$work/pool" --host-pool "near=$work/near2,local"
require "two hosts form a cluster" hosts_start 2 1

create() { # NAME DISK [OPTION]...
    new_name=$1 new_disk=$2
    shift 2
    on 1 vm create "$new_name" --wait --kernel "$guest" --append "test=blk mode=loop size=1M seconds=0" --memory 64M \
        --disk "$new_disk" "$@" >"$work/output" 2>&1
}
shows_space() { on 1 cluster hosts --wide | grep -q '^h1 .*pools=.*data ([0-9.]* .iB free),fast ([0-9.]* .iB free)'; }
volumes() { find "$1" -name "$2-????????" | wc -l; }
has_volumes() { [ "$(volumes "$1" "$2")" = "$3" ]; }

check "the hosts say how much space their pools have" await shows_space
require "a stopped machine has a local disk" eval 'create afar near:1M --host h1 && on 1 kill afar'
removes_from_afar() { echo "$1" | script -qec "'$ferry' rm afar --runtime-dir '$work/run2'" /dev/null; }
says "another host asks before deleting it" 1 "*the machine itself from host 'h1'*" removes_from_afar n
check "and does so when told to" removes_from_afar y
check "a machine with a new disk in a directory" create web data:2M
check "the disk is there" has_volumes "$work/pool" web 1
check "it gets another one while it runs" on 1 vm set web --disk data:1M
check "which is there, too" has_volumes "$work/pool" web 2
touch "$work/pool/ferry-lockspace" # so the pool has leases of sanlock
says "a disk with a lease waits for the next start" 0 "*disk2 added: effective at the next start*" on 1 vm set web --disk data:1M
check "so none is made now" has_volumes "$work/pool" web 2
rm "$work/pool/ferry-lockspace"
check "it is deleted" on 1 vm delete web --wait
check "and so are its disks" await sh -c "[ -z \"\$(ls '$work/pool')\" ]"

on 1 vm create grows --wait --kernel "$guest" --append test=idle --memory 32M --disk data:1M --host h1 >"$work/output" 2>&1
truncate -s 1M "$work/pool/origin"
add_next_disk grows 'path: "data:added", base: "data:origin"'
rm "$work/pool/origin"
check "a restart needs the base of a new disk" refuses "cannot restart.*origin" on 1 restart grows
truncate -s 1M "$work/pool/origin"
add_next_disk grows 'path: "data:nowhere/added", base: "data:origin"'
check "and its directory" refuses "cannot restart.*nowhere" on 1 restart grows
quiet on 1 vm delete grows --wait

# A machine takes its disks along, while it writes to them and compares all that it has written.
console() { echo "$work/run${1#h}/$(machine_field roams uuid)/console.log"; }
works_on() { # HOST
    requests=$(grep -c 'blk loop requests=' "$(console "$1")")
    [ "$(machine_field roams host)" = "$1" ] && await more_requests "$1" && ! grep 'result=fail\|error' "$(console "$1")"
}
more_requests() { [ "$(grep -c 'blk loop requests=' "$(console "$1")")" -gt "$requests" ]; }
moves_to() { on 1 vm migrate roams --to "$1" --wait >"$work/output" 2>&1; }
copies() { (cd "$work" && echo near?/roams-????????); }
create roams near:16M --host h2
on 1 vm set roams --any-host
invariant "a machine with a disk that only its host has" works_on h2
check "migrates with the disk" moves_to h1
invariant "and finds all that it has written" works_on h1
on 1 vm set roams --host h1 >"$work/output" 2>&1
on 1 cluster drain h1 >"$work/output" 2>&1
check "a restart is refused on a drained host" refuses "its host is drained.*undrain h1" on 1 restart roams
invariant "and the machine runs on" works_on h1
on 1 cluster undrain h1
on 1 vm set roams --any-host >"$work/output" 2>&1
check "drained, its host loses it" sh -c "'$ferry' cluster drain h1 --wait --runtime-dir '$work/run1' >'$work/output' 2>&1"
check "and says how much there is to copy" grep -q "disks .* up to 16 MiB (1 minute" "$work/output"
on 1 cluster undrain h1
invariant "to one where an old copy was" works_on h2
check "and the other host still has one, too" test "$(copies | wc -w)" = 2
await machine_runs_with roams ".deadline == false"
await eval '[ "$(leading_host 1)" = 1 ]' # the vote is back after the drain
power_off 2
await on 1 vm declare-dead roams --yes
waits_for_disks() { on 1 vm ls | grep -q "^roams .*pending .*stuck: its disks are only on host 'h2'" && on 1 vm explain roams | grep -q "^h1 .*its disks are only on h2"; }
check "without its host, the machine waits for that, and doesn't use the old copy" await waits_for_disks
on 1 vm stop roams --wait >"$work/output" 2>&1
check "nor is that host removed, although the machine is stopped" refuses "host 'h2'.*'roams'.*local disks" on 1 cluster remove h2
check "nor does its drain succeed" refuses "roams: its files can't be moved off 'h2'" on 1 cluster drain h2 --wait
on 1 cluster undrain h2 >/dev/null
on 1 vm start --no-wait roams >"$work/output" 2>&1
host_boot 2
check "it continues with its own disk" await machine_is roams running
invariant "where it was" works_on h2
check "it doesn't migrate offline while it runs" refuses "requires machine 'roams' to be stopped" on 1 vm migrate roams --offline
on 1 vm delete roams --wait >"$work/output" 2>&1
has_no_copies() { [ "$(copies)" = 'near?/roams-????????' ]; }
check "its deletion removes both copies" await has_no_copies

# Machines that are stopped, and disks with a base. The guest writes the first MiB of the disk, and the base has the rest.
head -c 4M /dev/urandom >"$work/near2/base"
truncate -s 4M "$work/raw"
LD_PRELOAD=$stand_in "$ferry" run "$guest" --memory 64M --disk "$work/raw" --append "test=blk mode=write size=1M" \
    --runtime-dir "$work/run" >"$work/output" 2>&1
ends() { machine_is "$1" stopped && [ "$(machine_field "$1" last_host)" = "$2" ]; }
disk_of() { echo "$work/near${1#h}/still.img"; }
has_contents() { cmp -n 1M "$work/raw" "$(disk_of "$1")" && cmp -i 1M "$work/near2/base" "$(disk_of "$1")"; }
finds_data_on() { # HOST
    on 1 vm start --no-wait still >"$work/output" 2>&1 && await ends still "$1" &&
        grep -q "result=pass" "$work/run${1#h}/$(machine_field still uuid)/console.log"
}
# The process of the last migration ends a moment after its outcome is known.
is_at_rest() { [ -z "$(machine_field still leaves)" ]; }
offline_to() { await is_at_rest && on 1 vm migrate still --offline --to "$1" --wait >"$work/output" 2>&1; }
on 1 vm create still --kernel "$guest" --append "test=blk mode=write size=1M" --memory 64M --restart never --host h2 \
    --disk near:still.img,base=near:base >"$work/output" 2>&1
check "a machine has written to a disk with a base, and has ended" await ends still h2
on 1 vm set still --any-host >"$work/output" 2>&1
on 1 cluster api vm.set name=still "revision=$(machine_field still revision)" 'next={"append": "test=blk mode=check size=1M"}' >"$work/output" 2>&1
check "it needs --offline to migrate" refuses "isn't running.*--offline" on 1 vm migrate still --to h1
touch "$(disk_of h1)"
says "which fails if a file is in the way" 1 "*'still' is still * on 'h2'*'still.img' *exists*Rename*" \
    on 1 vm migrate still --offline --to h1 --wait
rm "$(disk_of h1)"
cp "$work/near2/base" "$work/near1/base"
check "and succeeds otherwise" offline_to h1
check "the command says where the machine went" grep "still migrated to h1" "$work/output"
says "and so does the list" 0 "*still *stopped *stopped *(h1) *" on 1 vm ls
says "and info" 0 "*Disks on: *h1*" on 2 info still
says "its previous host doesn't list it as an old copy" 0 "" eval 'on 2 ps --all | sed -n "/^still /p"'
check "the machine is stopped there" ends still h1
check "its guest hasn't run" test ! -s "$work/run1/$(machine_field still uuid)/console.log"
cp --reflink=always "$work/raw" "$work/clone" 2>/dev/null || # there the disk shares the blocks of its base
    check "what the base has wasn't copied" test "$(du -k "$(disk_of h1)" | awk '{print $1}')" -lt 3072
check "it starts with its data" finds_data_on h1
check "a drain takes the disks of a stopped machine along" \
    sh -c "'$ferry' cluster drain h1 --wait --runtime-dir '$work/run1' >'$work/output' 2>&1"
check "before it ends" ends still h2
on 1 cluster undrain h1
rm "$work/near1/base"
check "it also migrates to a host without the base" offline_to h1
invariant "where the disk has all its contents" has_contents h1
check "and needs no base" finds_data_on h1
restart_h1() { # OPTION...
    ferryd_kill 1
    facts 1 --host-pool "data=$work/pool" --host-pool "fast=lvm:$group,local" "$@"
    ferryd_start 1
}
has_near() { [ "$(on 1 cluster hosts --wide 2>/dev/null | awk '$1 == "h1" && $2 == "alive" {print ($0 ~ /near/)}')" = "$1" ]; }
restart_h1
require "its host starts without the pool" await has_near 0
check "a drain doesn't overlook the disk then" refuses "still: .*their pool is missing" on 1 cluster drain h1 --wait
on 1 cluster undrain h1
restart_h1 --host-pool "near=$work/near1,local"
require "the pool is back" await has_near 1
on 1 vm set still --host h1 >"$work/output" 2>&1
check "a drain says if such a machine can't leave" refuses "still: it can't leave 'h1'" on 1 cluster drain h1 --wait
on 1 cluster undrain h1
on 1 vm delete still --wait >"$work/output" 2>&1

if lvm_works; then
    check "a machine with a volume of LVM" create db fast:8M
    check "runs on the host that has the group" test "$(machine_field db host)" = h1
    check "the volume is there" has_volumes "/dev/$group" db 1
    check "with its epoch on that host" test -s "$(ls "$work"/ferry1/epochs/dev."$group".db-*.epoch)"
    on 1 vm stop --no-wait db
    check "it stops" await machine_is db stopped
    on 1 vm start --no-wait db
    check "and starts again" await machine_is db running
    check "a second disk of the machine" on 1 vm set db --disk fast:4M
    check "is a volume, too" has_volumes "/dev/$group" db 2
    add_next_disk db 'path: "fast:db-0123abcd", size: 1073741824'
    check "a restart needs space for a new volume" refuses "cannot restart.*insufficient free space" on 1 restart db
    check "it is deleted with its volumes" on 1 vm delete db --wait
    check "which frees their space" await has_volumes "/dev/$group" db 0
fi

# Host 2 gets an fstab of its own, in its mount namespace.
echo "nas:/vm $work/near2 nfs defaults 0 0" >"$work/fstab"
if nsenter --target "$(cat "$work/init2")" --mount mount --bind "$work/fstab" /etc/fstab; then
    quiet on 1 vm create astray --kernel "$guest" --append test=idle --memory 32M --disk near:1M --host h2
    misses_the_mount() { machine_field astray reason | grep -q "isn't mounted"; }
    check "a pool whose storage isn't mounted says so" await misses_the_mount
    check "and gets no disk" has_volumes "$work/near2" astray 0
fi

# ---- another host can make links in a shared pool ----
truncate -s 1M "$work/private.img"
ln -s "$work/private.img" "$work/pool/linked.img"
check "not even root's machine gets a file through one" not create linked data:linked.img
check "which the error says" grep -q "symbolic link" "$work/output"
quiet on 1 vm delete linked --wait

# ---- without TLS, hosts can't ask each other for a trial start ----
require "a machine is bound to a host" create untried data:1M --host h1
says "a restart from another host says so" 0 "*note: * trial start*host 'h1' is unavailable*" on 2 restart untried --no-trial

check "no machine ran twice" check_traces
passing || sed 's/^/# /' "$work/output" "$LVM_STAND_IN/log"
finish
