#!/bin/sh
# test: check kvm network
# On a slow link, the progress doesn't report a stall while the link is busy with the socket's buffer.
. tests/lib/migration.sh

require "a machine runs" at a run web "pattern size=256K fill=random rate=1"
await grep -q 'pattern ready' "$work/a/web/console.log"
require "it is paused, so that one round is enough" at a ferry pause web
# Acknowledgments queue behind the data on loopback. A small window keeps them from being delayed for seconds.
echo 4096 32768 32768 >/proc/sys/net/ipv4/tcp_rmem
receive b
echo 4096 4194304 4194304 >/proc/sys/net/ipv4/tcp_wmem
require "the link is slow" sh -c 'ip link set lo mtu 1500 && tc qdisc add dev lo root tbf rate 400kbit burst 4k limit 1m'
says "it migrates" 0 "*" at a on_terminal_of 200 ferry migrate web "$place" --streams 1
check "with its progress" sh -c 'echo "$0" | grep -q "round 1"' "$says_output"
check "and without a stall" not sh -c 'echo "$0" | grep "nothing sent"' "$says_output"
at b ferry kill web >/dev/null
finish
