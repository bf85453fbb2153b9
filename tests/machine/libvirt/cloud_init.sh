#!/bin/sh
# test: check kvm network
# On a host without libvirtd's directories, virt-install uploads its seed, and deletes that volume while the guest runs.
. tests/lib/libvirt.sh
cp /usr/share/misc/usb.ids "$work" # a link into /var/lib
mount -t tmpfs tmpfs /var/lib
install -D "$work/usb.ids" /var/lib/usbutils/usb.ids
libvirt_serve
ip link set lo up
qemu-img create -q -f qcow2 "$work/cloud.qcow2" 1M
check "virt-install --cloud-init" /usr/bin/python3 /usr/bin/virt-install --name web --memory 32 --osinfo debian11 --noautoconsole \
    --import --disk "$work/disk.qcow2,size=1,backing_store=$work/cloud.qcow2" --cloud-init disable=on --network none --boot "kernel=$root/$GUEST,kernel_args=test=idle"
check "the guest has the seed" described web '.disks[1].read_only'
says "whose file, with its passwords, is gone" 0 "" ls /var/lib/libvirt/boot
says "memory that couldn't continue isn't saved" 1 "*no longer exists*Eject*sda*" virsh managedsave web
virsh -q snapshot-create-as web first
check "the next start doesn't need it" virsh 'destroy web; start web'
says "a snapshot's memory does" 1 "*is missing*--force*" virsh snapshot-revert web first
says "so --force boots the guest" 0 "*running*rebooted on revert*" virsh 'snapshot-revert web first --force; dominfo web'
check "which can be repeated" virsh 'destroy web; start web'
finish
