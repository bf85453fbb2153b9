#!/bin/sh
# test: quick kvm network
# In a named network, a guest can't pose as another one, and others reach only its open ports.
. tests/lib/machine.sh
skip_all_without_taps
chmod 711 "$work" # for dnsmasq's user
export FERRY_DATA_DIR="$work/data"
at_exit 'rm -f "$work/data/networks/.watcher"; kill "$(cat "$work/data/networks/lan/dnsmasq.pid")"'

nic() { # NETWORK MACHINE
    printf '%s,' "$(ferry ps --format json | jq ".[] | select(.name == \"$2\") | .pid")"
    ferry net inspect "$1" --format json | jq -r ".machines[] | select(.name == \"$2\") | .mac + \",\" + (.ip // \"10.0.0.9\")"
}
sends() { # KIND NETWORK FROM TO [RULE]...
    local kind="$1" from to
    from=$(nic "$2" "$3") to=$(nic "$2" "$4")
    shift 4
    python3 tests/lib/forge_frames.py "$kind" "$from" "$to" "$@"
}
has_learned() { bridge fdb show br br-lan | grep -q 02:00:00:00:00:99; }
prints() { ferry logs "$1" | grep -q "$2"; }

require "a network" ferry net create lan --subnet 10.5.0.0/24
require "with a victim" run shop_db idle --net lan
require "a hostile guest" run evil "net ip=dhcp mode=echo" --net lan,ip=10.5.0.9
require "and a router" run router idle --net lan,router
check "DHCP gives a card the address that the user has chosen" await prints evil "net ready.* ip=10.5.0.9 "
says "no forged frame arrives" 0 "own-arp own-dhcp" sends forged lan evil shop_db
says "of generated frames, exactly the honest ones arrive" 0 "" sends sent lan evil shop_db
check "nor does the bridge learn a forged address" not has_learned
says "a router may send them" 0 "own-arp own-dhcp mac ip arp-ip arp-mac dhcp-answer dhcp-request neighbour router vlan two-vlans lldp" \
    sends forged lan router shop_db
check "and then the bridge learns the address" has_learned

nft flush ruleset
check "flushed rules return" await nft list table bridge ferry-lan
require "another machine starts" run closed idle --net lan,open=tcp:20-22,open=udp:53@10.5.0.9,open=tcp:443@10.6.0.0/23,open=udp:50000-50001@10.5.0.9
says "the rules hold for all machines" 0 "own-arp own-dhcp" sends forged lan evil shop_db
says "all ports are open by default" 0 "tcp22 tcp80 tcp-answer udp53 udp123" sends ports lan evil shop_db
says "rules close the others" 0 "tcp22 tcp-answer udp53" sends ports lan evil closed
says "and can name a source" 0 "tcp22 tcp-answer" sends ports lan shop_db closed
says "generated packets arrive as the rules say" 0 "" \
    sends received lan router closed tcp:20-22 udp:53@10.5.0.9 tcp:443@10.6.0.0/23 udp:50000-50001@10.5.0.9
says "open ports change while the machine runs" 0 "shop_db: net0 open ports: effective now" ferry set shop_db --net net0,open=tcp:80
says "and apply immediately" 0 "tcp80 tcp-answer" sends ports lan evil shop_db
check "open=all removes the rules" ferry set shop_db --net net0,open=all
says "immediately, too" 0 "tcp22 tcp80 tcp-answer udp53 udp123" sends ports lan evil shop_db
for rule in 22 tcp:0 tcp:9-8 udp:65536 tcp:1@10.0.0.1/8 'tcp:1;drop'; do
    says "$rule is no rule" 2 "*invalid rule 'open=*" run wrong idle --net "lan,open=$rule"
done

says "two names can't become one host name" 1 "*same hostname*'shop_db'*" run shop-db idle --net lan
says "an address has one owner" 1 "*10.5.0.9 is in use by machine 'evil'*" run thief idle --net lan,ip=10.5.0.9
says "and the gateway's is the host's" 1 "*from 10.5.0.2 to 10.5.0.254*" run thief idle --net lan,ip=10.5.0.1
ferry inspect evil >"$work/evil.json"
check "a copied description gets addresses of its own" ferry run --config "$work/evil.json" --name copy --detach
jq '.name = "edited" | del(.uuid)' "$work/evil.json" >"$work/edited.json"
check "also with the new name in the file" ferry run --config "$work/edited.json" --detach
ferry kill evil >/dev/null
check "the next machine can have the address" await run heir "net ip=dhcp mode=echo" --net lan,ip=10.5.0.9
check "although it was leased" await prints heir "net ready.* ip=10.5.0.9 "

require "a network without DHCP" ferry net create bare --no-dhcp
require "a machine" run one idle --net bare
require "and another" run two idle --net bare
says "choose their IP addresses themselves" 0 "own-arp own-dhcp ip arp-ip neighbour" sends forged bare one two
says "and nothing else" 0 "" sends sent bare one two any-address
finish
