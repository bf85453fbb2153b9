#!/bin/sh
# test: check kvm network
# A named network on a host with other things: routes, a bridge of the user, an unknown firewall. ferry harms none of them,
# says what is wrong, and repairs what it can.
. tests/lib/machine.sh
skip_all_without_taps
chmod 711 "$work" # for dnsmasq's user
export FERRY_DATA_DIR="$work/data"
at_exit 'rm -f "$work/data/networks/.watcher"; cat "$work"/data/networks/*/dnsmasq.pid | xargs -r kill'
quiet() { "$@" >/dev/null 2>&1; }
add_interface() { ip link add name "$1" up type veth peer name "far-$1" && ip link set "far-$1" up && ip address add "$2" dev "$1"; }
echo 0 >/proc/sys/net/ipv4/ip_forward

# ---- subnets ----
add_interface eth0 192.168.4.10/22
add_interface vpn0 100.64.0.2/30
ip route add default via 192.168.4.1
ip route add 10.0.0.0/8 via 100.64.0.1 table 52
says "a part of the LAN is refused" 1 "*192.168.6.0/24 overlaps*192.168.4.0/22 on eth0*" ferry net create one --subnet 192.168.6.0/24
says "and so is a part of a VPN's table" 1 "*10.0.0.0/8 on vpn0*routing table 52*" ferry net create one --subnet 10.1.0.0/24
require "ferry chooses a subnet, with a relative data directory" env -C "$work" FERRY_DATA_DIR=data ferry net create one
says "outside of both" 0 "*one *up *192.168.0.0/24*" ferry net ls
add_interface wlan0 192.168.0.77/24
says "a LAN that comes later is reported" 0 "*one *impaired*overlaps*wlan0*" ferry net ls
ip link delete br-one
says "and a start doesn't take it away" 1 "*192.168.0.0/24 overlaps*wlan0*" run late idle --net one
quiet ferry net rm one
ip route flush table 52
ip route add 172.16.0.0/12 via 100.64.0.1
says "a part of a larger route needs only a warning" 0 "warning:*overlaps*172.16.0.0/12*" ferry net create one --subnet 172.16.9.0/24
ip route add default via 100.64.0.1 table 52
ip rule add priority 5270 lookup 52
says "a VPN that takes the answers fails the check" 1 "*isn't routing 172.16.9.0/24 to br-one*ip rule add to 172.16.9.0/24 lookup main*" ferry net check one
ip rule add to 172.16.9.0/24 lookup main
check "until that rule is there" ferry net check one
ip rule delete priority 5270
ip route flush table 52
quiet ferry net rm one
seq 0 4999 | awk '{ printf "route add 5.%d.%d.0/24 via 100.64.0.1\n", $1 / 250, $1 % 250 }' | ip -batch -
says "a long list of routes doesn't hide the LAN" 1 "*overlaps*eth0*" ferry net create one --subnet 192.168.6.0/24
ip route flush root 5.0.0.0/8

# ---- the user's bridge ----
mac_of() { ip -json link show "$1" | jq -r '.[0].address'; }
bridge_up() { ip link add br0 up type bridge && ip address add 10.9.0.1/24 dev br0; }
bridge_up
before=$(mac_of br0)
require "a network on a bridge without ports" ferry net create office --bridge br0
require "a machine" run desk "net mode=echo ip=10.9.0.5" --net office
check "leaves the bridge's address alone" test "$(mac_of br0)" = "$before"
ip link delete br0
bridge_up
ip link add name eth1 address fc:00:00:00:00:01 up master br0 type veth peer name far-eth1
says "a new bridge lacks the machine" 0 "*office-0*'desk' isn't attached*ferry net up office*" ferry why desk --interval 10ms
check "until the network is repaired" ferry net up office
check "then it answers" await ping -c 1 -W 1 10.9.0.5
check "and the bridge has its card's address" test "$(mac_of br0)" = fc:00:00:00:00:01
says "it publishes no port there" 1 "*only*if this host is the guest's gateway*" run web idle --net office -p 8080:80
quiet ferry kill desk

# ---- after a reboot, the user has a bridge with the name of ferry's ----
check "a network, with the PATH of cron" env PATH=/usr/bin:/bin "$(command -v ferry)" net create home --subnet 10.6.0.0/24
says "is up, however the data directory is spelled" 0 "*home *up *" env FERRY_DATA_DIR="$work/./data/" ferry net ls
ip link delete br-home
ip link add br-home address 3c:00:00:00:00:01 up type bridge
says "a start doesn't take the user's bridge over" 1 "*'br-home' is in use by another program*" run guest idle --net home
check "the network is removed" ferry net rm home
check "but not that bridge" ip link delete br-home
ip link add vx-home type veth peer name far-home
says "nor is the user's tunnel taken over" 1 "*'vx-home' already exists*" ferry net create home --no-dhcp --vxlan 7 --peers 192.168.4.1
ip link delete vx-home
require "a network with a tunnel" ferry net create home --no-dhcp --vxlan 7 --peers 192.168.4.1
ip link delete br-home
check "keeps its own tunnel" ferry net up home
ip link delete br-home && ip link delete vx-home
ip link add vx-home type vxlan id 7 dstport 4789
tunnel=$(ip -details link show vx-home)
says "but refuses one that was made while it was down" 1 "*'vx-home' already exists*" run guest idle --net home
check "and is removed" ferry net rm home
check "without a change of that tunnel" test "$(ip -details link show vx-home)" = "$tunnel"
ip link delete vx-home

# ---- another firewall ----
nft 'table inet own { chain in { type filter hook input priority 0; policy drop; iif lo accept; ct state established accept; }
    chain on { type filter hook forward priority 0; policy drop; }; }'
nft list table inet own >"$work/rules"
says "ferry names the chains that drop" 0 "*DHCP requests*'inet own in'*outbound*'inet own on'*" ferry net create lan --nat --subnet 10.5.0.0/24
check "and changes none" test "$(nft list table inet own)" = "$(cat "$work/rules")"
says "doctor knows them" "$(ferry doctor >/dev/null 2>&1; echo $?)" "*network *'lan'*firewall may be dropping*'inet own on'*insert rule inet own on *" ferry doctor
says "the check fails" 1 "*the host is dropping*" ferry net check lan
ferry net ls --format json | jq -r '.[] | select(.name == "lan") | .differences[].action' >"$work/lines"
check "the lines that ferry prints" sh -e "$work/lines"
says "open the firewall" 0 "*allows guest traffic" ferry net check lan
nft delete table inet own

nft 'table ip filter { chain DOCKER-USER { }; chain FORWARD { type filter hook forward priority 0; policy drop; jump DOCKER-USER; }; }'
has_openings() { nft list table ip filter | grep -q br-lan; }
require "a machine starts after Docker" run stray "net mode=rtt proto=icmp ip=10.5.0.9 peer=10.5.0.1 seconds=9999 lost=99999 interval_us=200000" --net lan,ip=10.5.0.5
check "and opens Docker's chain" has_openings
says "the setting" 0 off ferry net firewall off
check "takes that back" not has_openings
says "then ferry only says what is needed" 0 "*warning:*dropping*'ip filter FORWARD'*" ferry net up lan
quiet ferry net firewall auto
check "until it may again" has_openings
nft 'table ip filter { chain ufw-before-forward { }; chain INPUT { }; chain OUTPUT { }; }'
require "ufw starts, too" ferry net up lan
opens() { nft list chain ip filter "$1" | grep br-lan; }
check "its opening serves both" opens FORWARD
check "and none in Docker's chain bypasses its rules" not opens DOCKER-USER
nft delete table ip filter

# ---- dropped packets ----
explains() { ferry why stray --interval 10ms | tr '\n' ' ' | grep "10.5.0.9 instead of 10.5.0.5.*([1-9].* dropped.*ip=10.5.0.9"; }
check "ferry why explains the filter's drops" await explains
quiet ferry kill stray

# ---- published ports ----
require "a machine has a port in the default network" run slow idle --net user -p 8006:7/udp --rm
helpers=$(pgrep --ns $$ --nslist net -x 'ferry-(user-net|relay)')
# shellcheck disable=SC2086 # several processes
{
    require "its helpers are slow" kill -STOP $helpers
    { sleep 1 && kill -CONT $helpers; } 2>/dev/null &
}
quiet ferry kill slow
check "the port is free when the machine has ended" [ -z "$(ss -Hnlu sport = 8006)" ]
if grep -q 4294967295 /proc/self/uid_map; then # only root may change a packet's address
    echoes() { [ "$(echo hello | socat -t 1 - "$1")" = hello ]; }
    steady=udp:192.168.4.10:8007,sourceport=3000 # a client that keeps its socket
    quiet echoes $steady
    require "a machine publishes ports" run web "net mode=echo ip=dhcp" --net lan,ip=10.5.0.6 -p 8007:7/udp -p 127.0.0.1:9000-9001:6-7/udp
    check "at the host's address" await echoes udp:192.168.4.10:8007
    check "also for a client that has asked too early" await echoes $steady
    check "and at localhost" await echoes udp:127.0.0.1:9001
    check "which other addresses don't have" not echoes udp:192.168.4.10:9001
    says "a port has one machine" 1 "*port 8007 *in use by machine 'web'*" run thief idle --net lan -p 8007:7/udp
    says "also with --net user" 1 "*port 8007 *in use by machine 'web'*" run thief idle --net user -p 8007:7/udp
    nft list ruleset >"$work/saved"
    check "saved rules load at the next boot" unshare --net nft -f "$work/saved"
    kill -KILL "$(ferry ps --format json | jq '.[] | select(.name == "web") | .pid')"
    is_free() { [ -z "$(ss -Hnlu sport = 8007)" ]; }
    await is_free
    socat udp-recvfrom:8007,fork exec:cat &
    at_exit "kill $!"
    check "after the machine's sudden end, the port is the host's again" await echoes udp:192.168.4.10:8007
    require "another machine gets its address" run heir "net mode=echo ip=dhcp" --net lan,ip=10.5.0.6
    require "and answers there" await echoes udp:10.5.0.6:7
    quiet ferry pause heir
    check "but doesn't get its clients" await echoes $steady
    quiet ferry kill heir

    # The host's DNS server is a guest. It is enough that queries leave for its address.
    echo "nameserver 10.6.0.53" >"$work/resolv.conf"
    require "the host has another DNS server" mount --bind "$work/resolv.conf" /etc/resolv.conf
    require "which is in a network" ferry net create names --nat --subnet 10.6.0.0/24
    nft 'table ip queries { chain sent { type filter hook postrouting priority 0; ip daddr 10.6.0.53 udp dport 53 counter; }; }'
    asks() { printf '\1\1\1\0\0\1\0\0\0\0\0\0\1a\7example\0\0\1\0\1' | "$@"; }
    check "the sockets of --net user don't reach it" not asks setpriv --reuid 65534 --regid 65534 --clear-groups socat -u - udp:10.6.0.53:53
    is_passed_on() { asks socat -u - udp:10.6.0.1:10053 && nft list table ip queries | grep -q 'packets [1-9]'; }
    check "but the queries of a named network do" await is_passed_on
    quiet ferry net rm names
    umount /etc/resolv.conf
fi

check "the network is removed" await ferry net rm lan
check "also that on the bridge" await ferry net rm office
echo 1 >/proc/sys/net/ipv4/ip_forward
check "NAT needs no setting that is on already" unshare --mount sh -ec 'mount --bind -o ro /proc/sys /proc/sys
    ferry net create lan --nat; ferry net rm lan'
check "and a router stays one" test "$(cat /proc/sys/net/ipv4/conf/eth0/forwarding)" = 1
finish
