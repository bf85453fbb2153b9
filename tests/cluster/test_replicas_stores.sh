#!/bin/sh
# test[clients]: check kvm namespaces leases
# test[etcd]: check kvm namespaces leases FERRY_TEST_STORE=etcd
# Replication between hosts that don't keep the store themselves: client hosts, or hosts of a cluster in etcd.
security=
. tests/lib/hosts.sh
. tests/lib/replicas.sh
lease_seconds=8 lease_times="--lease 8s --deadline 7s --stop 500ms --renew 400ms" # long enough for a busy computer

clients_start() {
    mkdir "$work/traces"
    network_start 3
    members=3
    host_boot 3 --bootstrap
    await on 3 cluster init $lease_times || return
    for i in 1 2; do host_boot "$i" --join "$(on 3 cluster token --quiet)@$(member_address 3)" --role client; done
    await hosts_alive_at 3 3
}
if [ "$FERRY_TEST_STORE" = etcd ]; then
    require "three hosts form a cluster in etcd" hosts_start 3
else
    require "two client hosts join a member" clients_start
fi

require "a replicated machine runs" create_writer db "" --replica h2
require "its replica becomes current" await replica_is db current h2
has_replicated_records() { grep -q '[^[:cntrl:]]' "$work/ssd2/$(machine_field db 'description.disks[0].path[4:]' 3)"; }
require "and receives the guest's writes" await has_replicated_records
power_off 1
require "it fails over" await runs_on db h2
invariant "with consistent disks" await found_records db 1
host_boot 1
check "the old host takes over the replica" await replica_is db current h1
check "a migration swaps the roles" eval 'quiet on 3 migrate db h1 && await replica_is db current h2'
check "the last update is exact" eval 'quiet on 3 stop db && await replica_is db exact h2 && replica_matches db'
invariant "no machine ran twice" check_traces
finish
