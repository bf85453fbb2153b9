#!/bin/sh
# test: soak kvm namespaces
# A tenant's quota holds when two hosts are asked for 100 clones each, at the same time.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_copies.sh
for i in 1 2; do
    facts "$i" --host-pool "data=$work/pool" --host-cpus 100 --host-memory 4G
done
require "two hosts form a cluster" hosts_start 2 1
quiet on 1 cluster tenant set acme --machines 102
require "the tenant has two machines" eval 'create a idle --tenant acme --disk data:1M && create b idle --tenant acme --disk data:1M'
count() { on 1 vm ls --format json | jq "[.[] | select($1)] | length"; }

on 1 clone acme/a -n 100 >"$work/first" 2>&1 &
first=$!
on 2 clone acme/b -n 100 >"$work/second" 2>&1
wait $first
check "at least one request meets the limit" grep -q "would exceed its .* quota" "$work/first" "$work/second"
made=$(cat "$work/first" "$work/second" | grep -c '^acme/')
invariant "and leaves no clone" test "$(count '.state != "deleting"')" = $((made + 2))
[ "$made" = 100 ] || check "alone, a request fits" quiet on 1 clone acme/a -n 100 --name c
invariant "exactly 100 clones run" test "$(count '.state == "running"')" = 102
check "on both hosts" test "$(count '.host == "h1"')" -gt 10 -a "$(count '.host == "h2"')" -gt 10
invariant "no machine ran twice" check_traces
finish
