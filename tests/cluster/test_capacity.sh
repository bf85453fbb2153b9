#!/bin/sh
# test: check kvm namespaces leases
# Room for a failure: the status foresees what a failure does, a cluster can keep the room, priorities decide who gets
# what is left, and an empty host is refilled.
. tests/lib/hosts.sh

facts 1 --metrics 10.77.0.1:9100
require "three hosts form a cluster" hosts_start 3

create() { # NAME MEMORY OPTION...
    made=$1 memory=$2
    shift 2
    on 1 vm create "$made" --kernel "$guest" --append test=idle --memory "$memory" "$@"
}
create_on() { # HOST NAME MEMORY OPTION...
    where=$1
    shift
    quiet create "$@" --host "$where" --wait && quiet on 1 set "$1" --any-host
}
status_has() { on 1 cluster status | tee "$work/status" | grep -q "$1" || { cat "$work/status"; false; }; }
has_metric() { hub curl -s --max-time 20 http://10.77.0.1:9100/metrics | grep -qxF "$1"; }
lacks_memory() { machine_field "$1" reason | grep -q "no host is eligible.*too little memory"; }
counts() { on 1 cluster hosts --format json | jq -r 'map(.machines) | join(" ")'; }

# ---- 512 MiB each: a on h1, b on h2, and db and batch on h3 ----
require "machines start" create_on h1 a 192M
require "on each host" create_on h2 b 320M
check "each host may fail" status_has "^capacity  *if one of h1, h2, h3 fails, all its machines can fail over"
says "create reports that a machine is protected" 0 "*'spare' is protected*" create spare 32M --stopped
says "set names the file that pins it, and the fix" 0 "*'spare' is not protected*/pinned.img'*host-pool = *" \
    on 1 set spare --disk "$work/pinned.img,size=1M"
quiet on 1 vm delete spare --wait
check "the cluster is told to keep room" on 1 cluster set --keep-room on
check "a start that would use it up is refused, with the reason" \
    refuses "reserved for failover.*losing host 'h.'.*'[a-z]*'.*too little memory.*--use-room" create big 400M
check "and has created nothing" refuses "machine 'big' not found" on 1 vm show big
quiet create big 400M --stopped
check "so is the start of a stopped machine" refuses "pass --use-room" on 1 vm start big
check "a restart is no way around that" refuses "pass --use-room" on 1 restart big
racers=
for i in 1 2 3; do
    on $i vm create racer$i --kernel "$guest" --append test=idle --memory 256M >"$work/racer$i" 2>/dev/null &
    racers="$racers $!"
done
# shellcheck disable=SC2086 # several processes
wait $racers
check "of simultaneous starts, only one gets the last room" test "$(cat "$work"/racer? | wc -l)" = 1
quiet on 1 vm delete "$(cat "$work"/racer?)" --wait
check "a start that leaves room is accepted" create_on h3 db 256M --priority 10
check "more memory for a running machine is refused" refuses "reserved for failover.*--use-room" on 1 set a --memory 400M
check "unless the operator insists" quiet on 1 set a --memory 400M --use-room
check "less memory is no problem" quiet on 1 set a --memory 192M
check "the option overrides the check" create_on h3 batch 224M --use-room
check "the status names the machine that wouldn't fit" status_has "if h3 fails, failover isn't possible for: batch (no host is eligible: 2 hosts have too little memory)"
says "so does info" 0 "*Failover: *not protected*2 hosts have too little memory*" on 1 info batch
check "the status warns" status_warns "set to reserve failover capacity"
check "so does a metric" has_metric 'ferry_host_loss_unplaced_machines{host="h3"} 1'
quiet on 1 set b --host h2
check "without certificates, another host can't try a restart" refuses "would start on host 'h2'.*--no-trial" on 1 restart b
check "a restart may use the room" quiet on 1 restart b --no-trial
quiet on 1 set a --host h1
check "a bound machine is named as such" status_has "if h1 fails, failover isn't possible for: a (it can only run on this host)"
check "and isn't a lack of room" has_metric 'ferry_host_loss_unplaced_machines{host="h1"} 0'

# ---- priorities: only one of the two fits ----
check "a priority has limits" refuses "from -1000 to 1000" on 1 set db --priority 1001
quiet on 1 set db --priority -1
check "the status follows the priorities" status_has "if h3 fails, failover isn't possible for: db "
epochs="$(machine_field a epoch) $(machine_field b epoch)"
power_off 3
check "the smaller machine with the higher priority gets the room" await machine_runs_off batch h3
check "and the other one waits, as the status has said" await lacks_memory db
check "nothing was stopped for them" test "$(machine_field a epoch) $(machine_field b epoch)" = "$epochs"

# ---- refilling ----
quiet on 1 vm delete db batch b big --wait
quiet on 1 cluster set --keep-room off
for name in c d; do
    require "$name starts" create_on h1 $name 160M
done
quiet on 1 set c --balance off
check "uneven hosts are no reason to migrate" test "$(on 1 cluster balance --format json | jq -c .moves)" = "[]"
check "a dead host gets no machines" sh -c "'$ferry' cluster balance --refill h3 --runtime-dir '$work/run1' | grep -q 'is unhealthy'"
check "an unknown one is an error" refuses "host 'h9' not found" on 1 cluster balance --refill h9
on 1 cluster balance --refill h2 >"$work/plan"
check "the plan spares bound and excluded machines" test "$(grep -- '->' "$work/plan")" = "d: h1 -> h2, because an operator is refilling host 'h2'"
check "and has changed nothing" test "$(counts)" = "3 0 0"
check "--apply carries it out" quiet on 1 cluster balance --refill h2 --apply
check "and has waited for that" test "$(counts)" = "2 1 0"
quiet on 1 set c --host h1 --away label:noisy
says "set warns of the rule that it violates" 0 "*warning: 'c' violates*" on 1 set a --any-host --label noisy
check "the status reports the violated rule" await status_warns "'c' violates a placement rule: it must run away from 'a'"
check "a restart is refused if no host would fit afterwards" refuses "cannot restart 'c': no host is eligible" on 1 restart c
check "and the machine runs on" machine_is c running
check "no machine ran twice" check_traces
finish
