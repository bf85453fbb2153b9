#!/bin/sh
# test: soak lab limit=5400
# ferry takes over what a real libvirtd has made: a qcow2 disk with a backing file, UEFI variables, and a static address. In the
# lab the guest boots, is reached, gets a snapshot, and migrates there and back. Then it runs with QEMU again.
download_cache=${XDG_CACHE_HOME:-$HOME/.cache}
. tests/lib/libvirt.sh
XDG_CACHE_HOME=$download_cache
await_seconds=1500
images=$work/images nvram=$work/libvirtd/var/lib/libvirt/qemu/nvram
disk=$images/debian.qcow2
has_stopped() { sleep 2 && domain_is debian "shut off"; }

# Each boot adds its host to a file and to a UEFI variable. With ferry, the guest then waits for a listener on its host.
cat >"$work/visit" <<'END'
exec >/dev/ttyS0 2>&1
mount -o remount,rw /
kill -s RTMIN+21 1 # systemd stops its animation on the console
variable=/sys/firmware/efi/efivars/Hosts-6f1c2a10-5d3e-4b6a-9c77-0123456789ab
value() { cat $variable | tail -c +5; } # efivarfs can't seek
host=$(cat /sys/class/dmi/id/sys_vendor)
echo "$host" >>/root/hosts
hosts="$(value)$host,"
chattr -i $variable
printf '\7\0\0\0%s' "$hosts" >/root/variable && cat /root/variable >$variable
modprobe virtio_net
nic=$(ls /sys/class/net | grep -vx lo)
ip address add 192.168.122.20/24 dev $nic && ip link set $nic up || exit
echo "disk:" $(cat /root/hosts) "variable: $(value)."
until [ "$host" != ferry ] || echo 2>/dev/null >/dev/tcp/192.168.122.1/7000; do sleep 2; done
END
printf '%s\n' '[Unit]' DefaultDependencies=no Wants=visit.service >"$work/default.target"
printf '%s\n' '[Unit]' DefaultDependencies=no SuccessAction=poweroff-force FailureAction=poweroff-force \
    '[Service]' Type=oneshot 'ExecStart=/bin/bash /visit' >"$work/visit.service"
make_disk() {
    scripts/debian-image bookworm "$work/debian" && cp --sparse=always "$work/debian" "$work/raw" && chmod u+w "$work/raw" || return
    printf '%s\n' "write $work/visit visit" "rm /lib/systemd/system-generators/cloud-init-generator" "cd /etc/systemd/system" \
        "write $work/visit.service visit.service" "write $work/default.target default.target" |
        debugfs -w -f - "$(tests/linux/image_root "$work/raw")"
    mkdir -p "$images" && qemu-img convert -f raw -O qcow2 "$work/raw" "$images/base.qcow2" && rm "$work/raw" &&
        chmod a-w "$images/base.qcow2" && qemu-img create -q -f qcow2 -b "$images/base.qcow2" -F qcow2 "$disk"
}

libvirtd_serve
nsenter --target "$libvirtd" --net ip link add virbr0 up type bridge
require "a Debian is the backing file of a qcow2 disk" make_disk
require "virt-install starts it with QEMU" virt-install --name debian --memory 512 --vcpus 1 --virt-type qemu --import \
    --osinfo debian11 --boot uefi --tpm none --disk "$disk" --network bridge=virbr0 --graphics none \
    --serial "pty,log.file=$work/console" --noautoconsole
require "the guest powers off" await has_stopped
require "after its first boot" grep "disk: QEMU variable: QEMU,[.]" "$work/console"
virsh dumpxml debian --inactive >"$images/debian.xml"
require "ferry's check accepts the domain" ferry libvirt check "$images/debian.xml"

cp -r "$nvram" "$images/nvram"
mke2fs -q -t ext4 -d "$images" "$work/lab.img" 6G
cat >"$work/in-lab" <<END
set -ex
tests/linux/debian_host $images
mkdir -p /var/lib/libvirt/qemu/nvram && mount --bind $images/nvram /var/lib/libvirt/qemu/nvram
for host in a b; do
    FERRY_RUNTIME_DIR=/run/\$host FERRY_DATA_DIR=$images/\$host ferry libvirt serve >/tmp/\$host.uri &
    until [ -s /tmp/\$host.uri ]; do sleep 1; done
done
a=\$(cat /tmp/a.uri) b=\$(cat /tmp/b.uri)
export FERRY_RUNTIME_DIR=/run/a FERRY_DATA_DIR=$images/a
is_reached() { timeout 1500 sh -c 'until ping -c 1 -W 5 192.168.122.20 >/dev/null; do sleep 5; done'; }
trap 'ferry logs debian | tail -n 30' EXIT
virsh -c "\$a" define $images/debian.xml
virsh -c "\$a" dominfo debian
virsh -c "\$a" start debian
is_reached
until ferry logs debian | grep "disk: "; do sleep 5; done
virsh -c "\$a" snapshot-create-as debian before
virsh -c "\$a" migrate --live debian "\$b" tcp://127.0.0.1
is_reached
virsh -c "\$b" migrate --live debian "\$a" tcp://127.0.0.1
is_reached
virsh -c "\$a" snapshot-revert debian before
is_reached
socat -u TCP-LISTEN:7000 /dev/null
ferry wait debian
sync
END
says "ferry runs it with its data and variables" 0 "*Secure Boot is disabled*disk: QEMU ferry variable: QEMU,ferry,.*" \
    scripts/lab --cpus 1 --memory 4G --timeout 4000 --qemu=-drive --qemu="file=$work/lab.img,format=raw,if=virtio" \
    --file "$work/in-lab:in-lab" --file /usr/bin/virsh --file /usr/bin/qemu-nbd --file /usr/bin/qemu-img --file /usr/share/OVMF \
    --file "$(command -v dnsmasq)" --file /etc/passwd --file /etc/group -- sh in-lab || finish
e2fsck -fp "$work/lab.img" >/dev/null # replays the journal
rm "$disk" "$nvram/debian_VARS.fd"
debugfs -R "dump debian.qcow2 $disk" "$work/lab.img" 2>/dev/null
debugfs -R "dump nvram/debian_VARS.fd $nvram/debian_VARS.fd" "$work/lab.img" 2>/dev/null
invariant "qemu-img check finds nothing" qemu-img check "$disk"
says "the disk has kept its backing file" 0 "*backing file: $images/base.qcow2*" qemu-img info "$disk"

require "libvirtd starts it again" virsh start debian
require "the guest powers off again" await has_stopped
invariant "and has found its data and variables" grep "disk: QEMU ferry QEMU variable: QEMU,ferry,QEMU,[.]" "$work/console"
finish
