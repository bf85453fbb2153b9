#!/bin/sh
# test: check kvm namespaces
# A guest that migrates to a network with other addresses is made to ask DHCP again, and the user is told. In the same subnet,
# the guest keeps its link and its gateway.
. tests/lib/separate_hosts.sh
skip_all_without_taps
chmod 711 "$work" # for dnsmasq's user

require "three hosts have a network" separate_hosts_start
# Each host has networks of its own.
cat >"$work/fake-ssh/ferry" <<END
#!/bin/sh
FERRY_DATA_DIR=\$FERRY_RUNTIME_DIR.data exec $(command -v ferry) "\$@"
END
chmod +x "$work/fake-ssh/ferry"
hash -r
networks_remove() {
    local host
    for host in 1 2 3; do
        on $host kill web
        on $host net rm lan
    done >/dev/null 2>&1
}
at_exit networks_remove
for host in 1 2; do
    require "host $host has a subnet" on $host net create lan --nat --subnet 10.5.0.0/24
done
require "host 3 has another one" on 3 net create lan --nat --subnet 10.6.0.0/24
gateway_mac() { ip -n "$net-$1" -json link show br-lan | jq -r '.[0].address'; }
check "the same subnet has the same gateway" test "$(gateway_mac 1)" = "$(gateway_mac 2)"

link_is() { on "$1" info web --format json | jq -e --arg link "$2" '.devices | any(.link == $link)'; } # HOST up|down
log_has() { on "$1" logs --vmm web | grep -q "$2"; }
require "a machine runs there" on 1 run "$GUEST" --name web --detach --memory 32M --append "test=net ip=dhcp" --net lan
await grep -q "net ready" "$work/1/web/console.log"
address=$(on 1 net inspect lan --format json | jq -r '.machines[0].ip')

# As a bridge of the user, or of an earlier version.
ip -n "$net-2" link set br-lan address 02:00:00:00:00:02
ip netns exec "$net-2" nft 'table bridge seen { counter answers { }; chain out { type filter hook output priority 0
    arp operation reply arp saddr ip 10.5.0.1 arp saddr ether 02:00:00:00:00:02 counter name answers; }; }'
gateway_has_answered() { ! ip netns exec "$net-2" nft list counter bridge seen answers | grep -q 'packets 0 '; }
on 1 migrate web 2 >"$work/said" 2>&1
check "a migration within the subnet keeps the address" not grep "will change from" "$work/said"
check "but warns that the two networks are separate" grep "note: .*connections on net0 will hang" "$work/said"
check "a gateway with another MAC address introduces itself" await gateway_has_answered
check "and the link stays up" not log_has 2 "taking the link down"

says "the plan names another subnet" 0 "*net0 will change from $address/24 (gateway 10.5.0.1) to 10.6.0.*/24 (gateway 10.6.0.1)*" \
    on 2 migrate web 3 --dry-run
ip -n "$net-3" link del br-lan 2>/dev/null
says "a dry run says what it can't try" 0 "*network 'lan' is down on the destination*" on 2 migrate web 3 --dry-run
check "and brings no network up" not ip -n "$net-3" link show br-lan
on 3 net up lan >/dev/null
ip -n "$net-3" link set br-lan mtu 1400
says "and a smaller MTU" 0 "*MTU on net0 will drop from 1500 to 1400*" on 2 migrate web 3 --dry-run
ip -n "$net-3" link set br-lan mtu 1500
says "a network without the features that the guest uses is refused" 1 "*offload or MTU features on net0*--offline*" \
    on 2 migrate web 3 --net net0=user
on 1 run "$GUEST" --name fixed --detach --memory 32M --append test=idle --net lan,ip=10.5.0.9 >/dev/null
says "an address that the card would keep is checked, too" 1 "*net0: *ip=10.5.0.9*" on 1 migrate fixed 3 --dry-run --net net0=lan
on 1 kill fixed >/dev/null
on 1 rm fixed >/dev/null
# The time without a link counts only while the guest runs.
on 2 pause web >/dev/null
says "so does the migration" 0 "*net0 will change from*" on 2 migrate web 3
check "the link is down" link_is 3 down
# The guest hasn't noticed yet, so the next host continues, although its addresses are no news to the machine.
on 1 net rm lan >/dev/null
on 1 net create lan --nat --subnet 10.6.0.0/24 >/dev/null
check "the machine migrates on" on 3 migrate web 1
check "the link is still down" link_is 1 down
on 1 resume web >/dev/null
check "and comes back" await link_is 1 up
finish
