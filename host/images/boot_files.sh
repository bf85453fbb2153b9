#cloud-boothook
#!/bin/sh
# Runs early in the helper machine of host/images/boot_reader.h. Writes what the boot loader has started to the machine's third
# disk, and switches the machine off. vmm/boot/boot_files.h has the format.
#
# GRUB names the kernel in BOOT_IMAGE. The kernel knows the size of its initrd: ramdisk_size, at 0x21c (Linux
# Documentation/arch/x86/zero-page.rst). So the right file is recognized. If there is none, no header is written, and new
# machines start by firmware.
kernel='' initrd='' output=''
for word in $(cat /proc/cmdline); do
    case $word in BOOT_IMAGE=*) kernel=/boot/${word##*/} ;; esac
done
mount /boot 2>/dev/null # where it is a file system of its own
version=${kernel#/boot/vmlinuz-}
size=$(od -An -tu4 -j540 -N4 /sys/kernel/boot_params/data | tr -d ' ')
for file in /dev/null "/boot/initrd.img-$version" "/boot/initrd-$version" "/boot/initramfs-$version.img" \
    "/boot/initramfs-$version"; do
    [ -r "$file" ] && [ "$(wc -c <"$file")" = "$size" ] && initrd=$file && break
done
for disk in /sys/block/*; do
    [ "$(cat "$disk/serial" 2>/dev/null)" = disk2 ] && output=/dev/${disk##*/}
done

copy() { # FILE MIB
    dd if="$1" of="$output" bs=1M seek="$2" conv=notrunc,fsync
}
if [ -r "$kernel" ] && [ "$initrd" ] && [ "$output" ]; then
    length=$(wc -c <"$kernel")
    copy "$kernel" 1 && copy "$initrd" $((1 + (length + 1048575) / 1048576)) &&
        { printf 'ferry boot files 1\n%s\n%s\n' "$length" "$size" && cat /proc/cmdline; } |
        dd of="$output" conv=notrunc,fsync
fi
poweroff -f -f
