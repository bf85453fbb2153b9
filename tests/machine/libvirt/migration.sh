#!/bin/sh
# test: check kvm network
# virsh migrate between two hosts, of which qemu+ssh reaches one.
. tests/lib/libvirt.sh
ip link set lo up
mount -t tmpfs tmpfs /run
mkdir /run/libvirt "$work/disks"
# Host b has its own /run/libvirt/libvirt-sock, which qemu+ssh uses, and doesn't see the disks of host a.
on_b() { FERRY_RUNTIME_DIR=$work/b FERRY_DATA_DIR=$work/data-b "$@"; }
FERRY_RUNTIME_DIR=$work/b FERRY_DATA_DIR=$work/data-b unshare --mount sh -c \
    "mount -t tmpfs tmpfs $work/disks && exec ferry libvirt serve --socket /run/libvirt/libvirt-sock" >"$work/b.uri" &
at_exit "kill $!"
await test -s "$work/b.uri"
cat >"$work/ssh" <<'END'
#!/bin/sh
while [ "$1" != b ]; do shift; done
shift
exec sh -c "$*"
END
chmod +x "$work/ssh"
libvirt_serve
a=$LIBVIRT_DEFAULT_URI b="qemu+ssh://b/system?command=$work/ssh"
to=tcp://127.0.0.1
truncate -s 1M "$work/shared"
head -c 1M /dev/urandom >"$work/disks/own"
virsh define "$(domain_xml Web "pattern size=16M rate=1 fill=random" "$(disk_xml shared vda)$(disk_xml disks/own vdd)" '<title>shop</title>')" >/dev/null
require "a domain" virsh start Web
await has_printed web 'pattern ready'

says "its own host is no target" 1 "*on the destination*" virsh migrate --live Web "$a" $to
says "a target that can't be reached" 1 "*192.0.2.1*" virsh migrate --live Web "$b" tcp://192.0.2.1
virsh migrate --live Web "$b" $to --bandwidth 1 --verbose >/dev/null 2>&1 &
migration=$!
check "the progress" await sh -c 'virsh domjobinfo Web | grep "Data processed: *[1-9].*MiB"'
check "domjobabort" virsh domjobabort Web
check "cancels the migration" not wait $migration
check "the domain runs on" domain_is Web running
await not test -e "$work/b/web/lock"

require "migrate" virsh migrate --live Web "$b" $to
says "the target runs it" 0 "*Web*running*shop*vda*/shared*vdd*/data-b/*" virsh -c "$b" 'list --title; domblklist Web'
check "with a copy of the disk that it doesn't reach" cmp "$work/disks/own" "$work/data-b/machines/web/disk1"
says "the source can't run it again" 1 "*shut off (migrated)*was migrated to*" virsh 'domstate Web --reason; start Web'
require "the source loses its exit status, as in a reboot" await rm "$FERRY_RUNTIME_DIR/web/exit.json"
says "and still knows that the domain migrated" 0 "*shut off (migrated)*" virsh domstate Web --reason
says "undefine spares the copy" 1 "*would be deleted*" virsh -c "$b" undefine Web
check "back" virsh -c "$b" migrate --live Web "$a" $to --suspend --undefinesource
check "without leaving the old copy" not test -e "$work/data-b/machines/web"
check "and paused" domain_is Web paused
check "--undefinesource with a file of the user" virsh migrate --live Web "$b" $to --undefinesource
check "undefines the domain" not virsh domstate Web
virsh -q define "$(domain_xml second idle)"
says "attach-disk warns of the old copy" 0 "*Messages*/own' is an old copy*" \
    virsh "attach-disk second $work/disks/own vda --config; dominfo second"
virsh -q undefine second
says "whose stale file can't be defined again" 1 "*disks here are out of date*" virsh define "$work/Web.xml"
check "it returns" virsh -c "$b" migrate --live Web "$a" $to --undefinesource
says "to that file" 0 "*vdd*$work/disks/own*" virsh domblklist Web

truncate -s 1M "$work/later" "$work/live" "$work/disks/live"
virsh -q "define $(domain_xml plugged disks); start plugged; attach-disk plugged $work/later vda --config"
await has_printed plugged 'disks ready'
says "a disk that only the saved definition has would be lost" 1 "*would drop*/later*" virsh migrate --live plugged "$b" $to
virsh -q "attach-disk plugged $work/later vda; attach-disk plugged $work/live vdc; attach-disk plugged $work/disks/live vde"
virsh -q attach-interface plugged network default --mac 52:54:00:00:00:07 --config
says "and so would such a card" 1 "*would drop*52:54:00:00:00:07*" virsh migrate --live plugged "$b" $to
virsh -q detach-interface plugged network --config
check "disks that were attached with --live migrate" virsh migrate --live plugged "$b" $to
says "with their targets" 0 "*vda*/later*vdc*/live*vde*/data-b/*" virsh -c "$b" domblklist plugged
saved_targets() { virsh -q -c "$1" domblklist plugged --inactive | awk '{ printf "%s ", $1 }'; }
says "but only the one that was copied is saved" 0 "vda vde " saved_targets "$b"
check "they return" virsh -c "$b" migrate --live plugged "$a" $to --undefinesource
says "to their files" 0 "*vdc*$work/live*vde*$work/disks/live*" virsh domblklist plugged
says "and the shared one isn't saved there either" 0 "vda vde " saved_targets "$a"
virsh -q dumpxml plugged --inactive >"$work/saved.xml"
with_edit() { sed "$1" "$work/saved.xml" | virsh -q define /dev/stdin && virsh migrate --live plugged "$b" $to; }
says "an edit of a disk would be lost" 1 "*would discard*change to vda*" with_edit "/'vda'/a <readonly/>"
says "and so would another order" 1 "*would discard*change to vd*" with_edit "s/'vda'/'vdf'/; /<address/d"
virsh destroy plugged >/dev/null

ip link add br0 up type bridge
echo "<network><name>lan</name><forward mode='bridge'/><bridge name='br0'/></network>" >"$work/lan.xml"
for host in "$a" "$b"; do virsh -c "$host" net-define "$work/lan.xml" >/dev/null; done
if virsh create "$(domain_xml open idle "<interface type='network'><source network='lan'/></interface>")" >/dev/null; then
    virsh dumpxml open >"$work/saved.xml"
    sed "/<source network/a <filterref filter='clean-traffic'/>" "$work/saved.xml" | virsh -q define /dev/stdin
    says "an edit of a card would be lost" 1 "*would discard*change to ??:*" virsh migrate --live open "$b" $to
    virsh -q "define $work/saved.xml; attach-interface open network lan --live"
    check "a card without a filter migrates into a network of libvirt" virsh migrate --live open "$b" $to
    check "one that was attached with --live isn't saved" on_b sh -c 'ferry inspect --next open | jq -e ".nets | length == 1"'
    check "and has none there" on_b described open '.nets[0].router'
    virsh -c "$b" destroy open >/dev/null
else
    skip "a card without a filter migrates" "no taps"
fi

virsh -q "define $(domain_xml first idle); start first; migrate --live first $b $to --dname renamed"
says "a host has one domain with each UUID" 1 "*'first' on the destination has the same UUID*" virsh -c "$b" migrate --live renamed "$a" $to
virsh -q -c "$b" destroy renamed

virsh create "$(domain_xml brief idle)" >/dev/null
check "a transient domain, with another name" virsh migrate --live brief "$b" $to --dname short
check "has left the source" not ferry inspect brief
says "and stays transient" 0 "short*" virsh -c "$b" list --transient --name
check "until it is made persistent" virsh -c "$b" migrate --live short "$a" $to --persistent
check "--undefinesource" virsh migrate --live short "$b" $to --undefinesource
check "removes it here" not ferry inspect short
check "and it runs there" on_b is_state short running
touch "$work/data-b/machines/short/notes"
says "a source that can't be undefined" 1 "*migrated, but is still defined*notes*" \
    virsh -c "$b" migrate --live short "$a" $to --undefinesource
check "doesn't harm the domain" domain_is short running

virsh create "$(domain_xml shown idle "<graphics type='vnc' port='8080'/>")" >/dev/null
check "a domain with a VNC port outside of the target's range" virsh migrate --live shown "$b" $to
says "gets a port that the target chooses" 0 "localhost:[0-9]" virsh -q -c "$b" vncdisplay shown
check "also for later starts" not eval "virsh -c '$b' dumpxml --inactive shown | grep 8080"
virsh -c "$b" destroy shown >/dev/null
finish
