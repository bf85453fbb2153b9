#!/bin/sh
# test: check kvm namespaces leases
# Planned work on a cluster of two hosts, of which only one votes: a drain, a stop of the whole cluster, a shutdown without the
# store, and a voter whose disk is rolled back.
. tests/lib/hosts.sh
lease_times="--lease 5s --deadline 4s --stop 500ms --renew 500ms"

require "two hosts form a cluster" hosts_start 2 1
create() { on 1 vm create "$@" --wait --kernel "$guest" --append "test=power" --memory 32M; }
console_says() { grep -qs "$3" "$work/run$1/$2/console.log"; } # HOST UUID WORDS
has_the_vote() { [ "$(on "$1" cluster status --format json | jq -r '[.members[] | select(.role != "learner") | .name + " " + .role] | join(",")')" = "h$1 leader" ]; }
second_host_is() { on 1 cluster hosts | grep -q "^h2  *$1"; }
both_run() { machine_is web running && machine_is db running; }

web=$(create web --host h1)
db=$(create db --host h2)
quiet on 1 vm set web --any-host

# ---- the voter reboots ----

says "the status knows that room doesn't help without the voter" 0 "*if h1 fails, the store loses quorum*" on 1 cluster status
says "a drain of the only voter needs no warning" 0 "" on 1 cluster drain h1 --wait
check "because the other host has the vote" has_the_vote 2
await machine_runs_with web '.deadline and .host == "h2"' 2
epoch=$(machine_field web epoch 2)
power_off 1
check "so the cluster works without the drained host" await hosts_alive_at 2 1
check "and no machine is paused" machine_runs_with web ".epoch == $epoch" 2
host_boot 1
await on 2 cluster undrain h1
check "the vote returns afterwards" await has_the_vote 1
await hosts_alive 2

# ---- a shutdown doesn't reach the store, and ferryd comes back ----

await console_says 2 "$db" "power ready"
await both_run
db_epoch=$(machine_field db epoch) web_epoch=$(machine_field web epoch)
ferryd_kill 2
quiet on 2 cluster shutdown 2>/dev/null
ferryd_start 2
both_run_again() { machine_runs_with db ".epoch > $db_epoch" && machine_runs_with web ".epoch > $web_epoch"; }
check "guests that were shut down without the store don't stay off" await both_run_again
await hosts_alive 2

# ---- the whole cluster stops ----

# Until the new process has started, the log is that of the guest which was shut down above.
db_awaits_the_button() { ! console_says 2 "$db" "presses=" && console_says 2 "$db" "power ready"; }
await db_awaits_the_button
await grep -q "new incarnation [2-9]" "$work/log1" # until then, h1 would count as booted after the stop
await both_run
places() { echo "$(machine_field web host) $(machine_field db host)"; }
before=$(places)
check "the whole cluster stops" quiet on 1 cluster stop
check "its guests have seen their power buttons" console_says 2 "$db" "presses=1"
says "no machine has started elsewhere" 0 "" eval 'on 1 ps -q; on 2 ps -q'
check "the status says so" status_warns "'h2' is stuck: the cluster was stopped"
check "and counts the machines" await eval 'on 1 cluster status | grep -q "^machines  2 total, 0 running, 2 without a host"'
"$ferry" restart web --runtime-dir "$work/run1" >"$work/waiting" 2>&1 &
check "a restart says what it waits for" await grep -q "the cluster was stopped" "$work/waiting"
kill $!
quiet on 1 cluster set --keep-room on
check "room can't be promised meanwhile" refuses "while the cluster is stopped" create late
quiet on 1 cluster set --keep-room off
daemons_stop 2
await second_host_is dead
daemons_continue 2
check "a fence isn't a boot, so it doesn't end the stop" await second_host_is drained
check "the cluster starts again" eval 'on 2 cluster start && await both_run'
check "each machine on the host that it had" test "$(places)" = "$before"
check "without a warning" not status_warns "was stopped"
quiet on 1 cluster stop
for i in 2 1; do
    check "host $i shuts down" on "$i" cluster shutdown
    power_off "$i"
done
host_boot 1
host_boot 2
check "machines also start again with the hosts" await both_run

# ---- an operator has chosen the voter ----

await has_the_vote 1
ferryd_stop 1
cp -a "$work/data1" "$work/snapshot"
ferryd_continue 1
quiet on 1 cluster voter add h1
says "a drain warns if the host keeps a vote that the store needs" 0 "*warning: host 'h1' is drained*needed for quorum*" \
    on 1 cluster drain h1 --wait

# ---- a host shuts down without the store ----

await machine_runs_with web '.deadline and .host == "h2"'
await machine_runs_with db '.deadline == false'
await console_says 2 "$db" "power ready"
power_off 1
is_paused() { [ "$(process_field "$web" 2 state)" = lease-lost ]; }
await is_paused
says "without the store, a shutdown says what is left" 1 "*bypassing the cluster*guests*(1 remaining)*Paused*" on 2 cluster shutdown
check "it has shut the running guest down" console_says 2 "$db" "presses=1"
invariant "a guest that is paused at its deadline stays paused" is_paused

# ---- the voter comes back with an older disk ----

rm -r "$work/data1"
mv "$work/snapshot" "$work/data1"
: >"$work/log1"
host_boot 1
check "a voter that was rolled back stops" await not ferryd_runs 1
check "because the other member reminds it" grep -q "member lost entries" "$work/log1"
invariant "before it has started a machine" not grep -q "starting, epoch" "$work/log1"
check "no machine ran twice" check_traces
finish
