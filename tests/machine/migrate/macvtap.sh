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

says "a card that the host lacks" 1 "*no card 'eth7'*" at a run web idle --net macvtap=eth7
require "a machine" at a run web "net mode=echo ip=10.9.0.5" --net macvtap=eth0,queues=2,mac=02:00:00:00:00:05
answers() { hub ping -c 1 -W 1 10.9.0.5; }
check "answers in the LAN" await answers
says "with its own MAC address" 0 "*02:00:00:00:00:05*" hub ip neighbour show 10.9.0.5
check "the host has no new interface" test "$(on a ip -brief link | wc -l)" = 2
check "it restarts" at a ferry restart web --timeout 0
check "and answers again" await answers

at b receive_at b --allow-net 'macvtap=eth*'
check "it migrates" at a ferry migrate web "$place" --downtime 1s
check "and answers on the other host" await answers
kill -KILL "$(at b ferry ps --format json | jq '.[0].pid')"
check "after its sudden end, the address is free" at b run heir idle --net macvtap=eth0,mac=02:00:00:00:00:05
check "a running machine gets another card" at b ferry device add heir --net macvtap=eth0
finish
