#!/bin/sh
# test: check kvm
# Disks whose boot loader has a name that only the firmware of another machine knew. ferry enters it in the variables of a
# new machine. tests/linux/firmware.sh boots such a disk.
. tests/lib/machine.sh
PATH=$PATH:/usr/sbin MTOOLS_SKIP_CHECK=1
export MTOOLS_SKIP_CHECK

# has DISK LOADER: whether a new machine with this disk has an entry for the loader.
has() {
    rm -f "$work/variables"
    ferry run --name web --detach --force --memory 128M --disk "$1" --firmware-vars "$work/variables" >/dev/null 2>&1
    ferry kill web >/dev/null 2>&1
    ferry rm web >/dev/null 2>&1
    [ -s "$work/variables" ] && tr -d '\0' <"$work/variables" | grep -qF "$2"
}
without() { ! has "$@"; }
for bits in 12 16 32; do
    size=$((bits == 12 ? 1 : bits == 16 ? 20 : 40))
    disk=$work/fat$bits
    truncate -s $((size + 2))M "$disk"
    printf 'label: gpt\nstart=2048, size=%s, type=U\n' $((size * 2048)) | sfdisk -q "$disk"
    truncate -s ${size}M "$work/partition"
    mkfs.vfat -F $bits -s 1 "$work/partition" >/dev/null
    mmd -i "$work/partition" ::/EFI ::/EFI/debian
    for i in $(seq 40); do echo "$i" >"$work/a long name $i"; done
    mcopy -i "$work/partition" "$work"/a* ::/EFI/debian
    dd if="$work/partition" of="$disk" bs=1M seek=1 conv=notrunc 2>/dev/null
    check "FAT$bits without a loader" without "$disk" BootOrder
    mcopy -i "$disk@@1M" "$work/a long name 1" ::/EFI/debian/grubx64.efi
    check "FAT$bits: the loader of Debian" has "$disk" 'EFI\DEBIAN\GRUBX64.EFI'
done
mcopy -i "$disk@@1M" "$work/a long name 1" ::/EFI/debian/shimx64.efi
check "shim comes first" has "$disk" 'EFI\DEBIAN\SHIMX64.EFI'
mmd -i "$disk@@1M" ::/EFI/BOOT
mcopy -i "$disk@@1M" "$work/a long name 1" ::/EFI/BOOT/BOOTX64.EFI
check "a loader that firmware finds needs no entry" without "$disk" BootOrder
finish
