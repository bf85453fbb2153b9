#!/bin/sh
# test: check kvm namespaces leases
# `ferry vm stats`, pause, snapshot, cpu and similar commands: from any host and from a client, while machines migrate and
# hosts are lost.
security=
. tests/lib/hosts.sh

require "three hosts form a cluster" hosts_start 3
on 1 cluster client-certificate alice --out "$work/alice" >/dev/null
on 1 cluster client-certificate bob --out "$work/bob" --read-only >/dev/null
far() { # CLIENT COMMAND...
    client=$1
    shift
    FERRY_CLUSTER=$work/$client hub "$ferry" "$@"
}

on 1 vm create web --kernel "$guest" --append "test=idle" --memory 64M --wait >/dev/null
home=$(machine_field web host)
here=${home#h}
there=$((here % 3 + 1))
uuid=$(machine_field web uuid)

answers() { # WORDS COMMAND...
    words=$1
    shift
    "$@" >"$work/output" 2>&1 && grep -q "$words" "$work/output" || { sed 's/^/# /' "$work/output" && return 1; }
}
check "a machine's counters are read on its host" answers " exits$" on "$here" vm stats web
check "on another one" answers " exits$" on "$there" vm stats web
check "by a client" answers " exits$" far alice vm stats web
check "and by one that may only read" answers " exits$" far bob vm stats web

check "without \`vm\` it is the same command" answers " exits$" on "$there" stats web
check "also for a client" answers " exits$" far alice stats web

check "a machine is paused from another host" answers "^web: paused" on "$there" pause web
check "as all hosts see" await machine_is web paused "$there"
check "a client that may only read can't resume it" refuses "read-only certificate" far bob vm resume web
check "nor force a machine to run" refuses "the cluster decides" on "$there" vm resume web --force
outlives_lease() {
    sleep "$((2 * lease_seconds))" && machine_is web paused
}
check "a paused machine keeps its lease" outlives_lease
check "a client resumes it" answers "^web: running" far alice vm resume web
check "and it runs" await machine_is web running

# ---- CPU time, sizes, devices ----
weight() { # of the running process
    on "$1" vm stats web --format json | jq -r '.vcpus[0].weight'
}
check "the CPU weight changes while it runs" answers "^web: CPU settings changed: effective now" on "$there" vm set web --cpu-weight 300
check "in its process" test "$(weight "$there")" = 300
check "and another setting doesn't reset it" eval 'on "$there" vm set web --cpu-cap 150% && test "$(weight "$there")" = 300'
check "a setting that the running machine refuses is an error" refuses "pinned to host CPU 200" \
    on "$there" vm set web --cpu-affinity 200
check "and isn't stored" test "$(on 1 vm show web --format json | jq -r '.description.cpu_time.affinity')" = null
check "memory changes with the next start" answers "^web: memory 96 MiB: effective at the next start" \
    on "$there" vm set web --memory 96M
sizes() {
    on "$1" vm show web --format json | jq -r '"\(.memory / 1048576) \((.next.memory // 0) / 1048576)"'
}
check "and not before" test "$(sizes "$there")" = "64 96"
check "a client that may only read changes nothing" refuses "not allowed to call" far bob vm set web --memory 32M
check "impossible sizes are refused" refuses "16 MiB" on "$there" vm set web --memory 1M
check "its devices are listed" answers "virtio" on "$there" info web

check "the API can add a disk for the next start" add_next_disk web "path: \"$shared/extra.img\", size: 16777216"
check "a path of this host alone is refused" refuses "absolute path" on "$there" vm set web --disk extra.img

# ---- devices while it runs ----
disk=$shared/hot.img
check "a disk is added at once" answers "^web: disk1 added: effective now" on "$there" set web --disk "$disk,size=16M"
check "and the running machine has it" answers "^disk1 .*hot.img" on "$there" info web
check "for its epoch" test -s "$disk.epoch"
check "it is limited" answers "^web: disk1 I/O limits: effective now" on "$there" set web --disk disk1,iops=5000
check "also after a migration or a new start" test "$(on 1 vm show web --format json |
    jq -c '[.description, .next | .disks[] | select(.id == "disk1").limits.operations_per_second]')" = "[5000,5000]"
# On its host the machine's UUID leads to its process, which now has a limit that the record hasn't.
on "$here" set "$(machine_field web uuid)" --disk disk1,bps=1G >/dev/null
check "the machine answers with all its limits" answers 1073741824 \
    on "$there" cluster api vm.device.set name=web id=disk1 'limits={"burst_ns": 1000000000}'
check "but the record gets only those that were requested" test "$(on 1 vm show web --format json |
    jq -c '.description.disks[] | select(.id == "disk1").limits | [.bytes_per_second, .operations_per_second, .burst_ns]')" = "[0,5000,1000000000]"
echo "{\"kernel\": \"$guest\", \"append\": \"test=idle\", \"memory\": \"64M\", \"balloon\": true}" >"$work/other.json"
other=$(on 1 vm create other --file "$work/other.json" --host "h$there" --wait)
check "another machine doesn't get it" refuses "hot.img" on "$there" vm set other --disk "$disk"
check "nor in its record" test "$(machine_field other next)" = null
check "nor does a program of that host" refuses "managed by a cluster" \
    on "$there" set "$other" --disk "$shared/third.img,size=1M"
check "a client that may only read adds nothing" refuses "not allowed to call" far bob vm set web --disk "$shared/third.img,size=1M"
check "a method of the API is called by its name" answers "^target_bytes *33554432" on "$here" cluster api vm.balloon name=other size=33554432
check "with the rights of the caller" refuses "not allowed to call" far bob cluster api vm.balloon name=other size=1
check "who may see the size all the same" answers "^other: .*target: 32 MiB" far bob balloon other
check "but not change it" refuses "read-only certificate" far bob balloon other 64M
says "not even with another parameter" 0 "*read-only certificate*" \
    call_control_proxy "$there" "$work/bob/cert.pem" "$work/bob/key.pem" "$other" balloon '{"reclaim": 4096}'
on 1 vm delete --no-wait other >/dev/null

target=$((there % 3 + 1))
check "it still migrates" quiet on 1 vm migrate web --to "h$target" --wait
check "with its weight" test "$(weight "$here")" = 300
check "and with its old size" test "$(sizes "$there")" = "64 96"
check "and with its new disk" answers "^disk1 .*hot.img" on "$there" info web
check "which info does not list as pending" eval 'on "$there" info web --format json | jq -e "all(.pending[]; .what + .value | test(\"^disk1|hot.img\") | not)"'
check "which is removed at once" answers "^web: disk1 removed: effective now" on "$there" vm set web --remove disk1 --force
without_disk() { # FILE
    on "$there" info web >"$work/output" && ! grep -q "$1" "$work/output"
}
check "and gone" without_disk hot.img
check "also from its record" test "$(on 1 vm show web --format json | grep -c hot.img)" = 0

# ---- a paused machine migrates ----
quiet on "$there" vm pause web
check "a paused machine migrates, too" quiet on 1 vm migrate web --to "h$here" --wait
check "and stays paused" test "$(machine_field web state) $(machine_field web host)" = "paused h$here"
quiet on "$there" vm resume web

# ---- snapshots ----
check "a snapshot comes from another host" answers "written" on "$there" vm snapshot web "$work/web.snap"
check "which doesn't start a second copy" refuses "may still be running" \
    "$ferry" restore "$work/web.snap" copy --runtime-dir "$work/run$there"
check "a client that may only read gets none" refuses "read-only certificate" far bob vm snapshot web "$work/none"
check "and nothing is left of it" test ! -e "$work/none" -a ! -e "$work/none.partial"
check "the machine runs on" await machine_is web running

on 1 vm create memory --kernel "$guest" --append "test=idle" --memory 64M --wait >/dev/null
has_beats() { [ "$(on 1 vm logs memory | grep -c "beat=")" -gt 2 ]; }
check "a machine has done something" await has_beats
quiet on 1 vm snapshot memory "$work/memory.snap"
check "a running machine can't be restored" refuses "must be stopped" on 1 vm restore memory "$work/memory.snap"
quiet on 1 vm stop memory --wait
check "a stopped one continues from its snapshot" quiet on "$there" vm restore memory "$work/memory.snap" --wait
first_beat() { # since the restore; `vm logs` also has what came before
    restored=$(machine_field memory host)
    sed -n 's/.*beat=\([0-9]*\).*/\1/p' "$work/run${restored#h}/$(machine_field memory uuid)/console.log" | head -n 1
}
continues() { [ "$(first_beat)" -gt 2 ]; }
check "where it was" await continues
quiet on 1 vm stop memory --wait
quiet on 1 vm restore --no-wait memory "$guest"
failed_to() { machine_is memory failed && on 1 vm show memory | grep -q "snapshot"; }
check "what is no snapshot is reported" await failed_to
check "and the machine isn't started without it" test "$(machine_field memory desired)" = stopped
check "until a user starts it without one" quiet on 1 vm start memory --wait
on 1 vm delete --no-wait memory >/dev/null

# ---- the audit ----
audited() { # WHO METHOD: whether the last entry of this method names them
    on 1 cluster audit --format json |
        jq -e "[.[] | select(.method == \"$2\" and .target == \"web\")] | last | (.who == \"$1\" and .result == \"done\")" >/dev/null
}
check "the audit names who has paused it" audited "host 'h$there'" vm.pause
check "and resumed it" audited "host 'h$there'" vm.resume
quiet on "$here" vm reset web
check "also on its own host" audited "local user" vm.reset
quiet far alice vm snapshot web "$work/far.snap"
check "and which client has a copy of its memory" await audited "client 'alice'" vm.snapshot

# ---- the next start ----
check "it stops and starts by one command" answers "^web$" on 1 vm restart web --wait
check "with its next start it has its new size" test "$(sizes "$there")" = "96 0"
check "and still its weight" test "$(weight "$there")" = 300
check "and its disk" answers "^disk0 .*extra.img" on "$there" info web
check "which a machine of the cluster has now" test -s "$shared/extra.img.epoch"
on "$there" vm stop web --wait >/dev/null
rm "$shared/extra.img.epoch"
on "$there" vm start --no-wait web >/dev/null
refuses_disk() {
    on "$there" vm explain web | grep -q "epoch"
}
check "only its first start makes what belongs to a disk" await refuses_disk
on "$there" vm stop --no-wait web >/dev/null
is_nowhere() {
    [ -z "$(machine_field web host)" ]
}
check "the machine stops trying" await is_nowhere
check "the wrong one isn't, and the others are named" refuses "'disk5' not found.*disk0" on "$there" vm set web --remove disk5
check "a disk is removed" answers "^web: disk0 removed: effective at the next start" on "$there" vm set web --remove disk0
on "$there" vm start web --wait >/dev/null
check "then the machine starts without it" without_disk extra.img

# ---- the guest agent ----
home=$(machine_field web host)
here=${home#h}
there=$((here % 3 + 1))
target=$((there % 3 + 1))
# The test guest passes on what comes through the agent's port, and a program here is the agent.
echo "{\"kernel\": \"$guest\", \"append\": \"test=agent\", \"memory\": \"64M\", \"guest_agent\": true}" >"$work/agent.json"
on 1 vm create agent --file "$work/agent.json" --host "h$target" --wait >/dev/null
check "a guest waits for its agent" await sh -c "'$ferry' vm logs agent --runtime-dir '$work/run1' | grep -q 'agent ready'"
python3 "$root/tests/machine/cli/fake_agent.py" "$work/run$target/$(machine_field agent uuid)/console.sock" "$work/agent.log" \
    >/dev/null 2>&1 &
guest_exec() { # HOST COMMAND...
    one=$1
    shift
    FERRY_RUNTIME_DIR=$work/run$one "$ferry" vm exec agent -- "$@"
}
check "a command runs in a guest on another host" await answers "^one two" guest_exec "$here" echo one two
check "and by a client" answers "^three" far alice vm exec agent echo three
check "with its exit status" test "$(guest_exec "$here" sh -c 'exit 7'; echo $?)" = 7
check "but not by one that may only read" refuses "read-only certificate" far bob vm exec agent true
check "who may only read sees its addresses, and nothing else that the guest calls so" \
    test "$(far bob cluster api vm.addresses name=agent --format json | jq -c .addresses)" = '["10.9.8.7","2001:db8::7"]'
check "a snapshot freezes its file systems" quiet on "$here" vm snapshot agent "$work/agent.snap" --freeze on
check "and thaws them" grep -q '^guest-fsfreeze-thaw' "$work/agent.log"

# ---- during an operation the machine migrates, or its host is lost ----
on "$there" vm stats web --watch --format json >"$work/watched" 2>&1 &
watcher=$!
samples() {
    grep -c '"state"' "$work/watched"
}
more_than() {
    [ "$(samples)" -gt "$1" ]
}
check "counters are watched" await more_than 1
quiet on "$there" vm migrate web --to "h$target" --wait
before=$(samples)
check "also after the machine has migrated" await more_than "$((before + 1))"

here=$target
there=$((here % 3 + 1))
guest_exec "$there" sh -c "echo \$\$ >'$work/command'; exec sleep 1000" >"$work/lost" 2>&1 &
caller=$!
check "a command has begun" await test -s "$work/command"
power_off "$here"
wait "$caller"
check "its caller gets an error when the host is lost" test "$?" = 125
kill "$(cat "$work/command")"
check "the machine starts on another host" await machine_runs_off web "h$here" "$there"
check "where it can be paused" answers "^web: paused" on "$there" vm pause web
home=$(machine_field web host "$there")
here=${home#h}
there=$((6 - here - target))
host_boot "$target"
check "the lost host returns" await hosts_alive_at "$there" 3
power_off "$here"
check "if the host of a paused machine is lost, the machine runs on another one" \
    await machine_runs_off web "h$here" "$there"
on "$there" vm delete web agent --wait >/dev/null
wait "$watcher"
check "who watched its counters sees its end" test "$?" = 0
check "no machine ran twice" check_traces
finish
