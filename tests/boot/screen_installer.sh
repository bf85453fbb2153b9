#!/bin/sh
# Debian's graphical installer, with its own menu, by the screen and `ferry type` alone: UEFI and GRUB on the plain framebuffer
# with the PS/2 keyboard, then Linux and X on the virtio devices. tests/boot/installer_lab.sh starts this in the lab.
. "$(dirname "$0")/../migrate/lib.sh"
. tests/boot/phases_lib.sh
FERRY_RUNTIME_DIR=$work/a
has_colour() { # WIDTH X Y RRGGBB
    ferry screenshot debian "$work/screen.ppm" && pixel_is "$work/screen.ppm" "$@"
}
long() { patiently "$@" || patiently "$@"; }

check "an ISO image gets a screen" ferry run build/tests/boot/installer.iso --name debian --detach --memory 1G \
    --disk "$work/new.img,size=2G"
check "GRUB shows its blue menu" patiently has_colour 800 30 300 0000a8
check "it gets options that make Linux faster in the lab" \
    ferry type --timeout 10m debian 'e{Down}{Down}{Down}{End} mitigations=off nokaslr cryptomgr.notests{Ctrl+x}'
check "the installer offers English" long has_colour 1280 130 454 29867e
check "two keys" ferry type --timeout 10m debian '{Down}{Down}'
check "choose the language two rows below" patiently has_colour 1280 130 500 29867e
explain a debian
finish
