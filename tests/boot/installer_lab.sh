#!/bin/sh
# Makes an ISO image with Debian's installer, and runs tests/boot/debian_installer.sh with it in the lab.
# With the argument "screen": the graphical installer, and tests/boot/screen_installer.sh.
cd "$(dirname "$0")/../.." || exit 1
mkdir -p build/tests/boot
variant= script=debian_installer.sh
[ "${1:-}" != screen ] || variant=gtk script=screen_installer.sh
tests/boot/installer_iso build/tests/boot/installer.iso $variant || exit 1
exec scripts/lab ${LAB_VERBOSE:+--verbose} --timeout 5000 --memory 4G --file /usr/share/OVMF \
    --file /usr/share/seabios/bios-256k.bin --file /usr/share/seabios/vgabios-ramfb.bin -- tests/boot/$script
