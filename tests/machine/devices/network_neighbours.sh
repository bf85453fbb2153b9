#!/bin/sh
# test: check kvm network
# What other computers notice of a network with NAT: while its rules are missing, and as ports of the same bridge.
. tests/lib/machine.sh
skip_all_without_taps
chmod 711 "$work" # for dnsmasq's user
export FERRY_DATA_DIR="$work/data"
at_exit 'rm -f "$work/data/networks/.watcher"; cat "$work"/data/networks/*/dnsmasq.pid | xargs -r kill'
quiet() { "$@" >/dev/null 2>&1; }
echo 0 >/proc/sys/net/ipv4/ip_forward

at() { nsenter -t "$(cat "$work/$1.pid")" -n sh -ec "$2"; } # COMPUTER COMMAND
computer() {                                                 # NAME ADDRESS GATEWAY; the host's end has the same name
    unshare -n sleep 100000 >/dev/null 2>&1 &
    echo $! >"$work/$1.pid"
    at_exit "kill $!"
    await grep -qx sleep /proc/$!/comm && ip link add name "$1" up type veth peer name eth0 netns $! &&
        at "$1" "ip address add $2/24 dev eth0; ip link set eth0 up; ip route add default via $3"
}
echoes() { [ "$(at "$1" "{ echo hello; sleep 0.3; } | socat -t 1 - $2" 2>/dev/null)" = hello ]; } # COMPUTER ADDRESS
# The server at the computer `far` answers with the client's address.
is_seen_as() { [ "$(at "$1" "socat -u tcp:192.0.2.2:99,connect-timeout=2 -" 2>/dev/null)" = "$2" ]; }
has_passed() { ferry logs "$1" | grep -q "test=net .*result=pass"; }

require "another computer" computer far 192.0.2.2 192.0.2.1
ip address add 192.0.2.1/24 dev far
ip route add default via 192.0.2.2
nsenter -t "$(cat "$work/far.pid")" -n socat tcp-listen:99,fork,reuseaddr system:'echo $SOCAT_PEERADDR' &
at_exit "kill $!"

# ---- while the rules are missing ----
signal_watchers() {
    local pid
    for pid in $(pgrep -x ferry-firewall); do
        # They must not hold the lock of the networks while they are stopped.
        ! grep -qsz "^FERRY_RUNTIME_DIR=$work/" "/proc/$pid/environ" || flock "$work/data/networks" kill "-$1" "$pid"
    done
}
has_sent() { nft list chain inet host arrivals | grep -q "$1 counter packets [1-9]"; }
has_heard() { grep -qx "$1" "$work/heard"; }

if grep -q 4294967295 /proc/self/uid_map; then # only root may change a packet's address
    require "a network" ferry net create lan --nat --subnet 10.5.0.0/24
    require "a machine with a published port" run web "net mode=echo ip=10.5.0.5" --net lan,ip=10.5.0.5 -p 8007:7
    require "which answers" await echoes far tcp:192.0.2.1:8007
    require "a computer that plays a guest" computer guest 10.5.0.6 10.5.0.1
    ip link set guest master br-lan
    mkfifo "$work/words"
    at far "socat - tcp:192.0.2.1:8007" <"$work/words" >"$work/heard" 2>&1 &
    exec 5>"$work/words"
    echo before >&5
    require "a client has a connection" await has_heard before

    signal_watchers STOP
    require "the host's own firewall, which tracks connections, is loaded" nft -f - <<'END'
flush ruleset
table inet host {
    chain arrivals {
        type filter hook prerouting priority filter
        ct state established tcp dport 8007 counter
        tcp sport 4000 counter
        udp dport 98 counter
    }
}
END
    (echo meanwhile >&5)
    at far "echo newcomer | socat -t 5 - tcp:192.0.2.1:8007,sourceport=4000" >>"$work/newcomer" 2>&1 5>&- &
    # Without NAT, the answer finds no way back.
    at far "nft 'table ip far { chain in { type filter hook input priority 0; udp dport 98 ip saddr 10.5.0.6 drop; }; }'"
    echoes guest udp:192.0.2.2:98,sourceport=3001
    require "the client's packets arrive" await has_sent "dport 8007"
    require "and those of a new client" await has_sent "sport 4000"
    require "and a guest's" await has_sent "dport 98"
    require "a stranger reaches a port that isn't published" await echoes far udp:10.5.0.5:7,sourceport=3000
    signal_watchers CONT
    require "the rules return" await quiet nft list table ip ferry

    check "the client's connection has survived" await has_heard meanwhile
    check "the new client gets through" await grep -qx newcomer "$work/newcomer"
    check "the stranger is shut out" not echoes far udp:10.5.0.5:7,sourceport=3000
    nsenter -t "$(cat "$work/far.pid")" -n socat udp-recvfrom:98,fork exec:cat 5>&- &
    at_exit "kill $!"
    check "the guest's flow gets its NAT" await echoes guest udp:192.0.2.2:98,sourceport=3001
    exec 5>&-
    quiet ferry kill web
    check "the network is removed" ferry net rm lan
fi

# ---- another port of the user's bridge ----
ip link add br0 up type bridge && ip address add 10.9.0.1/24 dev br0
require "a network with NAT on the user's bridge" ferry net create office --bridge br0 --nat --subnet 10.9.0.0/24 --no-dhcp
require "a machine that chooses its own address" run desk "net mode=echo ip=10.9.0.5" --net office
require "another computer joins the bridge" computer other 10.9.0.7 10.9.0.1
ip link set other master br0
require "and reaches the machine" await echoes other udp:10.9.0.5:7

guest_reaches_far() {
    at far "ip route add blackhole 10.9.0.6" &&
        run "$1" "net mode=rtt ip=10.9.0.6 gateway=10.9.0.1 peer=192.0.2.2 proto=icmp seconds=1 lost=1000" --net office
    await has_passed "$1" && at far "ip route delete 10.9.0.6"
}
check "a guest has a way out" guest_reaches_far first
check "a host that is no router doesn't become one for the other port" not at other "ping -c 1 -W 1 192.0.2.2"
check "nor to it" not at far "ping -c 1 -W 1 10.9.0.7"
check "the network passes its check" ferry net check office

echo 1 >/proc/sys/net/ipv4/ip_forward
require "the host becomes a router" ferry net up office
check "the other port's packets keep their address" await is_seen_as other 10.9.0.7
check "and it can be reached" await at far "ping -c 1 -W 1 10.9.0.7"
check "the guest can't" not echoes far udp:10.9.0.5:7
check "except from the host" await ping -c 1 -W 1 10.9.0.5
check "and from the bridge" await echoes other udp:10.9.0.5:7
require "the user's firewall overwrites the packets' marks" nft -f - <<'END'
table ip marks {
    chain early { type filter hook prerouting priority mangle; meta mark set 5; }
    chain late { type filter hook postrouting priority mangle; meta mark set 6; }
}
END
check "a guest still has its NAT" guest_reaches_far second
check "and its protection" not echoes far udp:10.9.0.5:7
{ echo flush ruleset && nft list ruleset; } >"$work/saved"
check "the rules can be saved and loaded" nft -f "$work/saved"
quiet ferry kill desk
check "the network is removed" await ferry net rm office
finish
