#!/bin/sh
# test: soak lab limit=2400
# A Debian in a qcow2 file boots with libvirtd and QEMU, then from the same XML with ferry in the lab, and then with QEMU
# again. At each boot, the guest checks what the earlier boots have written, writes more, and powers off.
download_cache=${XDG_CACHE_HOME:-$HOME/.cache}
. tests/lib/libvirt.sh
XDG_CACHE_HOME=$download_cache
await_seconds=900
disk=$work/images/debian.qcow2
has_stopped() { sleep 2 && domain_is debian "shut off"; }

cat >"$work/trip" <<'END'
mount -o remount,rw /
cd /root
sha256sum --quiet -c sums || [ ! -e sums ] || echo damaged >>hosts
cat /sys/class/dmi/id/sys_vendor >>hosts
file=$(mktemp -p .)
head -c 1M /dev/urandom >$file
sha256sum $file >>sums
echo "booted by" $(cat hosts) "so far" >/dev/ttyS0
END
# systemd starts nothing else: on a busy computer, its waits for devices would time out in the lab.
printf '%s\n' '[Unit]' DefaultDependencies=no Wants=trip.service >"$work/default.target"
printf '%s\n' '[Unit]' DefaultDependencies=no SuccessAction=poweroff-force FailureAction=poweroff-force \
    '[Service]' Type=oneshot 'ExecStart=/bin/sh /trip' >"$work/trip.service"
make_disk() {
    scripts/debian-image bookworm "$work/raw" || return
    printf '%s\n' "write $work/trip trip" "rm /lib/systemd/system-generators/cloud-init-generator" "cd /etc/systemd/system" \
        "write $work/trip.service trip.service" "write $work/default.target default.target" |
        debugfs -w -f - "$(tests/linux/image_root "$work/raw")"
    mkdir -p "$work/images" && qemu-img convert -f raw -O qcow2 "$work/raw" "$disk" && rm "$work/raw"
}

libvirtd_serve
require "a Debian is in a qcow2 file" make_disk
require "virt-install starts it with QEMU" virt-install --name debian --memory 512 --vcpus 1 --virt-type qemu --import \
    --osinfo debian11 --disk "$disk" --network none --graphics none --serial "pty,log.file=$work/console" --noautoconsole
require "the guest powers off" await has_stopped
require "after its first boot" grep "booted by QEMU so far" "$work/console"
virsh dumpxml debian >"$work/images/debian.xml"

mke2fs -q -t ext4 -d "$work/images" "$work/lab.img" 3G
cat >"$work/in-lab" <<END
set -e
tests/linux/debian_host $work/images
ferry libvirt serve >/tmp/uri &
until [ -s /tmp/uri ]; do sleep 1; done
virsh -c "\$(cat /tmp/uri)" "define $work/images/debian.xml; start debian"
ferry wait debian
ferry logs debian | grep "booted by"
umount $work/images
END
says "ferry boots it from libvirt's XML" 0 "*booted by QEMU ferry so far*" scripts/lab --cpus 1 --timeout 1500 \
    --qemu=-drive --qemu="file=$work/lab.img,format=raw,if=virtio" --file "$work/in-lab:in-lab" --file /usr/bin/virsh \
    --file /usr/bin/qemu-nbd --file /usr/share/seabios --file /etc/passwd -- sh in-lab || finish
rm "$disk"
debugfs -R "dump debian.qcow2 $disk" "$work/lab.img" 2>/dev/null
invariant "qemu-img check finds nothing" qemu-img check "$disk"

require "libvirtd starts it again" virsh start debian
require "the guest powers off again" await has_stopped
invariant "and has found all its data" grep "booted by QEMU ferry QEMU so far" "$work/console"
invariant "qemu-img check still finds nothing" qemu-img check "$disk"
finish
