#!/bin/sh
# test: check kvm namespaces
# A named network of two hosts, through a VXLAN tunnel: machines reach each other by name, and keep their address when
# they migrate.
. tests/lib/migration.sh
. tests/lib/migration_network.sh
skip_all_without_taps

chmod 711 "$work" # for dnsmasq's user
at() {
    local FERRY_RUNTIME_DIR="$work/$1" FERRY_DATA_DIR="$work/data.$1"
    export FERRY_DATA_DIR
    shift
    "$@"
}
require "two hosts have a network" hosts_start

says_console() { at "$1" ferry logs "$2" | tr -d '\r' | grep -q "$3"; }
guest() { # NAME PARAMETERS
    ferry run --name "$1" --detach --kernel "$GUEST" --append "test=net ip=dhcp $2" --memory 32M --debug-exit --net lan
}

check "one host has the network with DHCP" at a ferry net create lan --vxlan 7 --peers 10.9.0.12
check "the other one joins it" at b ferry net create lan --vxlan 7 --peers 10.9.0.11,10.9.0.12,127.0.1.1 --no-dhcp
check "and isn't its own peer" [ "$(on b bridge fdb show dev vx-lan | sed -n 's/^00:00:00:00:00:00 dst \([^ ]*\).*/\1/p')" = 10.9.0.11 ]
check "a machine here" at a guest web mode=echo
check "gets an address" await says_console a web "net ready.* ip=10.87.0.* mtu=1450"
address=$(at a ferry net inspect lan --format json | jq -r '.machines[0].address')
check "a machine there" at b guest client "mode=rtt peer=web seconds=1 lost=1000"
at b ferry wait client >/dev/null 2>&1
check "reaches it by its name" says_console b client "test=net .*result=pass"

at b receive_at b --allow-net lan
check "the first one migrates" at a ferry migrate web "$place" --downtime 1s
answers() { on "$1" ping -c 1 -W 1 "$address"; }
check "and keeps its address" await answers a
check "with its place in the network" [ "$(at b ferry net inspect lan --format json | jq -r '.machines[].name')" = web ]
has_no_tap() { ! on a ip link show lan-0; }
check "and no tap where it was" await has_no_tap
mac_at() { at "$1" ferry inspect web | jq -r '.nets[0].mac'; }
await at a ferry rm web
check "a new machine there gets its name" at a guest web mode=echo
check "but not its MAC address" [ "$(mac_at a)" != "$(mac_at b)" ]
at a ferry kill web >/dev/null

# Others on the way know the number of the tunnel, too.
hub ip link add vx-lan type vxlan id 7 dstport 4789 srcport 512 1023 remote 10.9.0.11
hub ip address add 10.87.0.2/24 dev vx-lan
hub ip link set vx-lan up
check "who isn't a peer can't reach the network" not hub ping -c 3 -i 0.2 -W 1 10.87.0.1
on a nft flush chain ip ferry-lan tunnel
reaches() { hub ping -c 1 -W 1 10.87.0.1; }
check "but for the rules" await reaches

at b ferry kill web >/dev/null
check "the network is removed here" at a ferry net rm lan
check "and there" at b ferry net rm lan
finish
