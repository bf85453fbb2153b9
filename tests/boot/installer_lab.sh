#!/bin/sh
# Makes an ISO image with Debian's installer, and runs tests/boot/debian_installer.sh with it in the lab.
cd "$(dirname "$0")/../.." || exit 1
mkdir -p build/disks
tests/boot/installer_iso build/disks/installer.iso || exit 1
exec scripts/lab ${LAB_VERBOSE:+--verbose} --timeout 5000 --memory 4G --file build/disks/installer.iso --file /usr/share/OVMF \
    --file /usr/share/seabios/bios-256k.bin --file /usr/share/seabios/vgabios-ramfb.bin -- tests/boot/debian_installer.sh
