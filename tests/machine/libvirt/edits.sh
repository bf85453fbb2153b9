#!/bin/sh
# test: check kvm network
# The running and the saved domain have their own targets and drives: a change of one leaves the other as it is.
. tests/lib/libvirt.sh
libvirt_serve
truncate -s 1M "$work/a" "$work/b" "$work/c" "$work/one.iso" "$work/two.iso"
web_xml() { domain_xml web disks "$1" "<uuid>$(printf '%032d' 7)</uuid>"; }
define() { virsh -q define "$(web_xml "$1")"; }
drive_xml() { echo "<disk device='cdrom'>${1:+<source file='$work/$1'/>}<target dev='$2'/></disk>"; }
# Prints "vda=a sda=one.iso ".
targets() { virsh -q domblklist web "$@" | awk 'NF { sub(".*/", "", $2); printf "%s=%s ", $1, $2 }'; }
order() { ferry inspect --next web | jq -r '.disks | sort_by(.slot) | map(.path | split("/") | last) | join(" ")'; }

# ---- targets ----
define "$(disk_xml a vda)$(disk_xml b vdb)$(disk_xml c vdc)"
require "a domain" virsh start web
await has_printed web 'disks ready'
virsh -q snapshot-create-as web first
define "$(disk_xml b vda)$(disk_xml a vdb)"
says "an edit doesn't rename running disks" 0 "vda=a vdb=b vdc=c " targets
says "but the saved ones" 0 "vda=b vdb=a " targets --inactive
virsh -q "managedsave web; start web"
says "the guest continues with its targets" 0 "vda=a vdb=b vdc=c " targets
virsh -q detach-disk web vdb --live
says "detach-disk takes the disk that the guest knows by that name" 0 "vda=a vdc=c " targets
says "and leaves the saved ones" 0 "vda=b vdb=a " targets --inactive
virsh -q destroy web && ferry start web >/dev/null
says "the next start has the new targets" 0 "vda=b vdb=a " targets
virsh -q snapshot-revert web first
says "and a revert the old ones" 0 "vda=a vdb=b vdc=c " targets
virsh -q "destroy web; snapshot-delete web first"
virsh -q create "$(web_xml "$(disk_xml b vda)$(disk_xml c vdb)")"
says "create has the targets of its XML" 0 "vda=b vdb=c " targets
virsh -q "destroy web; undefine web"

# ---- drives ----
define "$(disk_xml a vda)$(drive_xml one.iso sda)$(drive_xml '' sdb)"
require "a domain with drives" virsh start web
await has_printed web 'disks ready'
virsh -q "change-media web sda $work/two.iso --live; change-media web sdb $work/one.iso --live" >/dev/null
says "change-media --live leaves the saved media" 0 "vda=a sda=one.iso sdb=- " targets --inactive
virsh -q "attach-disk web $work/b vdb --persistent; attach-disk web $work/c vdc --config"
says "new disks come before the media" 0 "a b c one.iso" order
virsh -q detach-disk web sda --config
check "a drive that only the running domain has is still a drive" virsh change-media web sda --eject --live
virsh -q "destroy web; undefine web"

echo "<domain><name>web</name><memory>262144</memory><os><type>hvm</type><boot dev='cdrom'/><boot dev='hd'/></os>
    <devices>$(disk_xml a vda)$(drive_xml '' sda)</devices></domain>" | virsh -q define /dev/stdin
virsh -q change-media web sda "$work/one.iso" --config >/dev/null
check "a medium in a drive that was empty boots first" described web '.boot == ["disk1", "disk0"]'
finish
