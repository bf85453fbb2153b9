#!/bin/sh
# test: check kvm network
# virsh save and managedsave continue a guest only with the disks that it has left. A VNC port opens if the XML asks for one.
. tests/lib/libvirt.sh
ip link set lo up
libvirt_serve
cd "$work" || exit
qemu-img create -q -f qcow2 a.qcow2 1M && truncate -s 1M b
require "a domain" virsh define "$(domain_xml web "input exit=s5" "$(disk_xml a.qcow2 vda)<graphics type='vnc' port='5905' passwd='s3cret'/>")"
require "starts" virsh start web
await has_printed web 'input ready'

# ---- the screen ----
greeting() { printf 'RFB 003.008\n' | socat -t 60 - "TCP:127.0.0.1:$1,readbytes=14,shut-none" | od -An -tx1 -j12; }
says "its port" 0 "localhost:5*" virsh vncdisplay web
says "asks for a password" 0 " 01 02" greeting 5905
check "which is neither in the description nor in the dump" not sh -c '(ferry inspect web; virsh dumpxml web) | grep s3cret'
check "nor in the log" not grep s3cret "$work/libvirt.log"
says "but virsh edit keeps it" 0 "*passwd='s3cret'*" virsh dumpxml web --security-info
says "a port that is taken" 1 "*VNC port*5905*" virsh create "$(domain_xml other idle "<graphics type='vnc' port='5905'/>")"
virsh create "$(domain_xml other keyboard "<graphics type='spice' autoport='yes' listen='0.0.0.0'/>")" >/dev/null
says "a port without a password" 0 " 01 01" greeting 5900
says "only listens at loopback" 0 "*127.0.0.1:5900*" ss -Hltn 'sport = 5900'
await has_printed other 'keyboard byte=250'
check "send-key" virsh send-key other KEY_A
check "reaches the guest" await has_printed other 'keyboard byte=\(158\|240\)'
virsh dumpxml other --inactive | sed "s/<graphics type='vnc'/& passwd='later'/" | virsh -q define /dev/stdin
check "a password that waits for the next start" eval 'virsh dumpxml other --inactive --security-info | grep later'
check "isn't shown for the open port" not eval 'virsh dumpxml other --security-info | grep later'
virsh -q "destroy other; undefine other"
check "the port closes with the machine" await sh -c '! ss -Hltn "sport = 5900" | grep .'
(cd "$root" && run own idle --screen >/dev/null)
says "ferry's own machines have no port" 1 "*VNC port*" virsh vncdisplay own

# ---- saved memory ----
has_continued() {
    local console="$FERRY_RUNTIME_DIR/web/console"
    echo hello | socat -u - "UNIX:$console.sock" && await grep -q 'line="hello"' "$console.log" && ! grep 'input ready' "$console.log"
}
virsh attach-disk web "$work/b" vdb >/dev/null
says "managedsave" 0 "*shut off (saved)*Managed save: *yes*" virsh 'managedsave web; domstate web --reason; dominfo web'
says "undefine spares the memory" 1 "*managed save*" virsh undefine web
says "and the deletion of a disk that only the memory needs" 1 "*'web' depends on*" virsh "pool-create-as here dir --target $work; vol-delete b here"
says "and so does a start that would boot" 1 "*saved memory*" ferry start --attach web
for change in "disk convert web" "disk move web/disk0 $work/moved" "set web --remove disk0"; do
    # shellcheck disable=SC2086 # several arguments
    says "saved memory blocks ferry ${change%% web*}" 1 "*in a saved state*" ferry $change
done
says "the guest continues with the hardware that it had" 0 "*vdb*Managed save: *no*" virsh 'start web; domblklist web; dominfo web'
check "instead of booting" has_continued
virsh managedsave web >/dev/null
check "ferry start continues it, too" ferry start web
check "instead of booting" has_continued
says "and the port opens again" 0 "localhost:5*" virsh vncdisplay web
check "save" virsh save web web.saved
says "restore" 0 "*paused*" virsh 'restore web.saved --paused; domstate web; resume web'
check "continues the guest" has_continued
virsh destroy web >/dev/null
says "only once" 1 "*has run since*" virsh restore web.saved
virsh 'start web; managedsave web' >/dev/null
qemu-io -c "write 0 512" a.qcow2 >/dev/null
says "a disk that has changed" 1 "*/a.qcow2' has changed*" virsh start web
says "needs a boot" 0 "*running*Managed save: *no*" virsh 'start web --force-boot; dominfo web'
virsh destroy web >/dev/null
qemu-img create -q -f qcow2 -b b -F raw top.qcow2 && chmod a-w b
virsh detach-disk web vda --config >/dev/null
virsh attach-disk web "$work/top.qcow2" vda --subdriver qcow2 --config >/dev/null
require "a domain with a backing file is saved" virsh 'start web; managedsave web'
touch b
says "a backing file that has changed" 1 "*/top.qcow2' or one of its backing files has changed*" virsh start web
virsh start web --force-boot >/dev/null
virsh snapshot-create-as web kept >/dev/null
check "a running domain with a snapshot is undefined" virsh undefine web
says "but stays after its end" 0 "*kept*" virsh 'destroy web; snapshot-list web'

# ---- two drives with one medium ----
drive() { echo "<disk type='file' device='cdrom'><source file='$work/a'/><target dev='$1' bus='sata'/></disk>"; }
virsh define "$(domain_xml twins idle "$(drive sda)$(drive sdb)")" >/dev/null
says "keep their targets" 0 "sda,sdb," sh -c "virsh -q domblklist twins | awk '/\/a$/ { print \$1 }' | sort | tr '\n' ,"
finish
