#!/bin/sh
# test: soak lab limit=1200
# test[image]: check lab -- image
# Makes the disks of tests/linux/firmware.sh, and runs it in the lab with the system's firmware.
mkdir -p build/disks
export MTOOLS_SKIP_CHECK=1
tests/machine/boot/boot_disk gpt build/disks/uefi.img && tests/machine/boot/boot_disk mbr build/disks/bios.img || exit 1
# The same disk as an installer leaves it: its boot loader has a place that firmware doesn't know.
cp build/disks/uefi.img build/disks/installed.img &&
    mmove -i build/disks/installed.img@@1M ::/EFI/BOOT/BOOTX64.EFI ::/EFI/BOOT/grubx64.efi &&
    mren -i build/disks/installed.img@@1M ::/EFI/BOOT ::/EFI/debian || exit 1
# The lab has two CPUs, because a machine has two vCPUs. With one, the whole lab has hung in a guest's loop of PAUSE.
exec scripts/lab --timeout 1500 --memory 4G --file /usr/share/OVMF --file /usr/share/seabios/bios-256k.bin \
    --file build/disks/uefi.img --file build/disks/uefi.img.boot-files --file build/disks/installed.img --file build/disks/bios.img \
    --file "$(command -v ssh-keygen)" --file /etc/passwd -- tests/linux/firmware.sh "$@"
