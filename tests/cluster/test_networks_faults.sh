#!/bin/sh
# test: check kvm namespaces leases
# A cluster's network has no special host: each one is drained, and one loses its power. `ferry net check` finds broken links.
security=
. tests/lib/cluster_networks.sh

require "three hosts form a cluster" hosts_start 3
require "with a network" on 1 net create shop --cluster --nat --no-encryption
port=,udp=5007:7
grep -q 4294967295 /proc/self/uid_map || port= # only root may change a packet's address
require "a server" net_guest web "shop,open=udp:7$port" "ip=dhcp mode=echo"
check "gets an address" await prints web "net ready"
address=$(address_of web)
require "a client talks to it all the time" net_guest client shop "ip=dhcp mode=rtt peer=web interval_us=50000 seconds=9999 lost=9999"
has_more_echoes() { [ "$(on "$asked" vm logs web | grep -o 'echoes=[0-9]*' | tail -n 1)" != "$1" ]; }
talks() {
    await prints web "echoes=" && await has_more_echoes "$(on "$asked" vm logs web | grep -o 'echoes=[0-9]*' | tail -n 1)"
}
check "and is heard" talks
for i in 1 2 3; do
    check "host $i is drained" on 1 cluster drain "h$i" --wait
    check "the machines go on talking" talks
    check "the host removes its part of the network" await not inside "$i" ip link show br-shop
    quiet on 1 cluster undrain "h$i"
done
says "a migration warns of connections through NAT" 0 "*drop*NAT connections*'shop'*" on 1 vm migrate web --to h3 --wait
has_rules() { [ "$(sends ports client web)" = tcp-answer ]; } # fails until the old process has exited
check "the rules have come along" await has_rules
publishes() { [ "$(echo hello | hub socat -t 1 - "udp:10.77.0.$1:5007")" = hello ]; }
[ -z "$port" ] || check "and so has the published port" await publishes 3

inside 3 nft flush ruleset
check "rules that a firewall has removed come back" await inside 3 nft list table bridge ferry-shop

inside 2 nft 'table ip fault { chain in { type filter hook input priority 0
    ip saddr 10.77.0.1 udp dport 4789 drop; ip saddr 10.77.0.3 udp dport 4789 ip length 1500 drop; }; }'
says "the check says which frames are lost where" 1 "h1 to h2: no frames received*
h3 to h2: small frames get through, but 1450-byte frames are dropped. Check the MTU between the hosts" on 1 net check shop
inside 2 nft delete table ip fault
inside 2 nft 'table inet own { chain in { type filter hook input priority 0; policy drop; iifname { lo, eth0 } accept; }; }'
says "and names a firewall that drops the guests' packets" 1 "*h2: *DHCP*'inet own in'*" on 1 net check shop
is_refused() { on 1 net inspect shop --format json | jq -e '.refusals[] | select(.host == "h2")'; }
check "that host refuses the network" await is_refused
inside 2 nft delete table inet own
check "until the firewall is gone" await not is_refused

ip -n "$net-hub" link set m3 down
power_off 3
check "after a power failure, the server starts on another host" await machine_runs_off web h3 1
check "with the same address" await prints web "net ready.* ip=$address "
check "and the client reaches it again" talks
[ -z "$port" ] || check "its port answers on that host" await publishes "$(host_of web)"
for i in 1 2; do
    check "host $i still gives addresses and names" pings "near$i" shop "$i" web
    check "and the way out" pings "far$i" shop "$i" 10.77.0.254
done
check "no machine ran twice" check_traces
finish
