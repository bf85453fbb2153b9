#!/bin/sh
# test: quick kvm namespaces
# A cluster's networks: addresses and names in the records, a host that joins later, hostile guests, ports, tenants, uplinks.
security=
. tests/lib/cluster_networks.sh

mkdir "$work/pool"
use_own_pool "$work/pool"
truncate -s 1M "$work/raw"
facts 1 --host-pool "disks=$work/pool"
quiet "$ferry" image import "$work/raw" --name own --image-dir "$work/images1" --quiet
require "a cluster" hosts_start 1
create() { on 1 net create --cluster --no-encryption "$@"; }
stopped() { on 1 vm create --kernel /dev/null --stopped "$@"; }
if ! command -v wg >/dev/null || ! hub ip link add trial type wireguard 2>/dev/null; then
    says "without WireGuard, a network is refused" 1 "*can't*WireGuard*--no-encryption*" on 1 net create shop --cluster
fi
require "a network" create shop --nat --subnet 10.5.0.0/24
says "exists once" 1 "*already exists*" create shop
says "and so does its subnet" 1 "*overlaps*'shop'*" create more --subnet 10.5.0.128/25
says "the hosts keep their addresses" 2 "*address of host 'h1'*" create more --subnet 10.77.0.0/25
check "no host sets it up without a machine" not inside 1 ip link show br-shop

# ---- addresses ----
require "a network with five addresses" create tiny --subnet 10.6.0.0/29
jobs=
for i in 1 2 3 4 5 6; do
    stopped "t$i" --net tiny >>"$work/tiny" 2>&1 &
    jobs="$jobs $!"
done
wait $jobs
addresses() { on 1 net inspect tiny --format json | jq -r '[.machines[].ip[7:]] | sort | join(" ")'; }
says "simultaneous requests get different addresses" 0 "2 3 4 5 6" addresses
check "until none is left" grep -q "no free addresses in 10.6.0.0/29" "$work/tiny"
says "a network with machines stays" 1 "*has a NIC*" on 1 net rm tiny
require "a machine" net_guest shop_db shop,ip=10.5.0.9 "ip=dhcp mode=echo" --host h1
check "gets its address and the MTU" await prints shop_db "net ready.* ip=10.5.0.9 .*mtu=1450"
says "two names can't become one host name" 1 "*same hostname*'shop_db'*" stopped shop-db --net shop
says "an address has one owner" 1 "*address 10.5.0.9 is in use by machine 'shop_db'*" stopped thief --net shop,ip=10.5.0.9
says "also a MAC address" 1 "*address * is in use by machine 'shop_db'*" stopped thief --net "shop,mac=$(machine_field shop_db 'cards[0].mac')"

# ---- a client host joins later ----
FERRY_DATA_DIR=$work/ferry1 python3 -B tests/cluster/guest_ports.py guest "$build/tests/machine/devices/user_wire" \
    "$(cat "$work/init1")" >"$work/early" &
early=$!
require "a guest on the default network is already running" await test -s "$work/early"
network_add 2
inside 2 ip address add 10.77.0.102/24 dev eth0
inside 2 ip address add 198.51.100.2/32 dev eth0
facts 2 --migration-ports 7200-7210 --listen-client 0.0.0.0:7005 --listen-client only-on-h2:7006 --metrics 10.77.0.2:7002
members=2
echo 1 >"$work/boot2" && host_processes 2
echo "10.77.0.102 only-on-h2" | cat /etc/hosts - >"$work/names"
nsenter --target "$(cat "$work/init2")" --pid --mount mount --bind "$work/names" /etc/hosts
ferryd_start 2 --join "$(on 1 cluster token --quiet)@$(member_address 1)" --role client
require "a client host joins" await hosts_alive 2
obstacle_on() { on "$1" cluster api vm.check_restart name=shop_db here=true --format json | jq -r '"[\(.obstacle)]"'; }
says "a machine could restart there, although that host has no part of its network yet" 0 "\[\]" obstacle_on 2
check "the trial sets nothing up" not inside 2 ip link show br-shop
require "it starts a machine" net_guest evil shop "ip=dhcp mode=echo" --host h2 --wait
check "its machines reach those of the other host by name" pings client shop 2 shop-db.shop.internal
says "the check passes" 0 "*1450-byte frames can be sent*(2)" on 1 net check shop
says "no forged frame arrives" 0 "own-arp own-dhcp" sends forged evil shop_db
has_ports() { [ "$(sends ports evil shop_db)" = "$1" ]; }
check "ports are closed" on 1 set shop_db --net "net0,open=tcp:22@$(address_of evil),open=udp:53@10.5.0.3"
check "while the machine runs" await has_ports "tcp22 tcp-answer"
says "no fragment replaces the flags of TCP" 0 "offset1400" sends fragments evil shop_db
says "a wrong rule is refused" 2 "*invalid rule 'open=*" on 1 set shop_db --net net0,open=ssh

# ---- the cluster's own ports ----
as_guest() { nsenter --net="$(cat "$work/early")" python3 -B tests/cluster/guest_ports.py "$@"; }
has_learned() { [ "$(as_guest closed 10.77.0.2 7100 7200)" = 7200 ]; }
check "the new host's migration ports are closed to that guest" await has_learned
says "as are its other cluster ports, but no others" 0 "7000 7001 7001/udp 7210" \
    as_guest closed 10.77.0.2 7000 7001 7001/udp 7002 7210 7211 8080 8443
says "a wildcard listener is closed on every private address" 0 7005 as_guest closed 10.77.0.102 7001 7005
says "so is one whose name only its own host can resolve" 0 7006 as_guest closed 10.77.0.102 7006
check "but a client host can't close other public addresses" jq -e 'has("198.51.100.2") | not' "$work/ferry1/closed-ports-v1.json"
require "a machine sends to its host's heartbeat port" net_guest mover user,allow=private,allow=host \
    "mode=rtt peer=10.77.0.1 port=7001 seconds=3600 interval_us=100000" --host h1 --wait
is_rejected_on() { grep -q "blocked guest access to 10.77.0.1" "$work/run$1/$(machine_field mover uuid)/log"; }
check "a broad allow= doesn't open that port" await is_rejected_on 1
quiet on 1 vm set mover --any-host
as_guest flood 10.77.0.2 7200 "$work/migrated" >"$work/flood" &
flood=$!
require "the guest starts flooding" await test -s "$work/flood"
check "the machine migrates while the guest floods the target" on 1 vm migrate mover --to h2 --wait
touch "$work/migrated"
wait "$flood"
check "none of those connections left the host" test $? = 0
check "the port is still closed after the migration" await is_rejected_on 2
quiet on 1 vm delete mover --wait
kill "$early"

# ---- tenants ----
quiet on 1 cluster tenant set acme --networks internet,10.77.0.0/24
quiet on 1 cluster client-certificate tess --tenant acme --out "$work/tess"
tenant() { hub env FERRY_CLUSTER="$work/tess" "$ferry" "$@"; }
require "a tenant's network" create acme --nat --tenant acme --subnet 10.7.0.0/24
says "keeps its tenant" 1 "*still has networks*" on 1 cluster tenant remove acme
says "takes no other machines" 1 "*reserved for tenant*" stopped spy --net acme
check "the tenant sees only its own" test "$(tenant net ls --format json | jq -r '.[].name')" = acme
says "and can't use another" 1 "*network 'shop' not found*" tenant vm create spy --image own --stopped --net shop
says "or make a router" 1 "*a tenant can't set*" tenant vm create spy --image own --stopped --net acme,router
says "or publish a port" 1 "*a tenant can't set*" tenant vm create spy --image own --stopped --net acme -p 8080:80
says "or use the LAN" 1 "*a tenant can't set*" tenant vm create spy --image own --stopped --net macvtap=eth0
check "it creates a machine in its network" tenant vm create own --image own --stopped --net acme,open=none
check "and opens a port" tenant set own --net net0,open=tcp:22
require "a tenant's guest" net_guest app acme "ip=dhcp mode=echo" --tenant acme --host h1
check "gets an address" await prints acme/app "net ready"
inside 1 ip route add default via 10.77.0.254
inside 1 ip route add default via 10.77.0.254 table 9
inside 1 ip rule add from 10.4.0.0/14 to 10.77.0.2 table 9 # the hub sees these packets, too
host_processes hub
# Counts what reaches the host itself or the other network, after ferry's rules.
inside 1 nft 'table ip seen { counter hits { }; counter tunnel { }; counter tracked { }
    chain tunnels { type filter hook input priority -1; iifname br-shop udp dport 4789 counter name tunnel; }
    chain within { type filter hook forward priority 100; iifname br-shop oifname br-shop tcp sport 4000 ct state new counter name tracked; }
    chain in { type filter hook input priority 100; udp sport 600 counter name hits; }
    chain on { type filter hook forward priority 100; oifname br-shop udp sport 600 counter name hits; }; }'
routes() { # MACHINE NETWORK
    python3 tests/lib/forge_frames.py routed "$(nic_of "$1")" \
        "$(cat "$work/inithub"),$(inside 1 ip -json link show "br-$2" | jq -r '.[0].address'),10.77.0.254" \
        10.77.0.1:9 10.77.0.1:4789 10.7.0.1:9 "$(address_of evil):9" 10.77.0.2:9 10.77.0.2:4789 10.77.0.2:7001 169.254.169.254:9 192.168.0.1:9 203.0.113.1:9
}
has_rules() { inside 1 nft list chain ip ferry-shop cluster | grep -q 7200; }
check "an existing network learns the new host's ports" await has_rules
says "it reaches only what its tenant may, and no other host" 0 "203.0.113.1:9" routes acme/app acme
says "nor its own host, or another network" 0 "*packets 0 *" inside 1 nft list counter ip seen hits
says "other guests reach all but tunnels, cluster ports and metadata services" 0 "*10.77.0.2:9 192.168.0.1:9 203.0.113.1:9" routes shop_db shop
says "also their host" 0 "*packets [1-9]*" inside 1 nft list counter ip seen hits
says "but not its tunnels" 0 "*packets 0 *" inside 1 nft list counter ip seen tunnel
quiet sends ports evil shop_db
says "frames between guests make no connection that could be answered" 0 "*packets 0 *" inside 1 nft list counter ip seen tracked
lies() { # MACHINE NETWORK
    python3 tests/lib/forge_frames.py lies "$(nic_of "$1")" \
        "$(cat "$work/init1"),$(inside 1 ip -json link show "br-$2" | jq -r '.[0].address'),10.77.0.1" 10.77.0.254
}
says "a tenant's guest learns no address of its host, and can't lower its MTU" 0 "" lies acme/app acme
says "as an operator's could" 0 "arp mtu" lies shop_db shop
sends_as() { inside 1 setpriv --reuid "$1" bash -c "echo >/dev/udp/$(address_of acme/app)/9"; }
check "the host reaches the tenant's guest" sends_as 0
check "the relay of other guests doesn't" not sends_as nobody
inside 1 sh -c 'cd /proc/sys/net/netfilter; echo 600 >nf_conntrack_udp_timeout; echo 0 >nf_conntrack_checksum'
floods() { # PROTOCOL
    python3 tests/lib/forge_frames.py flood "$(nic_of acme/app)" \
        "$(cat "$work/init1"),$(inside 1 ip -json link show br-acme | jq -r '.[0].address'),10.77.0.1" "$1"
}
inside 1 nft 'add chain ip seen translated { type filter hook postrouting priority 200; }
    add rule ip seen translated ip daddr 203.0.113.1 udp sport != 1024-32767 counter
    add rule ip seen translated ip daddr 203.0.113.1 udp sport 1024-32767 counter'
floods tcp
check "a tenant's new TCP connections are rate-limited" eval \
    'inside 1 nft list chain ip ferry_flows-acme new_flows | grep "limit rate.*counter packets [1-9]"'
floods udp
says "its flows don't use the host's privileged or ephemeral ports" 0 "*packets 0 *packets [1-9]*" inside 1 nft list chain ip seen translated
count_tracked() { inside 1 cat /proc/sys/net/netfilter/nf_conntrack_count; }
tracked=$(count_tracked)
check "a tenant's guest can't fill its host's conntrack table" test "$tracked" -gt 10000 -a "$tracked" -lt 69000
table_handle() { inside 1 nft -a -t list table ip ferry-acme | sed -n 1p; }
before=$(table_handle)
require "the tenant starts another machine" net_guest second acme "ip=dhcp mode=echo" --tenant acme --host h1
check "which replaces the network's rules" await eval '[ "$(table_handle)" != "$before" ]'
says "but keeps the count" 0 "*0x000003ff ct count*" inside 1 nft list set ip ferry_flows-acme flows
inside 1 nft delete table ip ferry_flows-acme
check "the limit is restored if its table is deleted" await quiet inside 1 nft list chain ip ferry_flows-acme new_flows
says "a subnet can't hide a host's gateway, or its LAN" 1 "*'h1' rejected*10.77.0.254/32*'h2' rejected*10.77.0.0/24*" create hiding --subnet 10.77.0.128/25
says "or be reserved" 1 "*is reserved*" create loop --subnet 127.0.0.0/24

# ---- an uplink ----
require "the hosts have a second interface" office_start
says "the hosts' own interface is refused" 1 "*'eth0' is in use by the host*no host could set it up*" on 1 net create own --cluster --uplink eth0
check "that network is removed" on 1 net rm own
require "a network on the other one" on 1 net create office --cluster --uplink eth1
require "its machine" net_guest desk office "ip=10.8.0.5 mode=echo" --host h1
inside office ip address add 10.8.0.1/24 dev br0
inside office ip route add 10.77.0.1 dev br0
check "is reached from there" await inside office ping -c 1 -W 1 10.8.0.5
inside office ping -c 1 -W 0.2 10.77.0.1 >/dev/null
check "the host doesn't even answer ARP" test -z "$(inside office ip neighbour show 10.77.0.1 | grep lladdr)"
check "a running machine gets a card in a network that its host didn't have" on 1 vm set evil --net office
says "which is connected" 0 "*office-0*" inside 2 ip link show master br-office

quiet on 1 vm delete acme/app acme/own acme/second --wait
check "an unused network is removed" await on 1 net rm acme
check "along with its conntrack entries" await eval '[ "$(count_tracked)" -lt 10000 ]'
is_gone() { ! { inside 1 ip link && inside 1 nft list tables && ls "$work/ferry1/networks"; } | grep acme; }
check "also from its host" await is_gone
finish
