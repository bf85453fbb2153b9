#!/bin/sh
# test[host]: check kvm namespaces -- host docker
# test[cluster]: check kvm namespaces -- cluster docker
# test[ufw]: soak kvm namespaces -- host ufw nft
# test[ufw-legacy]: soak kvm namespaces -- host ufw legacy
# test[firewalld]: soak kvm namespaces -- host firewalld
# test[cluster-ufw]: soak kvm namespaces -- cluster ufw nft
# test[cluster-firewalld]: soak kvm namespaces -- cluster firewalld
# Who may reach whom, on a single host and in a cluster: on an empty host, after Docker has started there, and with Debian's
# ufw and firewalld. After the last `ferry net rm`, the host is as it was.
#
#     lan -- eth0 [host 1] eth1 -- card2        br1 (the user's) -- desk        docker0 -- box
security=
. tests/lib/cluster_networks.sh
. tests/lib/firewalls.sh
mode=${1:-host} firewall=${2:-docker}
# Only root may change a packet's address, as the rules of published ports do, and only root mounts over /usr.
grep -q 4294967295 /proc/self/uid_map || skip_all "who may reach whom" "it needs root"

there() {
    FERRY_DATA_DIR=$work/ferry1 FERRY_RUNTIME_DIR=$work/run1 LD_PRELOAD=$stand_in \
        nsenter --target "$(cat "$work/init1")" --pid --mount --net "$@"
}

# $port: the host's own ports, which ufw and firewalld close. $box: a container, which only Docker lets out.
table() {
    python3 tests/lib/reach_table.py "$work" $places <<END
         nat   nat2  other closed tenant bridged host  lan   card2 desk  box   to-nat to-closed
nat      .     yes   -     -      -      -       $port yes   yes   -     -     .      yes
nat2     yes   .     -     -      -      -       .     yes   .     -     -     .      .
other    -     -     .     -      -      -       $port yes   yes   -     -     yes    yes
closed   -     -     -     .      -      -       $port -     -     -     -     -      .
tenant   -     -     -     -      .      -       -     -     -     -     -     -      -
bridged  -     -     -     -      -      .       .     -     -     yes   -     .      .
host     yes   .     yes   yes    yes    -       .     yes   yes   -     yes   yes    yes
lan      -     -     -     -      -      -       $port .     -     -     -     yes    yes
card2    -     -     -     -      -      -       $port -     .     -     -     yes    yes
desk     -     -     -     -      -      yes     -     -     -     .     -     -      -
box      -     -     -     -      -      -       $port $box  $box  -     .     yes    yes
END
}
place() { places="$places $1=/run/netns/$net-$2,$3"; } # NAME NAMESPACE ADDRESS[,DATA]

computer() { # NAME INTERFACE-OF-THE-HOST ADDRESS [GATEWAY]
    namespace_add "$1" && ip -n "$net-1" link add name "$2" up type veth peer name eth0 netns "$net-$1" &&
        printf '%s\n' "link set eth0 up" "address add $3/24 dev eth0" ${4:+"route add default via $4"} | ip -n "$net-$1" -batch - &&
        place "$1" "$1" "$3"
}
container() { computer box veth0 172.17.0.2 172.17.0.1 && there ip link set veth0 master docker0; }

# The neighbours send everything through the host.
surroundings() {
    place host 1 10.77.0.1
    place lan hub 10.77.0.254
    there sh -c 'echo 0 >/proc/sys/net/ipv4/ip_forward' && hub sh -c 'echo 0 >/proc/sys/net/ipv4/ip_forward' &&
        hub ip route add default via 10.77.0.1 && there ip route add default via 10.77.0.254 &&
        computer card2 eth1 172.20.0.9 172.20.0.1 && there ip address add 172.20.0.1/24 dev eth1 &&
        computer desk eth2 10.9.0.2 && there ip link add br1 up type bridge && there ip link set eth2 master br1
}

host_state() {
    there sh -c 'nft --stateless list ruleset; ! command -v iptables-legacy || iptables-legacy -S
        grep . /proc/sys/net/ipv4/conf/*/forwarding /proc/sys/net/ipv4/conf/*/route_localnet
        ip -brief link | cut -d " " -f 1; ip -4 route show table all; ip rule; grep -rs br- /etc/ufw/user.rules /etc/firewalld/zones/*.xml' 2>/dev/null
    return 0
}
is_as_before() { host_state | diff "$work/before" -; }

if [ "$mode" = cluster ]; then
    require "a cluster" hosts_start 2 1
    create() { on 1 net create --cluster --no-encryption "$@"; }
    start() { net_guest "$1" "$2" "ip=dhcp mode=echo" --host "h${3:-1}"; }
    is_ready() { prints "$1" "net ready"; }
    remove() { on 1 vm delete "$@" --wait; }
    far=2
else
    network_start 1
    require "a host" host_processes 1
    create() { there ferry net create "$@"; }
    start() { there ferry run "$guest" --name "$1" --detach --memory 32M --append "test=net ip=${4:-dhcp} mode=echo" --net "$2"; }
    is_ready() { there ferry logs "$1" | grep -q "net ready"; }
    remove() { there ferry kill "$@" && there ferry rm "$@"; }
    far=1
fi
require "it has neighbours" surroundings
port=- box=-
case $firewall in
docker) port=yes ;;
ufw) require "ufw starts" ufw_start "$3" ;;
firewalld) require "firewalld starts" firewalld_start br1 ;;
esac
if [ "$firewall" != docker ]; then
    there ip link add docker0 up type bridge && there ip address add 172.17.0.1/16 dev docker0
    require "a container" container
fi
host_state >"$work/before"

require "a network with NAT" create nat --nat --subnet 10.1.0.0/24
if [ "$firewall" = docker ]; then
    require "and a machine with a published port" start nat nat,udp=5001:7
    require "which starts" await is_ready nat
    if [ "$mode" = host ]; then
        known=$places
        require "a VPN comes up later" computer vpn vpn0 10.200.0.9 10.200.0.1
        there ip address add 10.200.0.1/24 dev vpn0
        check "the LAN doesn't reach it" python3 tests/lib/reach_table.py "$work" $places <<END
     vpn
host yes
lan  -
END
        there ip link delete vpn0
        places=$known
    fi
    quiet remove nat
    check "the network is removed" await there ferry net rm nat
    check "and the empty host is as it was" await is_as_before
    require "the network is made again" create nat --nat --subnet 10.1.0.0/24
fi
require "a second one" create other --nat --subnet 10.2.0.0/24
require "and one without NAT" create closed --subnet 10.3.0.0/24
networks="nat other closed" machines="nat nat2 other closed"
add_guest() { # NAME NETWORK ADDRESS [HOST [THE-GUEST'S-ADDRESS]]
    require "the machine $1" start "$1" "$2,ip=$3" "${4:-1}" "$5"
    place "$1" "${4:-1}" "$3,ferry${4:-1}"
}
add_guest nat nat,udp=5001:7 10.1.0.5
add_guest nat2 nat 10.1.0.6 $far
add_guest other other 10.2.0.5
add_guest closed closed,udp=5002:7 10.3.0.5
places="$places to-nat=nat@10.77.0.1:5001 to-closed=closed@10.77.0.1:5002"
if [ "$mode" = cluster ]; then
    quiet on 1 cluster tenant set acme
    require "a tenant's network" create acme --nat --tenant acme --subnet 10.4.0.0/24
    require "with a machine" net_guest tenant acme,ip=10.4.0.5 "ip=dhcp mode=echo" --tenant acme --host h1
    place tenant 1 10.4.0.5,ferry1
    networks="$networks acme" machines="$machines acme/tenant"
else
    require "a network on the user's bridge" create office --bridge br1
    add_guest bridged office 10.9.0.5 1 10.9.0.5
    networks="$networks office" machines="$machines bridged"
fi
for machine in $machines; do
    require "$machine has its address" await is_ready "$machine"
done
check "the table holds" table
[ "$firewall" != docker ] || check "saved rules load at the next boot" there sh -c 'nft list ruleset | unshare --net nft -f -'

case $firewall in
docker)
    require "Docker starts later" docker_start
    require "with a container" container
    box=yes
    is_repaired() { [ "$(there nft list chain ip filter DOCKER-USER | grep -c 'ifname "br-')" = "$1" ] && ! there nft list table ip ferry; }
    if [ "$mode" = host ]; then openings=6; else openings=8; fi
    check "the networks are repaired" await is_repaired $openings
    ;;
ufw) check "ufw reloads" there ufw reload ;;
firewalld) check "firewalld reloads" there firewall-cmd --reload ;;
esac
check "the table still holds" table
check "and the check agrees" there ferry net check nat

quiet remove $machines
for network in $networks; do
    check "the network $network is removed" await there ferry net rm "$network"
done
if [ "$firewall" = docker ]; then
    has_only_docker() { ! host_state | grep 'ferry\|br-\|/forwarding:[^1]' && host_state | grep -q 'policy drop'; }
    check "only Docker's changes stay" await has_only_docker
else
    names_bridge() { host_state | grep 'br-'; }
    check "no rule names a bridge of ferry" await not names_bridge
    [ "$firewall" != firewalld ] || quiet there firewall-cmd --reload # it keeps the chains of an unused zone until then
    check "the host is as it was" await is_as_before
fi
finish
