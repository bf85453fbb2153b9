#!/bin/sh
# test: quick kvm namespaces
# A named network of two hosts: the cluster's machines run only where it is, and reach each other by name wherever they are.
. tests/lib/hosts.sh
skip_all_without_taps
chmod 711 "$work" # for dnsmasq's user

require "three hosts form a cluster" hosts_start 3
net() { # HOST COMMAND...
    one=$1
    shift
    FERRY_DATA_DIR=$work/ferry$one nsenter --target "$(cat "$work/init$one")" --pid --mount --net "$ferry" net "$@" >/dev/null
}
guest() { # NAME PARAMETERS [OPTION]...
    name=$1 parameters=$2
    shift 2
    on 1 vm create "$name" --kernel "$guest" --append "test=net ip=dhcp $parameters" --memory 32M --net lan \
        --restart never "$@" >/dev/null
}
prints_there() { # HOST NAME WORDS: its log on that host, even after its end
    grep -qs "$3" "$work/run$1/$(machine_field "$2" uuid)/console.log"
}
waits_for_net() { on 1 vm explain web | grep -q "lan"; }

guest web mode=echo
check "without the network no host takes the machine" await waits_for_net
check "one host has the network, and gives the addresses" net 1 create lan --vxlan 7 --peers 10.77.0.2
check "the machine starts there" await machine_is web running
check "a migration to the host where it runs has nothing to do" on 1 vm migrate web --to h1 --wait
check "another one joins it" net 2 create lan --vxlan 7 --peers 10.77.0.1 --no-dhcp
# The other hosts learn after some seconds that this one has the network.
migrates() { on 1 vm migrate web --to h2 --wait >/dev/null 2>&1; }
check "it migrates to the host that gives no addresses" await migrates
check "and runs there" test "$(machine_field web host)" = h2
check "it can't go where the network isn't" refuses "lan" on 1 vm migrate web --to h3
guest client "mode=rtt peer=web seconds=1 lost=1000" --host h1
check "a machine of the other host reaches it by name" await prints_there 1 client "test=net .*result=pass"
guest near "mode=rtt peer=web seconds=1 lost=1000" --host h2
check "and one of the same host" await prints_there 2 near "test=net .*result=pass"
check "it returns to the host that gives the addresses" on 1 vm migrate web --to h1 --wait
guest late "mode=rtt peer=web seconds=1 lost=1000" --host h2
check "whose filter accepts its address" await prints_there 2 late "test=net .* count=[1-9].*result=pass"
on 1 vm delete web near client late --wait >/dev/null
is_removed() { net 1 rm lan 2>/dev/null; }
check "without machines, the network is removed" await is_removed
finish
