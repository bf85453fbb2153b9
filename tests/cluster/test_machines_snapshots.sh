#!/bin/sh
# test: check kvm namespaces
# Named snapshots of a cluster's machines. The guest writes to its disk all the time, and compares what it has written.
# So it fails if its memory and its disk aren't of the same moment.
security=
. tests/lib/hosts.sh

ferryd=${FERRYD:-$build/defects/ferryd}
mkdir "$work/pool" "$work/near1" "$work/near2"
ln -s pool "$work/mounted" # hosts can have a pool at different paths
facts 1 --host-pool "data=$work/pool" --host-pool "near=$work/near1,local"
facts 2 --host-pool "data=$work/mounted" --host-pool "near=$work/near2,local"
require "two hosts form a cluster" hosts_start 2 1

create() { # NAME DISK
    quiet on 1 vm create "$1" --wait --kernel "$guest" --append "test=blk mode=loop size=1M seconds=0" --memory 64M \
        --disk "$2" --host h2 && await works "$1" && quiet on 1 vm set "$1" --any-host
}
console() { echo "$work/run$(machine_field "$1" host | tr -d h)/$(machine_field "$1" uuid)/console.log"; }
has_more() { [ "$(grep -c 'blk loop requests=' "$1")" -gt "$2" ]; }
works() { # NAME
    log=$(console "$1")
    [ -f "$log" ] && await has_more "$log" "$(($(grep -c 'blk loop requests=' "$log") + 1))" && ! grep 'result=fail\|error' "$log"
}
# A guest that boots begins to count again.
requests_at_start() { sed -n 's/.*blk loop requests=\([0-9]*\).*/\1/p' "$(console "$1")" | head -n 1; }
lists() { [ "$(on 1 snapshot ls "$1" --format json | jq '[.[].name] | join(" ")')" = "\"$2\"" ]; }
disk() { echo "$work"/pool/web-????????; }
digest() { sha256sum <"$(disk)"; }

check "a machine runs on another host" create web data:2M
check "and has no snapshots" lists web ""
before=$(sed -n 's/.*blk loop requests=\([0-9]*\).*/\1/p' "$(console web)" | tail -n 1)
check "it gets one" quiet on 1 snapshot web first
check "and runs on" works web
check "a name is only given once" refuses "already has a snapshot.* 'first'" on 1 snapshot web first
check "the audit has it" sh -c "'$ferry' cluster audit --runtime-dir '$work/run1' | grep -q 'local user.*vm.snapshot.create.*web'"
check "an unknown one doesn't stop the machine" refuses "has no snapshot named 'none'" on 1 restore web none --yes
check "nor does a restore that isn't confirmed" refuses "Pass --yes" on 1 restore web first </dev/null
check "it still runs" machine_is web running
quiet on 1 vm set web --host h1
check "another host restores it" quiet on 2 restore web first --yes
check "the guest finds its disk as it was then" works web
check "and has continued from its memory" test "$(requests_at_start web)" -gt "$before"
quiet on 1 vm set web --any-host
quiet on 1 pause web
quiet on 1 snapshot web still
check "a snapshot's memory is dumped" on 2 vm dump web "$work/saved.core" --snapshot still
for host in 1 2; do
    check "host $host dumps the machine" on $host dump web "$work/$host.core"
    check "with the same result" cmp "$work/saved.core" "$work/$host.core"
done
check "the snapshot of a paused machine is restored" quiet on 1 vm restore web still --yes --wait
check "as it was" machine_is web paused
quiet on 1 snapshot rm web still

quiet on 1 vm kill web
at_rest=$(digest)
check "a stopped machine gets a snapshot of its disks" quiet on 2 vm snapshot web second
check "both are listed" lists web "first second"
check "the first one is removed" quiet on 1 vm snapshot rm web first
check "and the other one stays" lists web second
# The guest only reads from now on.
quiet on 1 cluster api vm.set name=web "revision=$(machine_field web revision)" 'next={"append": "test=idle"}'
head -c 2M /dev/urandom 1<>"$(disk)"
check "a snapshot without memory is restored" quiet on 1 restore web second --yes
check "with its disk" test "$(digest)" = "$at_rest"

check "a snapshot with memory" quiet on 1 snapshot web third
quiet on 1 vm set web --memory 96M
check "is restored also if the machine has grown since" quiet on 1 restore web third --yes
check "which keeps its new size" test "$(on 1 inspect web | jq .memory)" = $((96 << 20))

# A restore that comes late must not take away what the machine has written since.
quiet on 1 vm kill web
head -c 2M /dev/urandom 1<>"$(disk)"
later=$(digest)
restore_at() { # EPOCH
    jq -n --arg disk "$(disk)" --arg uuid "$(machine_field web uuid)" --arg restore "second@$1" --arg kernel "$guest" --arg run "$work/run1" \
        '{name: $uuid, uuid: $uuid, restore: $restore, runtime_dir: $run, kernel: $kernel, disks: [{path: $disk}]}' |
        LD_PRELOAD=$stand_in "$ferryd" __worker make
}
check "a request from before the last start" quiet restore_at 1
check "changes nothing" test "$(digest)" = "$later"
mv "$(disk).epoch" "$work/epoch"
check "nor does one that can't find out about the last start" refuses "determine when" restore_at 1000
mv "$work/epoch" "$(disk).epoch"
FERRY_FAILURE_POINT=restore-committed restore_at 1000 >/dev/null 2>&1
marker=$(echo "$(disk)".ferry-*/restoring)
jq '.epoch = 1' "$marker" >"$work/marker" && cp "$work/marker" "$marker"
check "the marker of a restore is older than the last start" quiet on 1 snapshot web fourth
check "so it changes nothing either" test "$(digest)" = "$later"
check "and is removed, with its copy" sh -c "[ ! -e '$marker' ] && ! ls '$work/pool' | grep restored"
mkfifo "$marker.new"
check "a request from after the last start" quiet restore_at 1000
check "replaces the disk, although a FIFO is in the way" test "$(digest)" = "$at_rest"
record=$(echo "$(disk)".ferry-*/snapshots/second/snapshot.json)
sed -i "s|\"[^\"]*/web-[0-9a-f]*\"|\"$work/victim\"|g" "$record"
check "a restore ignores the paths in a forged snapshot" quiet restore_at 1000
check "so no other file is made" test ! -e "$work/victim"
check "the machine is deleted" quiet on 1 vm delete web --wait
check "with its snapshots" await sh -c "[ -z \"\$(ls -A -I .ferry-storage '$work/pool')\" ]"

check "a machine has a disk that only its host has" create roams near:2M
check "and a snapshot there" quiet on 1 snapshot roams home
check "it migrates" quiet on 1 vm migrate roams --to h1 --wait
check "with the snapshot" lists roams home
check "which is restored there" quiet on 1 restore roams home --yes
check "with its memory and its disk" works roams
check "it gets another one" quiet on 1 snapshot roams away
check "and comes back without that" quiet on 1 vm migrate roams --to h2 --no-snapshots --wait
check "so it has only the first one" lists roams home
check "a drain takes it away" quiet on 1 cluster drain h2 --wait
check "to both snapshots" lists roams "home away"
quiet on 1 cluster undrain h2
quiet on 1 snapshot rm roams away
quiet on 1 kill roams
check "it comes back offline" quiet on 1 vm migrate roams --to h2 --offline --wait
check "where the snapshot is restored" quiet on 1 restore roams home --yes
check "with the right disk" works roams
quiet on 1 set roams --host h2
quiet on 1 cluster drain h2
check "a restore is refused on a drained host" refuses "its host is drained.*undrain h2" on 1 restore roams home --yes
check "and the machine runs on" machine_is roams running
quiet on 1 cluster undrain h2
quiet on 1 set roams --any-host

# Only h2 can look for the files of the machine.
add_next_disk roams 'path: "near:later.img", size: 1048576'
check "a disk that the next start creates doesn't prevent a restart" quiet on 1 restart roams
says "a missing disk is rejected" 1 "*typo.img': file not found on host 'h2'*" on 1 set roams --disk near:typo.img
truncate -s 1M "$work/near2/typo.img" && add_next_disk roams 'path: "near:typo.img"' && rm "$work/near2/typo.img"
check "a missing disk for the next start prevents a restart" refuses "cannot restart 'roams' on host 'h2': .*typo.img" on 1 restart roams
quiet on 1 set roams --remove disk2
mv "$work/near2/later.img" "$work/later.img"
check "so does a disk that was deleted" refuses "cannot restart .*later.img" on 2 restart roams
check "and the machine runs on" machine_is roams running
edit_next_disks roams 'del(.[1])'
quiet on 1 set roams --numa-node 63
check "so does a NUMA node that the host lacks" refuses "cannot restart .*node 63 doesn't exist" on 1 restart roams
quiet on 1 set roams --remove numa-node
check "without these, it restarts" quiet on 1 restart roams
rm -f "$work"/near2/later.img*
quiet on 1 vm create idle --wait --kernel "$guest" --append test=idle --memory 32M --host h2
quiet on 1 set idle --any-host
says "a missing kernel is rejected" 1 "*typo.img'*" on 1 set idle --kernel data:typo.img
quiet on 1 set idle --kernel "$guest"
head -c 1M /dev/zero >"$work/near1/there.img"
quiet on 1 set idle --host h1 && add_next_disk idle 'path: "near:there.img"'
check "a file needn't be on a host that the machine leaves" quiet on 1 restart idle
quiet on 1 vm delete idle --wait
rm -f "$work"/near1/there.img*

quiet on 1 cluster tenant set acme --cpus 2
quiet on 1 vm create over --tenant acme --wait --kernel "$guest" --append test=idle --memory 32M --cpus 2
quiet on 1 cluster tenant set acme --cpus 1
check "a restart must fit the tenant's limits" refuses "tenant 'acme' would exceed its vCPU quota" on 1 restart acme/over --timeout 1s
quiet on 1 vm delete acme/over --wait

# The disks have changed since the snapshot.
head -c 1M /dev/zero | tee "$work/pool/cd.iso" >"$work/pool/cd.copy"
quiet on 1 vm create varies --wait --kernel "$guest" --append test=idle --memory 32M --host h2 --disk data:1M --disk data:2M \
    --disk data:cd.iso,ro
quiet on 1 snapshot varies old --disks-only # with memory, pending changes would wait
epoch=$(machine_field varies epoch)
own=$(find "$work/pool" -maxdepth 1 -name "varies-????????" -size 1024k)
mv "$own" "$work/away" && cp "$work/away" "$own"
check "a restart doesn't drop a disk whose path another file has taken" refuses "moved.*while in use" on 1 restart varies --timeout 1s
check "nor does a restore overwrite that file" refuses "moved.*while in use" on 1 restore varies old --yes
quiet on 1 vm set varies --host h1
check "nor a restart on another host" refuses "moved.*while in use" on 1 restart varies --timeout 1s
quiet on 1 vm set varies --host h2
mv "$work/away" "$own"
truncate -s 1M "$work/pool/typo.img" && add_next_disk varies 'path: "data:typo.img"' && rm "$work/pool/typo.img"
check "a restore needs the disks of the next start" refuses "typo.img" on 1 restore varies old --yes
quiet on 1 set varies --remove disk3 --kernel data:cd.copy
check "and its kernel" refuses "unsupported format.*bzImage" on 1 restore varies old --yes
quiet on 1 set varies --kernel "$guest" && add_next_disk varies "path: \"$work/pool/nowhere/new.img\", size: 1048576"
check "a restart needs the directory of a new disk" refuses "nowhere/new.img" on 1 restart varies
edit_next_disks varies 'del(.[1, 3])'
check "a disk of the snapshot isn't left out silently" refuses "includes disk1, which is no longer.*--force" on 1 restore varies old --yes
check "no new disk gets the ID of one that is still plugged in" refuses "ID disk1 is still in use" on 1 set varies --disk data:3M
check "nothing of this has stopped the machine" test "$(machine_field varies state) $(machine_field varies epoch)" = "running $epoch"
check "the other disks can be restored" quiet on 1 restore varies old --yes --force
quiet on 1 start varies && quiet on 1 snapshot varies newer
quiet on 1 kill varies
head -c 2M /dev/urandom >"$work/pool/cd.iso"
says "a machine whose read-only disk has changed boots from the snapshot" 0 "*note: varies: the guest booted*" \
    on 1 restore varies newer --yes
quiet on 1 kill varies
quiet on 1 set varies --disk data:2M
check "a snapshot needs all disks" refuses "Start the machine first" on 1 snapshot varies early
quiet on 1 vm delete varies --wait --all-disks
rm -f "$work"/pool/cd.*

# A snapshot takes longer than a call waits: the process that makes it stops.
ferryd_kill 2
check "a restart fails while the host's ferryd is dead" refuses "'roams'" on 1 restart roams --timeout 1s
check "and leaves no request to stop" test "$(machine_field roams desired)" = running
FERRY_FAILURE_POINT=snapshot-unnamed:stop ferryd_start 2
await lists roams home 2>/dev/null
job() { on 1 cluster api vm.snapshot.list name=roams --format json | jq -r ".$1"; }
find_worker() {
    worker=$(ps -eo pid=,stat=,args= | awk '$2 ~ /^T/ && /__worker snapshots/ {print $1}' | while read -r pid; do
        [ "$(ip netns identify "$pid")" = "$net-2" ] && echo "$pid"
    done)
    [ -n "$worker" ]
}
check "a long snapshot goes on in the background" \
    test "$(on 1 cluster api vm.snapshot.create name=roams snapshot=slow --format json | jq .done)" = false
check "which the list says" test "$(job busy)" = "creating snapshot 'slow'"
check "no other one begins meanwhile" refuses "another snapshot operation" on 1 snapshot roams other
await find_worker && kill -KILL "$worker"
is_interrupted() { [ "$(job failure)" = "interrupted while creating snapshot 'slow'" ]; }
check "the list says if it was killed" await is_interrupted
check "and doesn't have it" lists roams home
ferryd_kill 2
ferryd_start 2
await lists roams home 2>/dev/null

quiet on 1 vm migrate roams --to h1 --wait
quiet on 1 vm delete roams --wait
check "its deletion also removes the snapshots on its earlier host" await sh -c "[ -z \"\$(find '$work/near1' '$work/near2' -mindepth 1 ! -name .ferry-storage)\" ]"
check "no machine has run twice" check_traces
finish
