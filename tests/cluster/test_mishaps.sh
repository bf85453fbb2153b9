#!/bin/sh
# test: check kvm namespaces leases
# What guests notice of lost links and lost hosts (docs/guide/cluster-operations.md). The argument is the length of the outage, in
# seconds.
. tests/lib/hosts.sh
lease_times="--lease 5s --deadline 4s --stop 500ms --renew 400ms"

for i in 1 2 3; do
    mkdir "$work/near$i"
    facts "$i" --host-pool "near=$work/near$i,local"
done
require "three hosts form a cluster" hosts_start 3

create() { on 1 vm create "$@" --wait --kernel "$guest" --append "test=idle pulse=500" --memory 32M; }
unbind() { quiet on 1 vm set "$1" --any-host && await machine_runs_with "$1" ".deadline == $2"; }
is_lifted() { grep -q "machine $1: deadline disabled" "$work/log3"; }
process_is() { [ "$(process_field "$1" "$2" state)" = "$3" ]; }
both_run() { process_is "$with_disk" 3 running && process_is "$bound" 3 running; }

# ---- the leader loses power ----

lead=$(leading_host 1)
ask=$((lead % 3 + 1))
free=$(create free --host "h$lead")
require "a machine can run anywhere" unbind free true
power_off "$lead"
is_braked() { status_warns "fencing is on hold" "$ask" && braked=yes; }
has_failed_over() { ! is_braked && machine_runs_off free "h$lead" "$ask"; }
check "when the leader loses power, its machine starts elsewhere" await has_failed_over
check "and the election has delayed no fence" test -z "$braked"
host_boot "$lead"
require "the host comes back" await hosts_alive 3

# ---- one host is cut off ----

with_disk=$(create disk --host h3 --disk near:1M)
bound=$(create bound --host h3)
unbound=$(create unbound --host h3)
for uuid in $with_disk $bound $unbound; do
    check "a machine that is bound to its host loses its deadline" await is_lifted "$uuid"
done
check "without that rule it has one again" unbind unbound true
check "but not with a local disk" unbind disk false
epochs() { echo "$(machine_field disk epoch) $(machine_field bound epoch)"; }
before=$(epochs)
isolate 3
check "on a host that is cut off, a machine with a deadline is paused" await process_is "$unbound" 3 lease-lost
check "and starts elsewhere" await machine_runs_off unbound h3 1
check "the others run on" both_run
on 1 vm set bound --any-host >/dev/null
check "also if an operator unbinds them meanwhile" await machine_is bound lost
heal
check "such a machine gets its deadline when its host is back" await machine_runs_with bound '.deadline and .host == "h3"'
check "neither was ever paused" test "$(epochs)" = "$before"

# ---- all links are gone ----

await machine_is free running
home=$(machine_field free host | tr -d h)
processes() { echo "$(process_field "$free" "$home" pid) $(process_field "$bound" 3 pid) $(machine_field disk epoch)"; }
before=$(processes)
isolate 3
cut 1 2
cut 2 1
sleep "${1:-8}"
check "without any link, machines with a deadline are paused" await process_is "$free" "$home" lease-lost
check "on each host" await process_is "$bound" 3 lease-lost
check "the one with a local disk runs on" process_is "$with_disk" 3 running
for i in 1 2; do
    ip netns exec "$net-$i" nft "flush table inet cut; add rule inet cut in ip saddr $subnet.3 drop"
done
check "a host whose link returns late isn't fenced after its lease" await status_warns "fencing is on hold .*(1: h3).*outage"
heal
check "its machines resume" await both_run
check "like the others" await process_is "$free" "$home" running
await hosts_alive 3
check "all have kept their memory" test "$(processes)" = "$before"
check "no machine ran twice" check_traces
finish
