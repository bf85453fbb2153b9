#!/bin/sh
# test: check kvm network
# This version takes over a network and a running machine from the previous release without dropping connections. It also
# resets the route_localnet setting that 0.3.0 may have left behind.
. tests/lib/machine.sh
skip_all_without_taps
grep -q 4294967295 /proc/self/uid_map || skip_all "only root may change a packet's address"
old=$("$root/scripts/previous-release" 2>"$work/output") || skip_all "no previous release: $(tail -n 1 "$work/output")"
chmod 711 "$work" # for dnsmasq's user
export FERRY_DATA_DIR="$work/data"
at_exit 'rm -f "$work/data/networks/.watcher"; cat "$work"/data/networks/*/dnsmasq.pid | xargs -r kill'
echoes() { [ "$({ echo hello && sleep 0.3; } | socat -t 1 - "$1" 2>/dev/null)" = hello ]; }
localnet_is() { [ "$(cat /proc/sys/net/ipv4/conf/br-lan/route_localnet)" = "$1" ]; }
steady=udp:127.0.0.1:8007,sourceport=3000 # a client that keeps its socket

require "the old version makes a network" "$old/ferry" net create lan --nat --vxlan 7 --peers 127.0.0.1
require "and a machine with published ports" "$old/ferry" run "$GUEST" --name web --detach --memory 32M \
    --append "test=net mode=echo ip=dhcp" --net lan -p 8007:7 -p 8007:7/udp
require "which answers" await echoes $steady
says "ps shows its leased address and its ports" 0 "*web * [0-9]*.*.*.*  8007->7/tcp*" ferry ps
mkfifo "$work/requests"
socat - tcp:127.0.0.1:8007 <"$work/requests" >"$work/answers" &
at_exit "kill $!"
exec 7>"$work/requests"
echo before >&7
require "a connection is open" await grep -q before "$work/answers"

echo 1 >/proc/sys/net/ipv4/conf/br-lan/route_localnet
check "the new version takes the network over, with its tunnel" ferry net up lan 7>&-
echo after >&7
check "the connection goes on" await grep -q after "$work/answers"
check "and new ones work" await echoes tcp:127.0.0.1:8007
says "its rules now block metadata services" 0 "*169.254.0.0/16 drop*" nft list chain ip ferry-lan way_out
exec 7>&-
check "route_localnet is reset" await localnet_is 0
check "the UDP client goes on" await echoes $steady
nft flush ruleset
check "the old machine's rules return after a flush" await nft get element bridge ferry-lan taps '{ lan-0 }'
require "its link is disconnected" ferry set web --net net0,link=down
require "it is restored from a snapshot" eval 'ferry snapshot web down && ferry restore web down --yes'
says "the link state is still saved" 0 '*"link": "down"*' ferry inspect web --next
ferry kill web >/dev/null
check "the network is removed" await ferry net rm lan
check "with its tunnel" not ip link show vx-lan
finish
