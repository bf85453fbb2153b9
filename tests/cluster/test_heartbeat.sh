#!/bin/sh
# test: check kvm namespaces leases
# test[etcd]: soak kvm namespaces leases alone FERRY_TEST_STORE=etcd
# Machines run on while ferryd is dead or hangs, while the heartbeat is replaced, and while the store is down. An operator
# revokes a lease, and changes the lease's times.
security=
. tests/lib/hosts.sh
lease_times="--lease 7s --deadline 6s --stop 500ms --renew 500ms"
mkdir "$work/bin"
cp "$ferryd" "${ferryd%/*}/ferry-machine" "${ferryd%/*}/ferry-heartbeat" "$work/bin"
ferryd=$work/bin/ferryd

require "three hosts form a cluster" hosts_start 3
create() { on 1 vm create "$1" --wait --kernel "$guest" --append "test=idle" --memory 16M --restart always >/dev/null; }
create_on() { create "m$1" && { [ "$(machine_field "m$1" host)" = "h$1" ] || quiet on 1 vm migrate "m$1" --to "h$1" --wait; }; }
for i in 1 2 3; do
    require "a machine runs on h$i" create_on "$i"
    machine_field "m$i" uuid >"$work/uuid$i"
done

# The machine's own answer needs neither ferryd nor the store. After a pause it would have another epoch.
query() { # HOST JQ-FILTER
    PYTHONPATH=tests/lib python3 -B -c 'import hosts, json, sys; print(json.dumps(hosts.control_call(sys.argv[1], "query", 30, {})))' \
        "$work/run$1/$(cat "$work/uuid$1")/control.sock" | jq -c "$2"
}
states() { for i in 1 2 3; do query "$i" '[.state, .lease.epoch]'; done; }
before=$(states)
undisturbed() { # after the deadlines that the machines have now
    sleep 7
    states >"$work/states"
    [ "$(cat "$work/states")" = "$before" ] && [ "$(grep -c running "$work/states")" = 3 ] || ! cat "$work/states"
}
host_is() { [ "$(on 1 cluster hosts --format json | jq -r ".[] | select(.name == \"h$1\").state")" = "$2" ]; }
status_has() { on 1 cluster status | grep -q "$1"; }
has_other_heartbeat() { heartbeat_pid "$1" | grep -qvx "$2"; }

# ---- ferryd fails ----
check "the failsafe mode is the default" status_has "^failsafe  on"
check "the lease of a healthy host isn't revoked" refuses "ferry cluster drain h2" on 1 cluster revoke-lease h2
heartbeat=$(heartbeat_pid 2)
# The machine doesn't answer ferryd's last query, as on a busy host.
machine=$(pgrep -f "ferry-machine $(cat "$work/uuid2") ")
kill -STOP $machine
on 1 vm set m2 --on-panic pause >/dev/null # a change that doesn't wait for the machine
sleep 1
ferryd_kill 2
kill -CONT $machine
check "a host whose ferryd has crashed is unmanaged" await host_is 2 unmanaged
check "the status says what to do" status_has "ferry cluster revoke-lease h2"
check "no machine migrates there" refuses "is unmanaged" on 1 vm migrate m1 --to h2
on 1 vm create waits --host h2 --kernel "$guest" --append "test=idle" --memory 16M >/dev/null
check "its machine runs on" undisturbed
check "and it has got no new one" test "$(machine_field waits 'host // ""')" = ""
ferryd_start 2
check "until ferryd is back" await machine_is waits running
check "which keeps the heartbeat" test "$(heartbeat_pid 2)" = "$heartbeat"

[ "$FERRY_TEST_STORE" = etcd ] || await host_leads 3
ferryd_stop 3
check "machines run on while the leader's ferryd hangs" undisturbed
check "that host is unmanaged, too" await host_is 3 unmanaged
ferryd_continue 3
check "until ferryd continues" await hosts_alive 3

# ---- a machine's main thread waits, as for storage that stalls ----
# A tracer that is stopped holds this one thread at its next system call.
machine=$(pgrep -f "ferry-machine $(cat "$work/uuid1") " | head -n 1)
strace -qq -o /dev/null -p "$machine" &
tracer=$!
require "the main thread is traced" await grep -q "^TracerPid:.$tracer" "/proc/$machine/status"
kill -STOP "$tracer"
query 1 .state >/dev/null 2>&1 &
require "and held" await grep -q "^State:.t" "/proc/$machine/status"
sleep 7
kill -KILL "$tracer"
check "the machine has got its deadlines meanwhile" test "$(states)" = "$before"

# ---- the heartbeat fails, or is upgraded ----
heartbeat=$(heartbeat_pid 1)
filters() { sed -n 's/^Seccomp_filters:.//p' "/proc/$1/status"; }
check "the heartbeat has a system call filter" [ "$(filters "$heartbeat")" -gt "$(filters $$)" ]
check "and only three capabilities" grep -q '^CapPrm:.000000000000[04][04]0[02]$' "/proc/$heartbeat/status"
kill -STOP "$heartbeat"
check "a heartbeat that hangs is replaced" await has_other_heartbeat 1 "$heartbeat"
heartbeat=$(heartbeat_pid 2)
cp "$work/bin/ferry-heartbeat" "$work/bin/new" && mv "$work/bin/new" "$work/bin/ferry-heartbeat"
ferryd_kill 2
ferryd_start 2
check "so is one of an earlier installation" await has_other_heartbeat 2 "$heartbeat"
await hosts_alive 3

# ---- the times ----
check "unsafe times are refused" refuses "could keep running" on 1 cluster set --deadline 20s
check "longer times are set" quiet on 1 cluster set --lease 8s --deadline 7s
check "and take effect" await status_has "^lease     8.0 s, .* stops its HA machines after 7.0 s$"
check "shorter ones are set" quiet on 1 cluster set --lease 7s --deadline 6s
ip netns exec "$net-3" nft add rule inet cut in udp dport 7001 drop
kill -KILL "$(heartbeat_pid 1)" # the next one probes immediately
check "the status warns of a firewall between heartbeats" await status_has "h1' is stuck: it can't exchange heartbeats with 'h3'"
heal
check "the shorter times take effect" await status_has "^lease     7.0 s, .* stops its HA machines after 6.0 s$"
check "the warning ends" await not status_has "can't exchange heartbeats"

# ---- the store is down ----
: >"$work/log1"
ferryd_kill 2
if [ "$FERRY_TEST_STORE" = etcd ]; then for i in 1 2 3; do etcd_kill "$i"; done; else ferryd_kill 3; fi
check "without the store, hosts confirm each other" await grep -q "every possible failover host confirmed" "$work/log1"
kill -KILL "$(heartbeat_pid 1)"
check "all machines run on, also if a heartbeat crashes meanwhile" undisturbed
if [ "$FERRY_TEST_STORE" = etcd ]; then for i in 1 2 3; do etcd_start "$i"; done; else ferryd_start 3; fi
check "the store is back" await host_is 2 unmanaged

# ---- an operator gives a host up ----
check "its lease is revoked" await quiet on 1 cluster revoke-lease h2
check "the heartbeat ends" await not heartbeat_pid 2
check "the machine starts elsewhere" await machine_runs_off m2 h2 1
ferryd_kill 3
rm "$work/data3/host-id"
check "a heartbeat also ends when its data directory is emptied" await not heartbeat_pid 3
check "no machine ran twice" check_traces
finish
