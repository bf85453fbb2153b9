#!/bin/sh
# test: check linux network boot=devices
# test[many]: check linux network slow-in-lab -- many
# Stock Linux takes and gives up disks and a NIC by ACPI hot plug, through two machines' lives.
. tests/lib/linux.sh
tap=ferryh$$

type_line() { printf '%s\n' "$2" | socat -u - "UNIX-CONNECT:$FERRY_RUNTIME_DIR/$1/console.sock"; }

# There is no udev in this guest: what has no device at the start is loaded by hand.
script='modprobe -a virtio_blk virtio_net; echo ready; while read -r line; do eval "$line"; done'
truncate -s 16M "$work/a.img" "$work/b.img"
linux plug "ferry.mode=cmd64=$(echo "$script" | base64 | tr -d '\n') console=ttyS0" --disk "$work/b.img"
check "a disk that is removed while Linux boots goes when it can" ferry set plug --remove disk0 --timeout 100s
check "Linux starts without it" wait_line plug '^ready'
check "a disk is added" ferry set plug --disk "$work/a.img"
type_line plug 'until [ -b /dev/vda ]; do sleep 1; done; dd if=/dev/urandom of=/tmp/p bs=1M count=4 2>/dev/null; dd if=/tmp/p of=/dev/vda bs=1M oflag=direct 2>/dev/null && sync && echo sum $(md5sum </tmp/p)'
check "its driver takes it and writes to it" wait_line plug '^sum '
sum=$(log plug | sed -n 's/^sum \([0-9a-f]*\).*/\1/p' | tail -n 1)
same() { [ "$(head -c 4194304 "$work/a.img" | md5sum | cut -d' ' -f1)" = "$sum" ]; }
check "the image has what was written" same
check "it is made larger" ferry set plug --disk disk0,size=24M
type_line plug 'until [ $(cat /sys/block/vda/size) = 49152 ]; do sleep 1; done; echo larger'
check "and the guest knows" wait_line plug '^larger'
check "the guest gives it up" ferry set plug --remove disk0 --timeout 100s
type_line plug '[ -b /dev/vda ] || echo gone'
check "and has it no more" wait_line plug '^gone'
if ip tuntap add name "$tap" mode tap 2>/dev/null || tunctl -t "$tap" >/dev/null 2>&1; then
    check "a network card is added" ferry set plug --net "tap=$tap"
    type_line plug 'until ls -d /sys/class/net/e* >/dev/null 2>&1; do sleep 1; done; echo card'
    check "its driver takes it" wait_line plug '^card'
    check "and gives it up" ferry set plug --remove net0 --timeout 100s
else
    not_ok "a tap can be made"
fi
check "a disk comes again" ferry set plug --disk "$work/a.img"
type_line plug 'until [ -b /dev/vda ]; do sleep 1; done; echo again $(dd if=/dev/vda bs=1M count=4 2>/dev/null | md5sum)'
check "with what was written" wait_line plug "^again $sum"
type_line plug 'for slot in /sys/bus/pci/slots/*; do [ -e /sys/bus/pci/devices/$(cat $slot/address).0/virtio*/block ] && echo 0 >$slot/power; done; [ -b /dev/vda ] || echo ejected'
check "the guest ejects it by itself" wait_line plug '^ejected'
without() { ferry info plug --format json | jq -e '[.devices[] | select(.id == "disk0")] == []' >/dev/null; }
check "and the machine has it no more" without

if [ "${1:-}" != many ]; then
    ip link delete "$tap"
    finish
fi

# As many as a machine may have, all of them at work.
add_disks() {
    ferry set plug --remove disk0 || return 1 # an ejected disk is still in the saved configuration
    for number in $(seq 16); do
        truncate -s 1M "$work/$number.img"
        ferry set plug --disk "$work/$number.img" || return 1
    done
}
check "sixteen disks are added" add_disks
type_line plug 'until [ -b /dev/vdp ]; do sleep 1; done; for disk in /dev/vd?; do dd if=/dev/urandom of=$disk bs=64k count=16 oflag=direct 2>/dev/null & done; wait; echo all $(ls /dev/vd? | wc -l)'
check "and written to at the same time" wait_line plug '^all 16'
if [ -n "$tap" ]; then
    ip link delete "$tap"
    add_nics() {
        for number in 1 2 3 4 5 6 7 8; do
            ip tuntap add name "$tap$number" mode tap && ferry set plug --net "tap=$tap$number" || return 1
        done
    }
    check "eight network cards are added" add_nics
    type_line plug 'until [ $(ls -d /sys/class/net/e* | wc -l) = 8 ]; do sleep 1; done; for nic in /sys/class/net/e*; do ip link set ${nic##*/} up; done; echo cards'
    check "and used" wait_line plug '^cards'
fi
check "the machine lives on" sh -c 'ferry ps --format json | jq -e ".[0].state == \"running\""'
ferry kill plug >/dev/null
for number in 1 2 3 4 5 6 7 8; do ip link delete "$tap$number" 2>/dev/null; done
finish
