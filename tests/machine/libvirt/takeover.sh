#!/bin/sh
# test: check kvm network
# What libvirt's XML means, ferry does or refuses: nothing is dropped without a word, and dumpxml describes the machine.
. tests/lib/libvirt.sh
mount -t tmpfs tmpfs /var/lib
libvirt_serve
cd "$work" || exit
truncate -s 1M a b c one.iso two.iso
define() { virsh define "$(domain_xml "$@")"; }
order() { ferry inspect "$1" | jq -r '.disks | sort_by(.slot) | map(.path | split("/") | last) | join(" ")'; }
# The dump gives the same machine, and with another name a machine with the same disks.
dump_is_true() {
    local disks='.disks | sort_by(.slot) | map({path, base, backing, serial, read_only})'
    ferry inspect "$1" >before && virsh dumpxml "$1" >dump.xml && virsh define dump.xml && ferry inspect "$1" | diff before - &&
        sed "/<uuid>/d; s/<name>$1</<name>twin</" dump.xml | virsh define /dev/stdin &&
        [ "$(jq "$disks" before)" = "$(ferry inspect twin | jq "$disks")" ] && virsh undefine twin
}

# ---- nothing unknown is dropped ----
excluded="<disk snapshot='no'><source file='$work/a'/><target dev='vda'/></disk>"
says "a disk that snapshots must spare" 1 "*snapshot='no'*revert*" define web idle "$excluded"
says "an unknown attribute" 1 "*<source portgroup='x'>*attribute*" define web idle \
    "<interface type='network'><source network='n' portgroup='x'/></interface>"
domain_xml bad idle "$excluded<tpm/>$(disk_xml missing vdb)<graphics passwd='s3cret' passwdValidTo='x'/>" >/dev/null
domain_xml good idle "$(disk_xml a vda)" "<clock offset='localtime'/>" >/dev/null
says "the check lists all obstacles" 1 "domain good: works with changes*UTC*bad: not supported*snapshot=*TPM*passwdValidTo*missing*" \
    ferry libvirt check good.xml bad.xml
says "and passes what works" 0 '*"refused": [[]]*' ferry libvirt check good.xml --format json
says "a network with a DHCP range" 0 "network lan: works" ferry libvirt check "$(network_xml lan)"
sed -i "s/<range[^>]*>//" lan.xml
says "and one that only has reserved addresses" 0 "*with changes*10.5.0.128 to 10.5.0.254*" ferry libvirt check lan.xml
check "it has made nothing" test ! -e "$FERRY_DATA_DIR/machines"
domain_xml filtered idle "<interface type='network'><source network='default'/><filterref filter='no-mac-spoofing'/></interface>" >/dev/null
says "a stricter filter is a change" 0 "*changed:*clean-traffic*" ferry libvirt check filtered.xml
says "what the guest may notice is a message" 0 "*Messages:*localtime*UTC*" virsh "define good.xml; dominfo good; undefine good"

# ---- disks ----
at_slot() { echo "<disk><source file='$work/$1'/><target dev='$2'/><serial>$1-1</serial><address type='pci' slot='$3'/></disk>"; }
require "disks with PCI addresses" define web "blk size=64K" "$(at_slot a vda 0x09)$(at_slot b vdb 0x05)"
says "have the order of those" 0 "b a" order web
check "which the dump tells" dump_is_true web
virsh start web >/dev/null
check "the guest sees a serial number" await has_printed web 'serial="b-1"'
await domain_is web "shut off"
qemu-img create -q -f qcow2 -b c -F raw middle && qemu-img create -q -f qcow2 -b middle -F qcow2 top
ferry set web --disk "top,format=qcow2,backing=$work/middle,backing=$work/c" >/dev/null
says "the dump has the backing files" 0 "*/top'*'qcow2'*/middle'*'raw'*/c'*" virsh dumpxml web
check "and gives them back" dump_is_true web
virsh undefine web >/dev/null
(cd "$root" && run over idle --disk "$work/changes,base=$work/c" >/dev/null) && virsh destroy over >/dev/null
if described over '.disks[0].base' >/dev/null; then
    says "an overlay isn't called raw" 0 "*'ferry-overlay'*/changes'*<backingStore*/c'*" virsh dumpxml over
    check "and its dump is true" dump_is_true over
    for format in '<format type="qcow2"/>' ''; do
        echo "<disk type='file'><driver type='ferry-overlay'/><source file='$work/new'/><target dev='vdb'/>
            <backingStore type='file'>$format<source file='$work/middle'/></backingStore></disk>" >based.xml
        says "a qcow2 file isn't its base" 1 "*/middle*format=raw*" eval 'virsh start over; virsh attach-device over based.xml'
    done
    virsh destroy over >/dev/null
else
    skip "an overlay isn't called raw" "the file system has reflinks"
fi

nic_at() { echo "<interface type='user'><mac address='52:54:00:00:00:0$1'/><address type='pci' bus='$1'/></interface>"; }
define cards idle "$(nic_at 5)$(nic_at 1)" >/dev/null
check "cards have the order of their addresses, too" described cards '.nets | sort_by(.slot) | .[0].mac == "52:54:00:00:00:01"'
with_sectors() { define sectors idle "<disk><source file='$work/b'/><target dev='vda'/><blockio logical_block_size='$1'/></disk>" "<uuid>$(printf '%032d' 7)</uuid>"; }
with_sectors 4096 >/dev/null && with_sectors 512 >/dev/null
check "a sector size changes back" not eval 'virsh dumpxml sectors | grep 4096'
with_sectors 4096 >/dev/null && virsh dumpxml sectors | sed /blockio/d | virsh -q define /dev/stdin
check "also when the element is removed" not eval 'virsh dumpxml sectors | grep 4096'
virsh "undefine cards; undefine sectors" >/dev/null

# ---- a CD-ROM drive ----
define web idle "$(disk_xml a vda)<disk device='cdrom'><target dev='sda'/></disk>" >/dev/null
says "an empty drive gets a medium" 0 "*cdrom*sda*/one.iso*" virsh "change-media web sda $work/one.iso --insert; domblklist web --details"
virsh change-media web sda "$work/two.iso" --update >/dev/null
says "which another one replaces" 0 "a two.iso" order web
check "the dump has it" dump_is_true web
says "the drive stays after an ejection" 0 "*cdrom*sda*-*" virsh "change-media web sda --eject; domblklist web --details"
virsh start web >/dev/null
check "a running domain gets a medium" virsh change-media web sda "$work/one.iso" --insert
says "a medium that is missing" 1 "*none.iso*" virsh change-media web sda "$work/none.iso" --update --force
says "leaves the former one" 0 "*sda*/one.iso*" virsh domblklist web
says "which --force replaces" 0 "*sda*/two.iso*" virsh "change-media web sda $work/two.iso --update --force; domblklist web"
virsh "destroy web; detach-disk web sda --config" >/dev/null
says "a drive is detached" 0 "*vda*/a" virsh -q domblklist web

# ---- snapshots, names and metadata ----
virsh "snapshot-create-as web before; setmaxmem web 48M; attach-disk web $work/b vdb --config" >/dev/null
virsh attach-interface web network default --config >/dev/null
check "a revert" virsh snapshot-revert web before
check "restores the hardware" described web '.memory == 33554432 and (.disks | length) == 1 and .nets == []'
echo "<domainsnapshot><disks all='no'/></domainsnapshot>" >snapshot.xml
says "a snapshot's unknown attribute" 1 "*<disks all='no'>*" virsh snapshot-create web snapshot.xml
says "a stopped domain has no memory to keep" 1 "*isn't running*" virsh snapshot-create-as web --memspec snapshot=internal
says "a renamed domain keeps its snapshots" 0 "*before*" virsh "domrename web shop; snapshot-list shop; domrename shop web"
says "undefine --snapshots-metadata deletes no data" 1 "*snapshot-delete*" virsh undefine web --snapshots-metadata
says "nor does snapshot-delete --metadata" 1 "*unsupported*" virsh snapshot-delete web before --metadata
check "the snapshot is still there" virsh snapshot-delete web before
check "without snapshots, the option is accepted" virsh undefine web --snapshots-metadata
virsh define web.xml >/dev/null
says "metadata is set" 0 "*<app:a xmlns:app=\"urn:a\" b=\"c\"><app:d>e</app:d></app:a>*" \
    virsh "metadata web urn:a --key app --set '<a b=\"c\"><d>e</d></a>'; metadata web urn:z --key z --set <z/>; dumpxml web"
uuid=$(virsh domuuid web)
says "a domain is renamed" 0 "*$uuid*<a b=\"c\"><d>e</d></a>*" virsh "domrename web Shop; domuuid Shop; metadata Shop urn:a"
check "and its old name is free" not ferry inspect web
says "metadata is removed" 1 "*<z/>*not found*" virsh "metadata Shop urn:a --remove; metadata Shop urn:z; metadata Shop urn:a"

# ---- UEFI variables ----
define_uefi() { echo "<domain><name>$1</name><memory>65536</memory><os firmware='efi'/></domain>" | virsh define /dev/stdin; }
variables_of() { cat "$(ferry inspect "$1" | jq -r .firmware_vars)"; }
mkdir -p /var/lib/libvirt/qemu/nvram && echo theirs >/var/lib/libvirt/qemu/nvram/old_VARS.fd
define_uefi old >/dev/null
says "a domain keeps libvirtd's variables" 0 theirs variables_of old
says "and learns about Secure Boot" 0 "*Secure Boot is disabled*" virsh dominfo old
define_uefi new >/dev/null && echo ours >"$FERRY_DATA_DIR/machines/new/uefi-variables" && virsh dumpxml new >new.xml
virsh "undefine new; define new.xml; domrename new newer" >/dev/null
says "its own ones outlive undefine and domrename" 0 ours variables_of newer
virsh "undefine newer --nvram; define new.xml" >/dev/null
check "but not --nvram" not variables_of new

# ---- Secure Boot ----
# define_secure FEATURES [TEMPLATE] [DEVICES]
define_secure() {
    echo "<domain><name>secure</name><memory>65536</memory><os firmware='efi'><firmware>$1</firmware>
        <loader secure='yes'>/OVMF_CODE.secboot.fd</loader><nvram ${2:+template='$2'}>$work/vars</nvram></os>
        <devices>${3:-}</devices></domain>" >secure.xml
    virsh define secure.xml && virsh "dominfo secure; undefine secure --keep-nvram"
}
feature() { echo "<feature name='$1' enabled='$2'/>"; }
keyless=$(feature secure-boot yes)$(feature enrolled-keys no)
cp /usr/share/OVMF/OVMF_VARS_4M.ms.fd ovmf-keys
says "firmware without keys is accepted" 0 "*Secure Boot is disabled*" define_secure "$keyless"
says "enrolled keys are rejected" 1 "*enrolled-keys*Secure Boot isn't supported*" define_secure "$(feature enrolled-keys yes)"
says "so are keys that libvirt would enroll by default" 1 "*platform key*" define_secure ""
says "or copy from a template" 1 "*platform key*" define_secure "$keyless" "$work/ovmf-keys"
cp /usr/share/OVMF/OVMF_VARS_4M.fd vars
says "an existing store without keys is accepted" 0 "*Secure Boot is disabled*" define_secure ""
cp ovmf-keys vars
says "a store with a platform key is rejected" 1 "*platform key*name='secure-boot'*" define_secure "$keyless"
says "unless Secure Boot is disabled, as the error suggests" 0 "*Secure Boot is disabled*" define_secure "$(feature secure-boot no)"
says "one error lists every obstacle with its remedy" 1 \
    "*8 problems*absolute*5900*passwords are limited*TPM*Remove*<hostdev*Remove*platform key*'nowhere'*Create it*'absent0'*Create it first" \
    define_secure "$keyless" "" "<disk><source file='a'/><target dev='vda'/></disk><graphics port='80' passwd='far-too-long'/><tpm/><hostdev/>
    <disk type='volume'><source pool='nowhere' volume='v'/><target dev='vdb'/></disk><interface type='bridge'><source bridge='absent0'/></interface>"

# ---- the read-only socket ----
says "it only lets clients read" 1 "*Shop*forbidden*" virsh -c "$LIBVIRT_DEFAULT_URI-ro" "list --all; start Shop"
check "no password is logged" not grep s3cret "$work/libvirt.log"

# ---- a revert, and a disk that isn't in the saved definition ----
truncate -s 1M d configured && echo before 1<>d
define brief idle >/dev/null
require "a running domain gets a disk" virsh "start brief; attach-disk brief $work/d vdb"
require "and another for its next start" virsh attach-disk brief "$work/configured" vdc --config
virsh snapshot-create-as brief cold --memspec snapshot=no >/dev/null
virsh snapshot-create-as brief plugged >/dev/null
echo behind 1<>d
check "a revert" virsh snapshot-revert brief plugged
says "keeps that file" 0 "*vdb*$work/d" virsh -q domblklist brief
check "and gives it the snapshot's contents" grep -q before d
virsh destroy brief >/dev/null
says "the next start only has the configured disk" 0 "configured" order brief
says "under its own name" 0 "*vdc*$work/configured" virsh -q domblklist brief
check "the revert can be repeated" virsh "snapshot-revert brief plugged; destroy brief; snapshot-revert brief plugged; destroy brief"
require "the domain runs again" virsh snapshot-revert brief plugged
mv configured aside
check "a revert fails if a persistent disk is missing" not virsh snapshot-revert brief cold --running
says "and leaves the domain running" 0 "running*" virsh domstate brief
mv aside configured
require "a revert to a snapshot without memory" virsh snapshot-revert brief cold
says "restores the same persistent disks" 0 "configured" order brief
mv d aside && echo precious >d
says "another file there is no disk" 1 "*isn't the file*" virsh snapshot-revert brief plugged
check "and stays as it is" grep -q precious d
rm d
says "a revert without the file is refused" 1 "*no longer*a writable file*" virsh snapshot-revert brief plugged

# ---- a disk that is deleted while its domain runs ----
echo precious >e && truncate -s 1M e
virsh create "$(domain_xml orphan idle "$(disk_xml e vda)")" >/dev/null && rm e
check "destroy" virsh destroy orphan
check "saves the only copy" grep -q precious e.rescued
truncate -s 1M e && define orphan idle "$(disk_xml e vda)" >/dev/null && virsh -q start orphan && rm e
says "a domain that stays names that file" 0 "*saved as '$work/e.rescued.2'*" virsh "destroy orphan; dominfo orphan"
finish
