#!/bin/sh
# test: soak kvm namespaces leases limit=1200
# Replicates a sparse 2 TiB disk whose 2 GiB of data are spread over its whole length.
security=
. tests/lib/hosts.sh
. tests/lib/replicas.sh
lease_seconds=8 lease_times="--lease 8s --deadline 7s --stop 500ms --renew 400ms" # long enough for a busy computer
require "two hosts and a witness form a cluster" replica_hosts_start
truncate -s 2T "$work/ssd1/large"
for gib in $(seq 15 16 2047); do
    dd if=/dev/urandom of="$work/ssd1/large" bs=1M count=16 seek=$((gib * 1024 + 1008)) conv=notrunc status=none
done
unlocked() { echo "driver=raw,file.filename=$work/ssd$1/large,file.locking=off"; }
matches() { qemu-img compare -q --image-opts "$(unlocked 1)" "$(unlocked 2)"; }
is_sparse() { [ "$(stat -c %b "$work/ssd$1/large")" -lt $((2200 * 2048)) ]; }
sent_little() { [ "$(on 3 cluster api replica.list name=db --format json | jq '.replicas[0].sent_bytes')" -lt 100000000 ]; }

require "a machine uses the disk" create_writer db "" --replica h2 --disk ssd:large
require "its replica becomes current" await replica_is db current h2
invariant "with the same data" matches
check "and the same holes" is_sparse 2
power_off 1
require "the machine fails over" await runs_on db h2
invariant "with a consistent prefix of its records" await found_records db 1
host_boot 1
require "the old host takes over the replica" await replica_is db current h1
check "without receiving the data again" sent_little
invariant "both copies are identical" matches
check "and sparse" is_sparse 1
quiet on 3 stop db && await replica_is db exact h1
check "the roles can be swapped without space for a migration" eval \
    'quiet on 3 start db --from-replica --yes && await replica_is db current h2 && sent_little && matches'
invariant "no machine ran twice" check_traces
finish
