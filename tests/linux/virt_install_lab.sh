#!/bin/sh
# test: soak lab limit=2400
# Makes the disks of tests/linux/virt_install.sh, and runs it in the lab with this system's virt-install and firmware.
# WAYS="import uefi cdrom cloud_init" chooses some of its parts.
set -e
disks=build/disks/virt-install
rm -rf $disks
mkdir -p $disks/iso/boot/grub $disks/osinfo/os
export MTOOLS_SKIP_CHECK=1
tests/machine/boot/boot_disk gpt $disks/uefi.img at-once
tests/machine/boot/boot_disk mbr $disks/bios.img at-once
printf 'serial\nterminal_input serial\nterminal_output serial\necho ferry-installer\nread key\nreboot\n' >$disks/iso/boot/grub/grub.cfg
grub-mkrescue -d /usr/lib/grub/i386-pc --fonts= --locales= --themes= -o $disks/installer.iso $disks/iso 2>/dev/null
# Reading the whole database of operating systems would take minutes there.
cp -r /usr/share/osinfo/device $disks/osinfo
cp -r /usr/share/osinfo/os/debian.org $disks/osinfo/os

libraries=/usr/lib/x86_64-linux-gnu packages=/usr/lib/python3/dist-packages
python=/usr/lib/$(basename "$(readlink -f /usr/bin/python3)")
loaded=$(ls "$python"/lib-dynload/*.so $packages/gi/_gi.*.so $packages/libvirtmod.*.so $packages/libxml2mod.*.so $libraries/libosinfo-1.0.so.0)
# shellcheck disable=SC2086 # several files
for file in $loaded $(ldd $loaded | awk '$3 ~ /^\// { print $3 }' | sort -u) "$python" $packages/libvirt.py $packages/libxml2.py \
    $packages/gi $packages/requests $packages/urllib3 $packages/idna $packages/char[ds]et* $packages/certifi $packages/six.py \
    $libraries/girepository-1.0 /usr/share/virt-manager/virtinst /usr/bin/python3 /usr/bin/virt-install /usr/bin/virsh \
    /usr/bin/qemu-img /usr/bin/qemu-nbd /usr/bin/xorrisofs /usr/sbin/dnsmasq /usr/share/OVMF /usr/share/seabios \
    /etc/passwd /etc/group; do
    [ ! -e "$file" ] || set -- "$@" --file "$(readlink -f "$file"):$file"
done
exec scripts/lab --timeout 2300 --env "WAYS=${WAYS:-}" "$@" --file $disks --file $disks/osinfo:/usr/share/osinfo \
    --file /etc/hostname:/usr/share/misc/pci.ids --file /etc/hostname:/usr/share/misc/usb.ids -- tests/linux/virt_install.sh
