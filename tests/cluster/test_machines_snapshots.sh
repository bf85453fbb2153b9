#!/bin/sh
# Named snapshots of a cluster's machines. The guest writes to its disk all the time, and compares what it has written.
# So it fails if its memory and its disk aren't of the same moment.
# needs: kvm
. "$(dirname "$0")/lib.sh"
security=
. "$(dirname "$0")/hosts.sh"

ferryd=${FERRYD:-$build/defects/ferryd}
mkdir "$work/pool" "$work/near1" "$work/near2"
ln -s pool "$work/mounted" # hosts can have a pool at different paths
facts 1 --host-pool "data=$work/pool" --host-pool "near=$work/near1,local"
facts 2 --host-pool "data=$work/mounted" --host-pool "near=$work/near2,local"
if ! hosts_start 2 1; then
    echo "not ok - two hosts form a cluster"
    show_logs
    exit 1
fi

create() { # NAME DISK
    quiet on 1 vm create "$1" --wait --kernel "$guest" --append "test=blk mode=loop size=1M seconds=0" --memory 64M \
        --disk "$2" --host h2 && wait_until works "$1" && quiet on 1 vm set "$1" --any-host
}
console() { echo "$work/run$(machine_field "$1" host | tr -d h)/$(machine_field "$1" uuid)/console.log"; }
has_more() { [ "$(grep -c 'blk loop requests=' "$1")" -gt "$2" ]; }
works() { # NAME
    log=$(console "$1")
    [ -f "$log" ] && wait_until has_more "$log" "$(($(grep -c 'blk loop requests=' "$log") + 1))" && ! grep 'result=fail\|error' "$log"
}
# A guest that boots begins to count again.
requests_at_start() { sed -n 's/.*blk loop requests=\([0-9]*\).*/\1/p' "$(console "$1")" | head -n 1; }
lists() { [ "$(on 1 snapshot ls "$1" --format json | jq '[.[].name] | join(" ")')" = "\"$2\"" ]; }
disk() { echo "$work"/pool/web-????????; }
digest() { sha256sum <"$(disk)"; }

report "a machine runs on another host" create web data:2M
report "and has no snapshots" lists web ""
before=$(sed -n 's/.*blk loop requests=\([0-9]*\).*/\1/p' "$(console web)" | tail -n 1)
report "it gets one" quiet on 1 snapshot web first
report "and runs on" works web
report "a name is only given once" says "has a snapshot 'first' already" on 1 snapshot web first
report "the audit has it" sh -c "'$ferry' cluster audit --runtime-dir '$work/run1' | grep -q 'local user.*vm.snapshot.create.*web'"
report "an unknown one doesn't stop the machine" says "has no snapshot 'none'" on 1 restore web none --yes
report "nor does a restore that isn't confirmed" says "say --yes" on 1 restore web first </dev/null
report "it still runs" machine_is web running
quiet on 1 vm set web --host h1
report "another host restores it" quiet on 2 restore web first --yes
report "the guest finds its disk as it was then" works web
report "and has continued from its memory" test "$(requests_at_start web)" -gt "$before"
quiet on 1 vm set web --any-host
quiet on 1 pause web
quiet on 1 snapshot web still
report "the snapshot of a paused machine is restored" quiet on 1 vm restore web still --yes --wait
report "as it was" machine_is web paused
quiet on 1 snapshot rm web still

quiet on 1 vm kill web
at_rest=$(digest)
report "a stopped machine gets a snapshot of its disks" quiet on 2 vm snapshot web second
report "both are listed" lists web "first second"
report "the first one is removed" quiet on 1 vm snapshot rm web first
report "and the other one stays" lists web second
# The guest only reads from now on.
quiet on 1 api vm.set name=web "revision=$(machine_field web revision)" 'next={"append": "test=idle"}'
head -c 2M /dev/urandom 1<>"$(disk)"
report "without memory, the machine boots" quiet on 1 restore web second --yes
report "from the disk of the snapshot" test "$(digest)" = "$at_rest"

report "a snapshot with memory" quiet on 1 snapshot web third
quiet on 1 vm set web --memory 96M
report "is restored also if the machine has grown since" quiet on 1 restore web third --yes
report "which keeps its new size" test "$(on 1 inspect web | jq .memory)" = $((96 << 20))

# A restore that comes late must not take away what the machine has written since.
quiet on 1 vm kill web
head -c 2M /dev/urandom 1<>"$(disk)"
later=$(digest)
restore_at() { # EPOCH
    jq -n --arg disk "$(disk)" --arg uuid "$(machine_field web uuid)" --arg restore "second@$1" \
        '{name: $uuid, uuid: $uuid, restore: $restore, disks: [{path: $disk}]}' | "$ferryd" __worker make
}
report "a request from before the last start" quiet restore_at 1
report "changes nothing" test "$(digest)" = "$later"
mv "$(disk).epoch" "$work/epoch"
report "nor does one that can't find out about the last start" says "can't be found out" restore_at 1000
mv "$work/epoch" "$(disk).epoch"
FERRY_FAILURE_POINT=restore-committed restore_at 1000 >/dev/null 2>&1
marker=$(echo "$(disk)".ferry-*/restoring)
jq '.epoch = 1' "$marker" >"$work/marker" && cp "$work/marker" "$marker"
report "the marker of a restore is older than the last start" quiet on 1 snapshot web fourth
report "so it changes nothing either" test "$(digest)" = "$later"
report "and is removed, with its copy" sh -c "[ ! -e '$marker' ] && ! ls '$work/pool' | grep restored"
mkfifo "$marker.new"
report "a request from after the last start" quiet restore_at 1000
report "replaces the disk, although a FIFO is in the way" test "$(digest)" = "$at_rest"
record=$(echo "$(disk)".ferry-*/snapshots/second/snapshot.json)
sed -i "s|\"[^\"]*/web-[0-9a-f]*\"|\"$work/victim\"|g" "$record"
report "a forged snapshot can't name other files" says "has none of the machine's disks" restore_at 1000
report "so none is made" test ! -e "$work/victim"
report "the machine is deleted" quiet on 1 vm delete web --wait
check "with its snapshots" sh -c "[ -z \"\$(ls -A '$work/pool')\" ]"

report "a machine has a disk that only its host has" create roams near:2M
report "and a snapshot there" quiet on 1 snapshot roams home
report "it migrates" quiet on 1 vm migrate roams --to h1 --wait
report "without the snapshot" lists roams ""
report "and comes back" quiet on 1 vm migrate roams --to h2 --wait
report "where the snapshot is restored" quiet on 1 restore roams home --yes
report "with the right disk" works roams

# A snapshot takes longer than a call waits: the process that makes it stops.
ferryd_kill 2
FERRY_FAILURE_POINT=snapshot-unnamed:stop ferryd_start 2
wait_until lists roams home 2>/dev/null
job() { on 1 api vm.snapshot.list name=roams --format json | jq -r ".$1"; }
find_worker() {
    worker=$(ps -eo pid=,stat=,args= | awk '$2 ~ /^T/ && /__worker snapshots/ {print $1}' | while read -r pid; do
        [ "$(ip netns identify "$pid")" = "$net-2" ] && echo "$pid"
    done)
    [ -n "$worker" ]
}
report "a long snapshot goes on in the background" \
    test "$(on 1 api vm.snapshot.create name=roams snapshot=slow --format json | jq .done)" = false
report "which the list says" test "$(job busy)" = "making the snapshot 'slow'"
report "no other one begins meanwhile" says "another command is working" on 1 snapshot roams other
wait_until find_worker && kill -KILL "$worker"
is_interrupted() { [ "$(job failure)" = "making the snapshot 'slow' was interrupted" ]; }
check "the list says if it was killed" is_interrupted
report "and doesn't have it" lists roams home
ferryd_kill 2
ferryd_start 2
wait_until lists roams home 2>/dev/null

quiet on 1 vm migrate roams --to h1 --wait
quiet on 1 vm delete roams --wait
check "its deletion also removes the snapshots on its earlier host" sh -c "[ -z \"\$(find '$work/near1' '$work/near2' -mindepth 1)\" ]"
report "no machine has run twice" check_traces
[ "$failed" = 0 ] || show_logs
exit 0
