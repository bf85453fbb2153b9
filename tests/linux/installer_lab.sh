#!/bin/sh
# test: soak lab limit=1800
# Makes an ISO image with Debian's installer, and runs tests/linux/debian_installer.sh with it in the lab.
mkdir -p build/disks
tests/linux/installer_iso build/disks/installer.iso || exit 1
exec scripts/lab ${LAB_VERBOSE:+--verbose} --timeout 5000 --memory 4G --file build/disks/installer.iso --file /usr/share/OVMF \
    --file /usr/share/seabios/bios-256k.bin --file /usr/share/seabios/vgabios-ramfb.bin -- tests/linux/debian_installer.sh
