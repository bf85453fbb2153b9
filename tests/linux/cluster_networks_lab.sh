#!/bin/sh
# test: soak lab alone limit=2000
# A cluster's networks with WireGuard and a VLAN, which not each kernel has. Stock Linux keeps a TCP connection while each of
# three hosts is drained, and a capture between the hosts shows none of its text.
[ -n "$LAB_HOST" ] || exec scripts/lab --cpus 1 --memory 4G --file "$(command -v wg)" --file "$(command -v dnsmasq)" -- "$0"
security=
. tests/lib/cluster_networks.sh
for module in wireguard vxlan 8021q nft_meta_bridge nft_masq nft_nat nft_ct nft_chain_nat; do modprobe $module; done # slow here
lease_times="--lease 300s --deadline 240s --stop 10s --renew 20s"
election_times="--heartbeat 2s --election 10s-20s"

# In a slow lab, a TLS handshake can take longer than a joining ferryd waits.
has_joined() {
    ferryd_runs "$1" || ferryd_start "$1" --join "$(on 1 cluster token --quiet)@$(member_address 1)"
    sleep 2
    hosts_alive "$1"
}
require "a cluster" hosts_start 1
for members in 2 3; do
    network_add "$members" && host_processes "$members" && echo 1 >"$work/boot$members"
    require "host $members joins" await has_joined "$members"
done
require "an encrypted network" on 1 net create shop --cluster --nat
says "carries its largest frame between all hosts" 0 "*1350-byte frames can be sent*(3)" on 1 net check shop

# ---- a VLAN ----
require "the hosts have a second interface" office_start
require "a network on a VLAN there" on 1 net create office --cluster --uplink eth1 --vlan 30
require "its machine" net_guest desk office "ip=10.8.0.5 mode=echo" --wait
inside office ip link add link br0 name br0.30 up type vlan id 30
inside office ip address add 10.8.0.1/24 dev br0.30
check "is reached in that VLAN" await inside office ping -c 1 -W 1 10.8.0.5
check "it migrates" on 1 vm migrate desk --wait
check "and is still reached" await inside office ping -c 1 -W 1 10.8.0.5
check "but not without the tag" not inside office ping -c 2 -W 1 -I br0 10.8.0.5
says "the check passes there, too" 0 "*1500-byte frames can be sent*(3)" on 1 net check office
quiet on 1 vm delete desk --wait

# ---- Linux ----
cp "$build/linux/vmlinuz" "$build/linux/initramfs.cpio.gz" "$shared"
linux() { # NAME NETWORK SCRIPT
    on 1 vm create "$1" --kernel "$shared/vmlinuz" --initrd "$shared/initramfs.cpio.gz" --memory 160M --net "$2" \
        --restart never --append "console=ttyS0 quiet ferry.ip=dhcp ferry.mode=cmd64=$(echo "$3" | base64 | tr -d '\n')" --wait
}
require "Linux as a server" linux web shop,open=tcp:7 'echo "mtu $(cat /sys/class/net/eth0/mtu)"; nc -l -p 7 -e cat'
require "has the network's MTU" await prints web "mtu 1350"
# The server accepts one connection. Each line needs several frames.
require "Linux as its client" linux client shop 'text=$(printf "%03000d" 0)-secret
    i=0; while sleep 1; do i=$((i + 1)); echo "$i $text"; done | nc web 7 |
    { i=0; while read -r line; do i=$((i + 1)); [ "$line" = "$i $text" ] || break; echo "line $i is back"; done; }'
last_line() { on 1 vm logs client | sed -n 's/.*line \([0-9]*\) is back.*/\1/p' | tail -n 1; }
has_line() { [ "$(last_line)" -ge "$1" ]; }
talks() { await prints client "is back" && await has_line $(($(last_line) + 3)); }
require "the client reaches the server by name" talks
require "on another host" test "$(host_of web)" != "$(host_of client)"

ip netns exec "$net-hub" socat -u "INTERFACE:m$(host_of web)" "CREATE:$work/between" &
between=$!
ip netns exec "$net-$(host_of web)" socat -u INTERFACE:vx-shop "CREATE:$work/within" &
within=$!
has_captured() { [ "$(wc -c <"$work/between")" -gt 20000 ] && grep -q 0-secret "$work/within"; }
check "a capture within a host shows the text" await has_captured
check "more lines pass" talks
kill $between $within
invariant "a capture between the hosts doesn't" not grep -q 0-secret "$work/between"

for i in 1 2 3; do
    require "host $i is drained" on 1 cluster drain "h$i" --wait
    require "the connection goes on" talks
    quiet on 1 cluster undrain "h$i"
done
quiet on 1 vm delete web client --wait

# ---- keys ----
key() { inside 2 wg show ferry-wg public-key; }
old=$(key)
ferryd_kill 2
ferryd_start 2
check "the network works after a restart of ferryd" await on 1 net check shop
check "with the same key" test "$(key)" = "$old"
inside 2 ip link delete ferry-wg
check "a host that has lost its key, as by a reboot, is reached again" await on 1 net check shop
knows_old_key() { inside 1 wg show ferry-wg peers | grep -qF "$old"; }
check "and the others forget the old key" not knows_old_key
check "the network is removed" await on 1 net rm shop
check "and WireGuard with it" await not inside 2 ip link show ferry-wg
finish
