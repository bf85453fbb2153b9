#!/bin/sh
# test: check kvm namespaces leases
# A host that has booted never takes the silence of the others for a power failure. After a real one, most hosts start by
# themselves, and a single one waits for a person.
security=
FERRY_TEST_STORE=etcd
. tests/lib/hosts.sh
lease_times="--lease 7s --deadline 6s --stop 500ms --renew 500ms"

require "three hosts are a cluster in etcd" hosts_start 3
logs() { grep -qs "$2" "$work/log$1"; }
runs_on_h1() { [ "$(process_field "$uuid" 1 state)" = running ]; }
on 1 vm create web --wait --host h1 --kernel "$guest" --append "test=idle" --memory 16M --restart always >/dev/null
on 1 vm set web --any-host >/dev/null
require "a machine with a deadline runs on h1" await machine_runs_with web .deadline
uuid=$(machine_field web uuid)

for host in 1 2 3; do
    ip netns exec "$net-$host" nft add rule inet cut in meta l4proto tcp drop
done
cp -a "$work/data1" "$work/data4"
network_add 4
members=4
host_boot 4 --name h1
check "only a copy of h1 reaches etcd, and it waits" await logs 4 "stop confirming its previous boot"
check "the status names the silent hosts" await status_warns "'h1' is stuck: .*it rebooted.*(h2, h3).*declare-dead" 4
sleep 3 # for several attempts
check "the copy doesn't register" not logs 4 "registered as host 'h1'"
check "the machine runs on" runs_on_h1

for host in 4 3 2 1; do
    power_off "$host"
    ip netns exec "$net-$host" nft flush chain inet cut in
    : >"$work/log$host"
done
host_boot 1
host_boot 2
both_register() { logs 1 "new incarnation" && logs 2 "new incarnation"; }
check "after a power failure, two of three hosts register by themselves" await both_register

power_off 1
power_off 2
host_boot 1
check "after another one, h1 alone waits" await status_warns "'h1' is stuck: .*it rebooted.*h3.*declare-dead"
check "a person declares h2 dead" await quiet on 1 cluster declare-dead h2 --yes
check "and h3" await quiet on 1 cluster declare-dead h3 --yes
check "then the machine starts" await runs_on_h1
check "it never ran twice" check_traces
finish
