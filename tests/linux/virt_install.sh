#!/bin/sh
# test: none
# Unchanged virt-install makes machines in its four ways, and their firmware boots them. virt_install_lab.sh starts this.
. tests/lib/libvirt.sh
export LC_ALL=C
await_seconds=600
modprobe -a bridge nft_masq nft_chain_nat nft_ct
libvirt_serve
cp build/disks/virt-install/*.i?? "$work"
install() { /usr/bin/python3 /usr/bin/virt-install --memory 256 --vcpus 1 --osinfo debian11 --noautoconsole --name "$@"; }

by_import() {
    check "--import" install old --import --disk "$work/bios.img"
    check "Linux boots by BIOS" await has_printed old 'booted by BIOS'
    await domain_is old "shut off"
    check "with a screen and the default network" described old '.screen and .nets[0].network == "default"'
    virsh undefine old >/dev/null
}

by_uefi() {
    check "--boot uefi" install new --import --disk "$work/uefi.img" --boot uefi --graphics none
    check "Linux boots by UEFI, and has the domain's UUID" await has_printed new "uuid=$(virsh domuuid new)"
    await has_printed new 'variable set'
    virsh destroy new >/dev/null
    check "the variables are kept" grep -q kept "$FERRY_DATA_DIR/machines/new/uefi-variables"
}

by_cdrom() {
    install fresh --cdrom "$work/installer.iso" --disk "$work/bios.img" --disk size=0.01 --wait 20 >"$work/installation" 2>&1 &
    installation=$!
    has_booted_or_failed() { has_printed fresh ferry-installer || grep ^ERROR "$work/installation"; }
    await has_booted_or_failed
    require "--cdrom boots the installer, although the disk could boot" has_printed fresh ferry-installer
    nic_slot() { ferry info fresh --format json | jq -e '.devices[] | select(.id == "net0") | .slot'; }
    slot=$(nic_slot)
    await sh -c 'virsh list --persistent | grep fresh'
    printf '\n' | socat -u - "UNIX-CONNECT:$FERRY_RUNTIME_DIR/fresh/console.sock"
    check "after the installer's reboot, the disk boots" await has_printed fresh 'ferry-loader: starting'
    says "and the card has the same slot" 0 "$slot" nic_slot
    check "virt-install succeeds" wait $installation || sed 's/^/# /' "$work/installation"
    virsh 'destroy fresh; undefine fresh' >/dev/null 2>&1
}

by_cloud_init() {
    printf '#cloud-config\nhostname: from-the-seed\n' >"$work/user-data"
    check "--cloud-init" install cloud --import --disk "$work/bios.img" --cloud-init "user-data=$work/user-data" --network none \
        --boot "kernel=$root/build/linux/vmlinuz,initrd=$root/build/linux/initramfs.cpio.gz,kernel_args=console=ttyS0 quiet"
    await has_printed cloud "'exit' or Ctrl-D"
    echo 'grep -a hostname: /dev/vdb' | socat -u - "UNIX-CONNECT:$FERRY_RUNTIME_DIR/cloud/console.sock"
    check "the guest reads its seed" await has_printed cloud from-the-seed
    check "which the next start doesn't need" virsh 'destroy cloud; start cloud'
    check "or have" described cloud '.disks | length == 1'
}

for way in ${WAYS:-import uefi cdrom cloud_init}; do "by_$way"; done
passing || tail -n 20 "$FERRY_RUNTIME_DIR"/*/console.log | sed 's/^/# /'
finish
