#!/bin/sh
# test: check kvm namespaces
# Connections through `--net user` survive migrations in a cluster, and a drain ends the forwarding after its time.
security=
. tests/lib/hosts.sh
. tests/lib/forwarding.sh

require "three hosts form a cluster" hosts_start 3 3
require "a machine publishes a port" on 1 vm create web --kernel "$guest" --append "test=net" --memory 32M \
    --net user,tcp=8080:7 --host h1 --wait
on 1 vm set web --any-host >/dev/null
await grep -q "net ready" "$work/run1/$(machine_field web uuid)/console.log"
require "a client connects" stream_open first hub 10.77.0.1 8080
engine=$(engines_on 1)
check "the machine migrates" on 1 migrate web h2
invariant "the connection goes on" streams_work first
shows() { on "$1" ps | grep -q "^web .*elsewhere in the cluster.*$2"; }
check "the old host shows it" await shows 1 "1 connection, tcp=8080:7"
require "a client connects to the new host" stream_open second hub 10.77.0.2 8080
check "the machine returns" on 1 migrate web h1
check "to its own engine" test "$(engines_on 1)" = "${engine:-none}"
check "the second host is drained" on 1 cluster drain h2 --wait
check "and the first one" on 1 cluster drain h1 --wait
invariant "both still forward" streams_work first second
is_direct() { ! ip netns exec "$net-2" ss -tnpH dst 10.77.0.1 | grep -q ferry-relay; }
check "each by itself" await is_direct
check "the operator shortens the time" on 1 cluster drain h1 --forward-for 100ms
check "which ends that host's forwarding" await has_no_helpers 1
invariant "and not the other one's" streams_work second
says "a user ends that by the machine's name" 0 web on 2 migrate --stop-forwarding web
check "the machine's port answers on its host" port_answers 10.77.0.3
check "it migrates again" eval 'on 1 cluster undrain h1 && on 1 migrate web h1'
check "and another machine takes over the forwarded port" on 1 vm create rival --kernel "$guest" --append test=idle --memory 32M \
    --net user,tcp=8080:7 --wait
finish
