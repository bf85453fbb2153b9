#!/bin/sh
# test: check kvm namespaces leases
# Hosts that aren't fenced, but can't do their work (docs/internals/heartbeat.md): one lacks its mount, one doesn't reach the leader,
# and one reaches no member of the store.
. tests/lib/hosts.sh
lease_times="--lease 6s --deadline 5s --stop 500ms --renew 500ms"

mkdir "$work/all" "$work/unmounted" "$work/data3"
mount -t tmpfs -o size=64m,mode=700 small "$work/data3" || skip_all "the whole script" "no right to mount"
facts 1 --host-pool "all=$work/all" --metrics 127.0.0.1:7002
facts 2 --host-pool "all=$work/all"
facts 3 --host-pool "all=$work/unmounted"
require "three hosts form a cluster" hosts_start 3

create() { on 1 vm create "$@" --wait --kernel "$guest" --append "test=idle" --memory 32M; }
host_field() { on 1 cluster hosts --format json | jq -r ".[] | select(.name == \"h$1\") | .$2"; }
health_is() { [ "$(host_field "$1" health)" = "$2" ]; }
metric_is() { ip netns exec "$net-1" curl -s --noproxy '*' http://127.0.0.1:7002/metrics | grep -qxF "$1"; }

# ---- a full disk, on which the store's log still has its reserved space ----

dd if=/dev/zero of="$work/data3/filler" bs=1M 2>/dev/null
truncate --size=-256K "$work/data3/filler"
quiet on 1 cluster drain h3 # which wakes its agent
quiet on 1 cluster undrain h3
check "a full data directory degrades its host" await status_warns "h3.*degraded.*data directory is out of disk space"
check "the metrics report that too" await metric_is 'ferry_host_degraded{host="h3"} 1'
rm "$work/data3/filler"
check "until there is space again" await health_is 3 healthy

# ---- a missing mount ----

quiet create db --host h1
truncate -s 1M "$work/all/tools.iso" # a writable disk would bring a marker, and host 3 wouldn't be tried
uuid=$(create web --host h2 --disk all:tools.iso,ro)
quiet create mail --host h2
quiet on 1 vm stop web --wait
quiet on 1 vm set web --any-host
quiet on 1 vm start --no-wait web
check "a machine that doesn't start on the emptiest host runs on another" await machine_runs_off web h3 1
check "one machine's failed start doesn't degrade the host" health_is 3 healthy
quiet on 1 cluster drain h3

# ---- the path to the leader is broken ----

machine_runs_with web '.host == "h2"' || quiet on 1 vm migrate web --to h2 --wait
require "a machine with a deadline runs on a follower" eval 'await host_leads 1 && await machine_runs_with web .deadline'
before="$(machine_field web epoch) $(host_field 2 incarnation)"
cut 1 2
cut 2 1
# The leader has only one follower left. If a busy computer delays that one, host 2 may become the leader.
is_unmanaged() {
    health_is 2 unmanaged && return
    [ "$(leading_host 3)" != 1 ] || return
    heal
    host_leads 1
    cut 1 2
    cut 2 1
    false
}
check "a host that doesn't reach the leader is unmanaged" await is_unmanaged
check "but another member passes its renewals on" test "$(machine_field web epoch) $(host_field 2 incarnation)" = "$before"
check "so its machine runs on" test "$(process_field "$uuid" 2 state)" = running
heal
check "it is healthy when the path is back" await health_is 2 healthy

# ---- a firewall lets only confirmations pass ----

ip netns exec "$net-2" nft add rule inet cut in meta l4proto tcp drop
check "a host that runs on confirmations is silent" await health_is 2 silent
check "its machine's state is unknown" machine_is web unknown
check "also in the metrics" metric_is 'ferry_machine_running{machine="web",host="h2"} 0'
check "although the machine runs" test "$(process_field "$uuid" 2 state)" = running
says "declare-dead names it, in spite of its deadline" 1 "*'web' was on that host*two instances*without a terminal*" on 1 cluster declare-dead h2 </dev/null
quiet create new
check "new machines start elsewhere" machine_runs_with new '.host == "h1"'
check "the status proposes to revoke its lease" status_warns "revoke-lease h2"
check "which works" on 1 cluster revoke-lease h2
check "and frees its machine" await machine_runs_off web h2 1
check "no machine ran twice" check_traces
finish
