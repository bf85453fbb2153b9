#!/bin/sh
# test: check kvm network
# A clone in a named network doesn't disturb its original, even if its guest keeps the original's addresses.
. tests/lib/machine.sh
skip_all_without_taps
chmod 711 "$work" # for dnsmasq's user
export FERRY_DATA_DIR="$work/data"
ip link set lo up
at_exit 'kill_machines; ferry net rm lan >/dev/null'

says_console() { ferry logs "$1" | grep -q "$2"; }
nic() { ferry inspect "$1" | jq -r ".nets[0] | $2"; }
answers() {
    ferry run --kernel "$GUEST" --append "test=net ip=dhcp mode=rtt peer=$1 seconds=1 lost=1000" --memory 32M --debug-exit \
        --net lan </dev/null | grep "result=pass"
}

require "a network" ferry net create lan
require "a router with a fixed address" run web "net ip=dhcp mode=echo" --net lan,ip=10.87.0.9,router
await says_console web "net ready"
says "its clone gets neither" 0 "*static IP address on net0*routers on net0*" ferry clone web
says "in its description" 0 "null null" nic web-1 '"\(.ip) \(.router)"'
check "it has another MAC address" [ "$(nic web .mac)" != "$(nic web-1 .mac)" ]
ferry pause web-1 >/dev/null
check "the original still answers" answers web.lan.internal
ferry resume web-1 >/dev/null && ferry reset web-1 >/dev/null && ferry pause web >/dev/null
check "after a reboot, the guest has the new MAC address" await says_console web-1 "net ready.*$(nic web-1 .mac)"
check "and answers by its own name" answers web-1.lan.internal
finish
