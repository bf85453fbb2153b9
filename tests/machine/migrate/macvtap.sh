#!/bin/sh
# test: check kvm namespaces
# A machine in the LAN by a macvtap: it is reached, migrates, and leaves nothing behind.
. tests/lib/migration.sh
. tests/lib/migration_network.sh
skip_all_without_taps
grep -q 4294967295 /proc/self/uid_map || skip_all "a macvtap" "only root can make its device node"
require "two hosts in a LAN" eval 'hub_start 10.9.0.1 && hub_plug a 10.9.0.11 && hub_plug b 10.9.0.12'
on a ip link add link eth0 name trial type macvtap || skip_all "a macvtap" "this kernel has none"
on a ip link delete trial

says "a card that the host lacks" 1 "*interface 'eth7' not found*" at a run web idle --net macvtap=eth7
require "a machine" at a run web "net mode=echo ip=10.9.0.5" --net macvtap=eth0,queues=2,mac=02:00:00:00:00:05
answers() { hub ping -c 1 -W 1 10.9.0.5; }
check "answers in the LAN" await answers
says "with its own MAC address" 0 "*02:00:00:00:00:05*" hub ip neighbour show 10.9.0.5
check "the host has no new interface" test "$(on a ip -brief link | wc -l)" = 2
check "it restarts" at a ferry restart web --timeout 0
check "and answers again" await answers
on a ip link set eth0 down
check "ferry why notices that the host's interface is down" eval 'at a ferry why web | grep "ip link set eth0 up"'
on a ip link set eth0 up
hub ip link set dev ma down
check "or unplugged" await eval 'at a ferry why web | grep "eth0.*no carrier"'
hub ip link set dev ma up

# A host delivers frames between its macvtaps by itself, so the arriving machine must not have the address yet.
on b ip link add link eth0 name neighbour up type macvlan mode bridge
on b ip address add 10.9.0.6/24 dev neighbour noprefixroute
on b ip route add 10.9.0.5 dev neighbour
neighbour_is_answered() { on b ping -c 1 -W 1 10.9.0.5; }
is_copying() { at a ferry migrate web --status | grep -q copying; }
at b receive_at b --allow-net 'macvtap=eth*'
require "a slow migration begins" at a ferry migrate web "$place" --bandwidth 1k --detach
require "and copies" await is_copying
check "the target's other machines still reach the guest" await neighbour_is_answered
require "the migration is cancelled in time" at a ferry migrate web --cancel
is_gone() { test "$(at b ferry ps -a --format json | jq length)" = 0; }
await is_gone

at b receive_at b --allow-net 'macvtap=eth*'
check "it migrates" at a ferry migrate web "$place" --downtime 1s
check "and answers on the other host" await answers
check "also its other machines" await neighbour_is_answered
kill -KILL "$(at b ferry ps --format json | jq '.[0].pid')"
check "after its sudden end, the address is free" at b run heir idle --net macvtap=eth0,mac=02:00:00:00:00:05
check "a running machine gets another card" at b ferry set heir --net macvtap=eth0
finish
