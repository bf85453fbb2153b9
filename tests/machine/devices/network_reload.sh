#!/bin/sh
# test: check kvm network
# A named network outlasts reloads of the host's firewall, and crashes of its helpers. Its published ports answer at
# localhost without a setting that would open the host's loopback address to the guests.
. tests/lib/machine.sh
skip_all_without_taps
chmod 711 "$work" # for dnsmasq's user
export FERRY_DATA_DIR="$work/data"
at_exit 'rm -f "$work/data/networks/.watcher"; cat "$work"/data/networks/*/dnsmasq.pid | xargs -r kill'
quiet() { "$@" >/dev/null 2>&1; }
echo 0 >/proc/sys/net/ipv4/ip_forward
ip link add name eth0 up type veth peer name far0 && ip link set far0 up && ip address add 192.168.4.10/24 dev eth0

helpers() { # NAME: prints the IDs of this test's helpers
    local pid
    for pid in $(pgrep -x "$1"); do
        ! grep -qsz "^FERRY_RUNTIME_DIR=$work/" "/proc/$pid/environ" || echo "$pid"
    done
}
has_helpers() { [ "$(helpers "$1" | wc -l)" = "$2" ]; }
is_replaced() { ! helpers "$1" | grep -qx "$3" && has_helpers "$1" "$2"; } # NAME COUNT OLD-ID
has_rules() { quiet nft list table ip ferry-lan && quiet nft list table bridge ferry-lan && quiet nft list table ip ferry; }
rules_name() { nft list ruleset | grep -q "$1"; }
setting() { [ "$(cat "/proc/sys/net/ipv4/conf/$1")" = "$2" ]; }
echoes() { [ "$({ echo hello && sleep 0.3; } | socat -t 1 - "$1" 2>/dev/null)" = hello ]; }
can_listen() { python3 -c 'import socket, sys; socket.create_server(("0.0.0.0", int(sys.argv[1])))' "$1" 2>/dev/null; }

# ---- a network without machines ----
require "a network" ferry net create lan --nat --subnet 10.5.0.0/24
dhcp_server() { cat "$work/data/networks/lan/dnsmasq.pid" 2>/dev/null; }
has_new_dhcp_server() { [ "$(dhcp_server)" != "$victim" ] && kill -0 "$(dhcp_server)" 2>/dev/null; }
for which in first next; do
    victim=$(dhcp_server)
    kill -KILL "$victim"
    check "the $which DHCP server is replaced when it dies" await has_new_dhcp_server
done
nft flush ruleset
check "its rules return after a flush" await has_rules
require "it has two watchers" await has_helpers ferry-firewall 2
for which in head tail; do
    victim=$(helpers ferry-firewall | $which -n 1)
    kill -KILL "$victim"
    nft flush ruleset
    check "also after the crash of a watcher" await has_rules
    check "which is replaced" await is_replaced ferry-firewall 2 "$victim"
done
# shellcheck disable=SC2046
kill -STOP $(helpers ferry-firewall) && kill -KILL $(helpers ferry-firewall)
await has_helpers ferry-firewall 0
says "the loss of both is reported" 0 "*ferry-firewall isn't running*ferry net up*" ferry net ls
check "and repaired" ferry net up lan

# ---- saved rule sets ----
require "a second network" ferry net create old --subnet 10.6.0.0/24
{ echo flush ruleset && nft list ruleset; } >"$work/saved"
require "is removed after the rules were saved" ferry net rm old
require "and a machine starts" run late idle --net lan,ip=10.5.0.77
check "the saved rules load" nft -f "$work/saved"
check "the machine's filter returns" await rules_name 10.5.0.77
check "and the removed network's rules go" await not rules_name ferry-old
quiet ferry kill late

# ---- published ports ----
if grep -q 4294967295 /proc/self/uid_map; then # only root may change a packet's address
    require "a machine publishes ports" run web "net mode=echo ip=dhcp" --net lan -p 8007:7 -p 8007:7/udp -p 127.0.0.1:9007:7/udp
    check "at the host's address" await echoes tcp:192.168.4.10:8007
    places="tcp:127.0.0.1:8007 tcp:127.0.0.2:8007 udp:127.0.0.1:8007 udp:127.0.0.2:8007 udp:127.0.0.1:9007"
    ! ip -6 address show lo | grep -q ::1 || places="$places tcp6:[::1]:8007 udp6:[::1]:8007 udp6:[::1]:9007"
    for place in $places; do
        check "and at $place" await echoes "$place"
    done
    check "without route_localnet" setting br-lan/route_localnet 0
    check "the port is reserved" not can_listen 8007
    if ip -6 address show lo | grep -q ::1; then
        socat 'TCP6-LISTEN:8008,bind=[::1]' /dev/null &
        await sh -c 'ss -Hltn | grep -q :8008'
        says "a port whose clients another program would get at ::1 is refused" 1 "*8008*in use*" run other idle --net lan -p 8008:7
        kill $!
    fi
    check "the DNS server has none of the caller's variables" not grep -q HOME= "/proc/$(cat "$work/data/networks/lan/dnsmasq.pid")/environ"
    victim=$(helpers ferry-ports)
    kill -KILL "$victim"
    check "a relay that has crashed is replaced" await is_replaced ferry-ports 1 "$victim"
    check "and answers" await echoes tcp:127.0.0.1:8007
    check "the machine restarts with its ports" ferry restart web --timeout 1s
    check "which answer again" await echoes tcp:127.0.0.1:8007

    nft flush chain ip ferry-lan published
    check "the ports return after a flush of their chain" await echoes tcp:192.168.4.10:8007
    tap=$(ip -j link show master br-lan | jq -r '.[0].ifname')
    ip link set "$tap" down && ip link set "$tap" up
    says "a tap that was down is reported" 0 "*'web' are only reachable on localhost*ferry net up*" ferry net ls
    check "and repaired" ferry net up lan
    check "so the ports answer" await echoes tcp:192.168.4.10:8007
    ip route flush dev br-lan
    says "a lost route is reported" 0 "*route for bridge br-lan is missing*ferry net up*" ferry net ls
    check "and repaired, too" ferry net up lan
    check "so the guest answers" await echoes tcp:10.5.0.1:8007

    watchers=$(helpers ferry-firewall)
    # The watchers must not hold the lock of the networks while they are stopped.
    # shellcheck disable=SC2086
    flock "$work/data/networks" kill -STOP $watchers
    nft flush ruleset
    check "without the rules, localhost still answers" await echoes udp:127.0.0.1:8007
    check "but the relay lets no other client pose as the host" not echoes tcp:192.168.4.10:8007,connect-timeout=2
    check "also by UDP" not echoes udp:192.168.4.10:8007,sourceport=3000
    # shellcheck disable=SC2086
    kill -CONT $watchers
    check "with the rules, the other clients return" await echoes udp:192.168.4.10:8007,sourceport=3000

    echo 1 >/proc/sys/net/ipv4/conf/br-lan/route_localnet
    check "a repair" ferry net up lan
    check "resets the setting of version 0.3.0" setting br-lan/route_localnet 0
    kill -KILL "$(ferry ps --format json | jq '.[] | select(.name == "web") | .pid')"
    check "the port is free after the machine's sudden end" await can_listen 8007
    check "and the relay is gone" await has_helpers ferry-ports 0

    # The host plays the guest here, because the test guest only echoes.
    require "a network on the user's bridge" sh -ec 'ip link add br0 up type bridge; ip address add 10.9.0.1/24 dev br0
        ferry net create office --bridge br0 --nat --subnet 10.9.0.0/24'
    require "has a machine with published ports" run desk idle --net office,ip=10.9.0.5 -p 127.0.0.1:8100-8101:100-101
    ip address add 10.9.0.5/32 dev br0
    socat tcp-listen:100,bind=10.9.0.5,fork,reuseaddr exec:sha256sum &
    at_exit "kill $!"
    head -c 20000000 /dev/urandom >"$work/upload"
    uploads() { [ "$(socat -t 60 - tcp:127.0.0.1:8100 <"$work/upload")" = "$(sha256sum <"$work/upload")" ]; }
    check "a server sees the end of a client's stream, and answers then" await uploads
    is_reset() { python3 -c 'import socket; socket.create_connection(("127.0.0.1", 8101)).recv(1)' 2>&1 | grep -q ConnectionReset; }
    check "a closed port resets the client" is_reset
    quiet ferry kill desk
    nft flush ruleset
    check "that network's rules return, too" await quiet nft list table ip ferry-office
    check "it is removed" await ferry net rm office
fi

check "the last network is removed" await ferry net rm lan
check "and the watchers end" await has_helpers ferry-firewall 0
check "they leave no rules" test -z "$(nft list ruleset)"
check "and no forwarding" setting eth0/forwarding 0
finish
