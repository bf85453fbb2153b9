#!/bin/sh
# test: quick kvm network
# Named networks: machines reach each other by name, and the outside by NAT.
# All of it happens in a network namespace, away from this host's interfaces.
. tests/lib/machine.sh
skip_all_without_taps
chmod 711 "$work" # for dnsmasq's user
FERRY_DATA_DIR=$work/data
export FERRY_DATA_DIR
ip link set lo up

says_console() { ferry logs "$1" | tr -d '\r' | grep -q "$2"; }
guest() { # NAME PARAMETERS NETWORK
    ferry run --name "$1" --detach --kernel "$GUEST" --append "test=net ip=dhcp $2" --memory 32M --debug-exit --net "$3"
}
inspect() { ferry net inspect "$1" --format json | jq -r "$2"; }
address_of() { inspect lan ".machines[] | select(.name == \"$1\") | .address"; }
has_no_tap() { ! ip link show lan-0 2>/dev/null; }
has_no_server() { ! ps -eo args | grep -q "^dnsmasq .*$work"; }

# The system's own server, as Debian configures it.
dnsmasq --conf-file=/dev/null --pid-file="$work/system.pid"
says "a network that doesn't exist" 2 "*network 'lan' not found*ferry net create lan*" guest none mode=echo lan
check "a network" ferry net create lan
says "exists once" 1 "*already exists*" ferry net create lan
says "its name is a word of its own" 2 "*invalid network name 'user'*" ferry net create user
says "others have other addresses" 1 "*10.87.0.0/25 overlaps*" ferry net create more --subnet 10.87.0.0/25
says "users without rights learn what to do" 1 "*require root*sudo*--net user*" setpriv --reuid 1000 --clear-groups \
    "$(command -v ferry)" net ls

check "a machine" guest web.1 mode=echo lan
check "gets an address" await says_console web.1 "net ready.* ip=10.87.0"
check "another one, whose name is a keyword of dnsmasq" guest ignore "mode=rtt peer=web-1.lan.internal seconds=1 lost=1000" lan
ferry wait ignore >/dev/null 2>&1
check "reaches it by its name" says_console ignore "test=net .*result=pass"
check "the network knows both names and addresses" [ "$(address_of web.1)" ]
says "the list shows it" 0 "*lan *up *br-lan *10.87.0.0/24 *1*" ferry net ls
says "a network in use stays" 1 "*'web.1' is still using*Stop*" ferry net rm lan

check "a second card" ferry set web.1 --net lan
check "has a name, too" [ "$(inspect lan '[.machines[].name] | join(" ")')" = "web.1 web.1" ]

# ---- each address has one owner ----
check "a snapshot of a machine" ferry snapshot web.1 "$work/snapshot"
says "its copy doesn't take over its traffic" 2 "*'web.1' is already using MAC address * on network 'lan'*" \
    ferry restore "$work/snapshot" copy --detach --net net0=lan --net net1=lan
mac=$(inspect lan '.machines[0].mac')
says "nor does a machine with the same address" 2 "*'web.1' is already using MAC address $mac*" guest thief mode=echo "lan,mac=$mac"
says "nor a new card" 1 "*'web.1' is already using MAC address $mac*" live_change web.1 --net "lan,mac=$mac"
far() { FERRY_RUNTIME_DIR=$work/far FERRY_DATA_DIR=$work/far-data "$@"; }
check "another host" far run web.1 idle --net user
mac_of() { ferry inspect web.1 | jq -r '.nets[0].mac'; }
check "gives a machine of the same name another address" [ "$(mac_of)" != "$(far mac_of)" ]
far ferry kill web.1 >/dev/null
for i in 1 2; do
    ip link add "client$i" type veth peer name "port$i"
    ip link set "port$i" master br-lan up
    ip link set "client$i" up
done
ask() { python3 tests/machine/devices/dhcp_ask.py client1 client2 >"$work/addresses"; }
check "copies of a disk ask for addresses" ask
check "and get different ones" [ "$(sort -u "$work/addresses" | grep -c .)" = 2 ]
ip link delete client1
ip link delete client2

kill -KILL "$(ferry ps --format json | jq -r '.[] | select(.name == "web.1") | .pid')"
check "a killed machine leaves no tap" await has_no_tap
check "nor does the network list it" [ "$(inspect lan '.machines | length')" = 0 ]
check "without the machine, its copy can start" ferry restore "$work/snapshot" copy --detach --net net0=lan --net net1=lan
check "with the address that the guest knows" [ "$(inspect lan '.machines[0].mac')" = "$mac" ]
ferry kill copy >/dev/null
await has_no_tap

kill "$(cat "$work/system.pid")"
check "the host's own DNS server can start again" await dnsmasq --conf-file=/dev/null --pid-file="$work/system.pid"
kill "$(cat "$work/system.pid")"

# As after a reboot of the host.
if grep -q 4294967295 /proc/self/uid_map; then # a user namespace has no other users
    check "dnsmasq doesn't run as root" [ "$(ps -o uid= -p "$(cat "$work/data/networks/lan/dnsmasq.pid")")" -gt 0 ]
fi
kill "$(cat "$work/data/networks/lan/dnsmasq.pid")"
ip link delete br-lan
says "a network can be down" 0 "*lan *down*" ferry net ls
check "a machine that starts again" ferry start web.1
check "brings it up" [ "$(inspect lan .up)" = true ]
check "and gets its address" await says_console web.1 "net ready.* ip=10.87.0"
check "the other one as well" ferry start ignore
ferry wait ignore >/dev/null 2>&1
check "and they reach each other" says_console ignore "test=net .*result=pass"
ferry kill web.1 >/dev/null

# ---- a way out ----
# The outside is another namespace, which knows a route to the machines.
unshare -n sleep 100000 >/dev/null 2>&1 &
outside=$!
own_network() { [ "$(readlink /proc/$outside/ns/net)" != "$(readlink /proc/self/ns/net)" ]; }
await own_network
ip link add out type veth peer name eth0 netns $outside
ip address add 192.0.2.1/24 dev out
ip link set out up
there() { nsenter -t $outside -n "$@"; }
there ip address add 192.0.2.2/24 dev eth0
there ip link set eth0 up
there ip route add 10.0.0.0/8 via 192.0.2.1
check "a network with NAT" ferry net create wide --nat --subnet 10.99.0.0/24
check "its machine" guest out "mode=rtt peer=192.0.2.2 proto=icmp seconds=1 lost=1000" wide
ferry wait out >/dev/null 2>&1
check "reaches the outside" says_console out "test=net .*result=pass"
there ip route delete 10.0.0.0/8
check "again" ferry start out
ferry wait out >/dev/null 2>&1
check "with the host's address" says_console out "test=net .*result=pass"
there ip route add 10.0.0.0/8 via 192.0.2.1
check "a machine" guest inner mode=echo wide
check "with an address" await says_console inner "net ready.* ip=10.99.0"
inner=$(inspect wide '.machines[0].address')
check "which the host reaches" await ping -c 1 -W 1 "$inner"
check "is out of reach for others" sh -c '! nsenter -t "$0" -n ping -c 3 -i 0.2 -W 1 "$1"' $outside "$inner"
ferry kill inner >/dev/null
kill $outside

# ---- an existing bridge ----
ip link add br0 type bridge
ip link set br0 up
check "a network on a bridge" ferry net create old --bridge br0
check "leaves DHCP to others" [ "$(inspect old .dhcp)" = false ]
check "its machine" run bridged idle --net old,queues=2
check "is on the bridge" sh -c 'ip -br link show master br0 | grep -q "^old-0"'
ferry kill bridged >/dev/null
says "DHCP needs an address there" 1 "*br0*no address in 10.5.0.0/24*ip address add 10.5.0.1/24 dev br0*" \
    ferry net create served --bridge br0 --subnet 10.5.0.0/24

require "a stopped machine uses a network" ferry create "$GUEST" --name parked --memory 32M --net lan
says "networks are removed, with a warning about it" 0 "*warning: 'parked' can't start*" ferry net rm lan wide old
check "with their servers" await has_no_server
check "their rules" [ -z "$(nft list ruleset)" ]
check "and their bridges, but no other" [ "$(ip -br link show type bridge | cut -d ' ' -f 1)" = br0 ]
finish
