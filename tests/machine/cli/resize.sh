#!/bin/sh
# test: quick kvm
# `ferry set --cpus` and `--memory` on running machines: what's reported, what's deferred, and the exit statuses.
. tests/lib/machine.sh
. tests/lib/guest_program.sh
info() { ferry info "$1" --format json | jq -e "$2"; }
saved() { jq -e "$2" "$FERRY_RUNTIME_DIR/.machines/$1/description.json"; }
has_printed() { ferry logs "$1" | grep -q "$2"; }

# ---- vCPUs ----
require "a machine has spare vCPUs" eval 'run web cpus --max-cpus 4 && await has_printed web online=1'
says "it grows, and without an agent the user gets a command" 0 "web: 3 CPUs: effective now?note: *in the guest: *cpu*/online" \
    ferry set web --cpus 3
check "the guest uses them" await has_printed web online=3
check "nothing is pending" info web '.cpus == 3 and .pending == []'
check "the size is saved, but not the boot size" saved web '.cpus == 3 and .boot_size == null'
says "it shrinks" 0 "web: 2 CPUs: effective now" ferry set web --cpus 2
check "before the command exits" info web '.cpus == 2'
says "exceeding the maximum is deferred" 0 "web: 5 CPUs: effective at the next start?note: *maximum of 4 CPUs*--max-cpus*" ferry set web --cpus 5
says "and shown as pending" 0 "*CPUs: *2*Maximum: *4 CPUs*change cpus: 5" ferry info web
says "a new maximum can't be below the size" 1 "*--max-cpus must be*" ferry set web --max-cpus 3
ferry pause web >/dev/null
says "resizing a paused machine is deferred" 0 "*next start*paused" ferry set web --cpus 1

# Runs a command while a snapshot of "web" waits for permission to pause it.
during_snapshot() {
    LD_PRELOAD='' python3 -S - "$FERRY_RUNTIME_DIR/web/control.sock" "$work/state" "$@" <<'END'
import json, socket, subprocess, sys
control, state, (gate, theirs) = socket.socket(socket.AF_UNIX), open(sys.argv[2], "w+b"), socket.socketpair()
control.connect(sys.argv[1])
request = {"id": 1, "method": "snapshot", "params": {"file": {"fd": 0}, "gate": {"fd": 1}}, "fds": 2}
socket.send_fds(control, [json.dumps(request).encode() + b"\n"], [state.fileno(), theirs.fileno()])
theirs.close()
assert gate.recv(1)
sys.exit(subprocess.call(sys.argv[3:]))
END
}
ferry resume web >/dev/null
says "or one whose snapshot outlasts the timeout" 0 "*next start*because a migration or snapshot is in progress*" \
    during_snapshot ferry set web --cpus 3 --timeout 10ms
says "after which it can be resized" 0 "*effective now*" ferry set web --cpus 3

require "a guest ignores requests" run deaf idle --cpus 2 --resizable --disk "$work/disk,size=1M"
says "falling short is an error that doesn't stop other changes" 1 "*1 CPU: saved, but still in progress*disk0 size 2 MiB*requested 1 CPU, but the guest has 2 CPUs*" \
    ferry set deaf --cpus 1 --disk-size 2M --timeout 10ms
check "the change is saved anyway" saved deaf '.cpus == 1'
says "ferry info shows both sizes" 0 "*Requested: 1 CPU,*Actual: *2 CPUs*" ferry info deaf
check "the request can be withdrawn" eval 'ferry set deaf --cpus 2 && info deaf ".size.cpus.requested == 2"'
withdraw_later() { await info deaf ".size.cpus.requested == 1" >/dev/null && ferry set deaf --cpus 2 >/dev/null; }
withdraw_later &
says "which ends another command's wait" 1 "*another request changed*" ferry set deaf --cpus 1 --timeout 60s
wait $!
ferry set deaf --cpus 1 --timeout 10ms >/dev/null 2>&1
check "even by growth that is deferred" eval 'ferry set deaf --cpus 40 | grep "next start" && info deaf ".size.cpus.requested == 2"'

used_tenths() { ferry stats "$1" | sed -n 's/^CPUs.* used \([0-9]*\)\.\([0-9]\) s.*/\1\2/p'; }
has_stats() { ferry stats "$1" --format json | jq -e "$2"; }
require "a second vCPU is busy" eval 'run worker "spin seconds=0" --cpus 2 --resizable && await has_stats worker ".vcpus[1].cpu_ns > 5e8"'
ferry set worker --cpus 1 --timeout 10ms >/dev/null 2>&1
ferry pause worker >/dev/null
used=$(used_tenths worker)
require "a reset removes it" eval 'ferry reset worker && await has_stats worker ".vcpus | length == 1"'
check "but not the CPU time that it used" test "$(used_tenths worker)" -ge "$used"
ferry kill worker >/dev/null

unnamed=$(ferry run -d --kernel "$GUEST" --append test=cpus --memory 32M --max-cpus 2 2>/dev/null)
says "an unnamed machine can't defer" 1 "*3 CPUs*requires a restart*maximum of 2 CPUs*" ferry set "$unnamed" --cpus 3
says "but it can grow" 0 "*2 CPUs: effective now (not saved)*" ferry set "$unnamed" --cpus 2

# ---- memory ----
says "memory needs a driver" 0 "deaf: memory 160 MiB: effective at the next start*virtio-mem driver*" ferry set deaf --memory 160M
require "a guest has one" eval 'run db memory --max-memory 2G && await info db .size.memory.driver'
says "it grows in whole blocks" 0 "db: memory 200 MiB: effective now?db: *rounded up to 288 MiB*" ferry set db --memory 200M
check "before the command exits" info db '.size.memory.actual == 288 * 1048576'
check "the rounded size is saved" info db '.pending == []'
says "a repeat still can't confirm that the memory is online" 0 "*effective now*in the guest: *memory*/online" ferry set db --memory 288M
says "exceeding the maximum, which was rounded up, is deferred" 0 "*next start*maximum of 2.0 GiB*" ferry set db --memory 3G
says "going below the boot size needs a balloon" 0 "*next start*reduced to 32 MiB*no balloon driver*32 MiB" ferry set db --memory 24M
check "but the added memory is unplugged" info db '.memory == 32 * 1048576'
require "a guest keeps its added memory" eval 'run greedy "memory keep=1" --max-memory 1G && await info greedy .size.memory.driver &&
    ferry set greedy --memory 160M && not ferry set greedy --memory 32M --timeout 10ms'
says "growth is deferred if the host is short of memory" 0 "*next start*safety margin*" \
    env FERRY_RAM_MARGIN=1024T ferry set greedy --memory 288M
check "but still withdraws the shrink" info greedy '.size.memory.requested == 160 * 1048576'
ferry kill greedy >/dev/null

require "a guest is slow to grow" eval 'run late "memory stall=1" --max-memory 1G && await info late .size.memory.driver &&
    not ferry set late --memory 416M --timeout 10ms'
FERRY_RAM_MARGIN=1024T ferry set late --memory 288M --timeout 10ms >/dev/null 2>&1
check "its request can be lowered while the host is short of memory" info late '.size.memory.requested == 288 * 1048576'
ferry kill late >/dev/null

require "a guest doesn't plug the memory that it's offered" eval 'run slow "memory stall=1 total=32M used=30M" --balloon --max-memory 1G &&
    await info slow .balloon.driver && not ferry set slow --memory 288M --timeout 10ms'
says "ferry info shows its actual size" 0 "*Memory: *32 MiB?Maximum:*Requested: 1 CPU, 288 MiB*" ferry info slow
check "in JSON, too" info slow '[.memory, .balloon.current_bytes] | all(. == 32 * 1048576)'
says "as does ferry ps" 0 33554432 eval 'ferry ps --format json | jq ".[] | select(.name == \"slow\") | .memory"'
says "and ferry stats" 0 "*memory *32 MiB, *32 MiB assigned*" ferry stats slow
says "a shrink is deferred" 0 "*next start*only has 2 MiB available*" ferry set slow --memory 20M
check "but withdraws the growth" info slow '.size.memory.requested == 32 * 1048576'
ferry set slow --memory 288M --timeout 10ms >/dev/null 2>&1
ferry pause slow >/dev/null
check "so does the previous size while the machine is paused" eval 'ferry set slow --memory 32M && info slow ".size.memory.requested == 32 * 1048576"'
ferry resume slow >/dev/null
ferry set slow --memory 416M --timeout 10ms >/dev/null 2>&1
ferry pause slow >/dev/null
says "a smaller size is deferred without waiting for the guest" 0 "*next start*paused" timeout 50 ferry set slow --memory 200M --timeout 10m
check "and only withdraws the growth beyond it" info slow '.size.memory.requested == 288 * 1048576'
ferry kill slow >/dev/null
require "a busy guest leaves added memory offline" eval 'run offline "memory offline=1 total=32M used=30M" --balloon --max-memory 1G &&
    await info offline .balloon.driver && ferry set offline --memory 288M'
says "so it can return that memory" 0 "*32 MiB: effective now" ferry set offline --memory 32M
ferry kill offline >/dev/null
require "a busy guest has reserved much of its boot memory" eval 'run reserved "memory total=64M used=150M" --balloon --memory 256M \
    --max-memory 1G && await info reserved .balloon.driver && ferry set reserved --memory 384M'
says "which isn't mistaken for offline memory" 0 "*next start*only has 42 MiB available*" ferry set reserved --memory 256M
ferry kill reserved >/dev/null

balloon_takes() { info "$1" ".balloon | .size_bytes - .target_bytes == $2 * 1048576"; }
require "a guest with a balloon keeps its added memory" eval 'run both "memory keep=1 total=32M" --balloon --max-memory 1G &&
    await info both .balloon.driver && ferry set both --memory 160M'
says "so a shrink below the boot size falls short" 1 "*requested 24 MiB, but the guest has 160 MiB*" \
    ferry set both --memory 24M --timeout 10ms
check "without inflating the balloon, which could pin that memory" balloon_takes both 0
says "ferry info shows the final size" 0 "*Requested: 1 CPU, 24 MiB*" ferry info both
says "ferry balloon can't take more memory meanwhile" 1 "*still unplugging memory*" ferry balloon both 100M
balloon_queues() { info "$1" ".balloon.queued_bytes == $2 * 1048576"; }
check "a new size cancels the inflation" eval 'ferry set both --memory 160M && balloon_queues both 0'
replace_queued() { await balloon_queues both 12 >/dev/null && ferry set both --memory 32M --timeout 10ms >/dev/null 2>&1; }
replace_queued &
says "so does the boot size, and the first command notices" 1 "*another request changed*" ferry set both --memory 20M --timeout 30s
wait $!
ferry set both --memory 24M --timeout 10ms >/dev/null 2>&1
ferry pause both >/dev/null
check "so does a larger size that's deferred" eval 'ferry set both --memory 28M --timeout 10ms; balloon_queues both 0'
ferry resume both >/dev/null
ferry set both --memory 24M --timeout 10ms >/dev/null 2>&1
check "a snapshot keeps the inflation waiting" eval 'ferry snapshot both waiting && ferry restore both waiting --yes && balloon_queues both 8'
require "a reset unplugs the memory" eval 'ferry reset both && await info both ".size.memory.actual == 32 * 1048576 and .balloon.driver"'
check "and the machine finishes the shrink without a command" await balloon_takes both 8
replace_later() { await balloon_takes both 12 >/dev/null && ferry set both --memory 32M >/dev/null; }
replace_later &
says "the boot size replaces an unfinished inflation" 1 "*another request changed*" ferry set both --memory 20M --timeout 30s
wait $!
check "and empties the balloon" balloon_takes both 0
{ await balloon_takes both 12 && ferry balloon both 32M; } >/dev/null &
says "ferry balloon doesn't mistake another target for its own" 1 "*timed out*" ferry balloon both 20M --wait 1s
wait $!
require "a machine has grown, and inflates its balloon" eval 'ferry set both --memory 160M && ferry balloon both 100M && balloon_takes both 60'
check "a reboot empties it, because the guest starts with less memory than that" eval 'ferry pause both && ferry reset both &&
    info both ".balloon.target_bytes == .balloon.size_bytes"'
ferry kill both >/dev/null
require "a guest hasn't loaded its balloon driver" run booting idle --balloon
says "so a shrink is deferred" 0 "*next start*no balloon driver*" ferry set booting --memory 24M
check "and leaves the balloon's target alone" balloon_takes booting 0
ferry kill booting >/dev/null

require "a guest has 16 MiB to spare" run busy "balloon size=16M available=1" --balloon --memory 64M
await info busy .balloon.statistics.available_bytes
says "so it isn't asked for more" 0 "*next start*only has 16 MiB available*" ferry set busy --memory 40M
check "not even in part" info busy '.balloon.target_bytes == 64 * 1048576'
says "it can give up less" 0 "*effective now" ferry set busy --memory 52M
says "a deferred change reports the ballooned size" 0 "52 null" \
    eval 'ferry set busy --memory 20M --format json 2>/dev/null | jq -r ".[0] | \"\(.actual / 1048576) \(.reduced_to)\""'
says "and then the rest" 0 "*effective now" ferry set busy --memory 48M
ferry balloon busy 32M >/dev/null
says "an excessive request can be relaxed" 1 "*40 MiB: saved, but still in progress*" ferry set busy --memory 40M --timeout 10ms
ferry pause busy >/dev/null
says "the boot size is deferred while the machine is paused" 0 "*next start*paused" ferry set busy --memory 64M
check "but stops the inflation" balloon_takes busy 16
require "a ballooned machine can grow" eval 'run soft "balloon size=16M keep=1" --balloon --memory 64M --resizable && ferry balloon soft 48M'
ask soft '{"id": 1, "method": "resize", "params": {"memory": 201326592}}' >/dev/null # as a cluster's agent does after a restore
check "which empties the balloon" info soft '.balloon.target_bytes == .balloon.size_bytes'
require "a guest never deflates its balloon" eval 'run stuck "balloon size=16M keep=1" --balloon --memory 64M &&
    await info stuck .balloon.driver && ferry set stuck --memory 56M'
says "so returning to the boot size falls short" 1 "*still in progress*requested 64 MiB, but the guest has 56 MiB*" \
    ferry set stuck --memory 64M --timeout 10ms
says "as ferry info shows" 0 "*Balloon: *guest has 56 MiB (target: 64 MiB)*" ferry info stuck
ferry set stuck --memory 56M >/dev/null
ferry pause stuck >/dev/null
says "or is deferred while the machine is paused" 0 "*next start*paused" ferry set stuck --memory 64M --timeout 10ms
check "so the balloon won't deflate when it resumes" info stuck '.balloon.target_bytes == 56 * 1048576'
ferry set stuck --memory 128M >/dev/null 2>&1
check "nor for growth that was deferred for another reason" info stuck '.balloon.target_bytes == 56 * 1048576'
require "a guest stops sending statistics" run mute "balloon size=16M available=1 mute=1" --balloon --memory 64M
await info mute .balloon.statistics.available_bytes
says "so a shrink is deferred" 0 "*next start*didn't report its available memory*" ferry set mute --memory 56M
require "a machine has preallocated memory" run pinned cpus --resizable --prealloc
says "only its vCPUs change" 0 "*160 MiB: effective at the next start*--prealloc*2 CPUs: effective now*" \
    ferry set pinned --cpus 2 --memory 160M

# ---- automatic restarts ----
recovers_from() { # SIZE EXPECTED-MIB
    local pid
    pid=$(ferry info crashing --format json | jq .pid)
    ferry set crashing --memory "$1" && kill -9 "$pid" &&
        await info crashing ".state == \"running\" and .pid != $pid and .memory == $2 * 1048576"
}
require "a machine has a restart policy" run crashing cpus --memory 32M --max-cpus 2 --restart always
await has_printed crashing online=1 && ferry set crashing --cpus 2 >/dev/null 2>&1
check "a pending size that can't start doesn't keep it down" recovers_from 2T 32
check "nor undo a live resize" info crashing '.cpus == 2'
check "and it remains pending" saved crashing '.memory == 2 * 1024 * 1024 * 1048576'
check "a size that can start is applied" recovers_from 48M 48

# ---- defaults ----
start_guest_programs
agent_relay=$!
check "image-based machines are resizable" eval 'ferry create $command_image --name image && saved image .resizable'
check "unless the user objects" eval 'ferry create $command_image --name fixed --fixed-size && saved fixed ".resizable == null"'
check "--fixed-size clears every maximum" eval 'ferry set image --max-cpus 2 --max-memory 1G && saved image ".max_cpus and .max_memory" &&
    ferry set image --fixed-size && saved image "[.resizable, .max_cpus, .max_memory] | any | not"'

# ---- the guest agent ----
require "a guest's agent responds" eval 'ferry run $command_image --name hung --detach --no-wait && await ferry exec hung -- true'
kill -STOP $agent_relay
says "once it hangs, the timeout still applies" 0 "*2 CPUs: effective now*agent isn't available*" timeout 9 ferry set hung --cpus 2 --timeout 100ms
kill -CONT $agent_relay
require "another guest's agent never responds" eval 'ferry run $command_image --append "test=program memory=1" \
    --name absent --detach --no-wait && await info absent .size.memory.driver'
says "waiting for it doesn't use up the guest's time" 0 "*160 MiB: effective now*" ferry set absent --memory 160M --timeout 900ms
ferry set absent --cpus 2 --memory 288M --timeout 6s >/dev/null 2>&1 &
earlier=$!
require "another command saves its size, and waits for that agent" await saved absent '.memory == 288 * 1048576'
check "a later command withdraws it" ferry set absent --memory 160M
wait $earlier
check "and the earlier one doesn't undo that" info absent '.size.memory.requested == 160 * 1048576'
check "but still adds its vCPU" info absent '.size.cpus.requested == 2'
finish
