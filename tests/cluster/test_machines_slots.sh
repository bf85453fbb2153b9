#!/bin/sh
# test: check kvm namespaces leases
# The devices of a cluster's machine keep their PCI slots when others come and go, so the guest's disks and NICs keep their names.
. tests/lib/hosts.sh

require "a cluster starts" hosts_start 1
require "with a machine" quiet on 1 vm create web --kernel "$guest" --append test=power --memory 32M --wait \
    --disk "$work/a.img,size=1M" --disk "$work/b.img,size=1M" --net user
uuid=$(machine_field web uuid)
slots() { on 1 info web --format json | jq -r '.devices | map(select(.id | test("^(disk|net)")) | "\(.id)=\(.slot)") | sort | join(" ")'; }
slots_are() { [ "$(slots)" = "$1" ] || { slots; false; }; }
restarts_with() {
    await grep -qs "power ready" "$work/run1/$uuid/console.log" && quiet on 1 restart web && slots_are "$1"
}
record_is() { on 1 vm show web --format json | jq -e "$1" >/dev/null; }
require "its card comes after its disks" slots_are "disk0=3 disk1=4 net0=5"
quiet on 1 set web --memory 48M
check "the usual slots aren't stored" record_is '[.description, .next | .. | .slot? // empty] == []'
check "and outlast a restart" restarts_with "disk0=3 disk1=4 net0=5"

check "a disk is plugged in" quiet on 1 vm set web --disk "$work/c.img,size=1M"
check "after the card" slots_are "disk0=3 disk1=4 disk2=6 net0=5"
check "and no change waits for the next start" record_is '.next == null'
check "which moves nothing" restarts_with "disk0=3 disk1=4 disk2=6 net0=5"

check "a disk is unplugged" quiet on 1 vm set web --remove disk1 --force
quiet on 1 set web --balloon
check "a balloon gets a slot that is free" restarts_with "disk0=3 disk2=6 net0=5"
edit_next_disks web ".[1:] + [{path: \"$work/d.img\", size: 1048576}]"
quiet on 1 vm set web --disk disk0,iops=100
check "limits of a disk don't reach its replacement" record_is '.description.disks[0].limits != null and .next.disks[0].limits == null'
check "the old disk is unplugged" quiet on 1 vm set web --remove disk0 --force
check "and its replacement still waits" record_is '[.description, .next | [.disks[].id]] == [["disk2"], ["disk0", "disk2"]]'
check "the API refuses a description that can't start" refuses "memory size 2 KiB" \
    on 1 cluster api vm.set name=web "revision=$(machine_field web revision)" 'next={"memory": 2048}'
says "a refused change names the part that was made" 1 "web: CPU settings changed: effective now*cannot apply all*" on 1 set web --cpu-weight 200 --memory 900G
check "a disk that replaces another gets its slot" restarts_with "disk0=3 disk2=6 net0=5"
check "and its place in the list" record_is '.description.disks[0].path | endswith("/d.img")'
quiet on 1 set web --remove disk0 --remove disk2 --force
check "the card stays even without any disk" restarts_with "net0=5"

require "a guest that releases disks runs" quiet on 1 vm create slow --kernel "$guest" --append test=disks --memory 32M --wait \
    --disk "$work/e.img,size=1M" --disk "$work/f.img,size=1M"
await grep -qs "disks ready" "$work/run1/$(machine_field slow uuid)/console.log"
quiet on 1 pause slow
check "but not while it is paused" refuses "hasn't released" on 1 vm set slow --remove disk1 --timeout 100ms
add_next_disk slow "path: \"$work/g.img\", size: 1048576"
quiet on 1 resume slow
check "a late release is recorded, although the next start has another disk1" \
    await machine_runs_with slow '[.description, .next | .disks | length] == [1, 2]'
finish
