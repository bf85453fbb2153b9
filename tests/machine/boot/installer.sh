#!/bin/sh
# test: check kvm
# A BIOS tries only one disk. It starts an installer while the other disks are empty, and what it has installed afterwards.
# SeaBIOS is small enough for hosts whose KVM emulates ring 0.
. tests/lib/machine.sh
if [ ! -e /usr/share/seabios/bios-256k.bin ] || [ -n "$stand_in" ]; then
    skip_all "an installer" "needs KVM and SeaBIOS"
fi
installer=$work/installer.img
cp build/tests/machine/boot/bios_installer.img "$installer"
truncate -s 1M "$installer" # a BIOS reads no disk that is smaller than a cylinder
shows() { ferry logs "$1" | grep -q "$2"; }
check "an installer and a new disk" ferry run --name new --detach --force --firmware bios --memory 64M \
    --disk "$work/new.img,size=1M,cache=none" --disk "$installer,ro"
check "the installer starts" await shows new 'ferry-installer: starting'
check "after its reset the new system does" await shows new 'ferry-installed: starting'
passing || ferry logs new | head -n 20 | sed 's/^/# /'

check "a resizable machine starts" ferry run --name grown --detach --force --firmware bios --memory 64M --max-cpus 4 \
    --disk "$work/new2.img,size=1M" --disk "$installer,ro"
boots() { [ "$(ferry logs grown | grep -c 'ferry-installed: starting')" -ge "$1" ]; }
check "and boots" await boots 1
says "a guest without ACPI grows at its next start" 0 "*next start*ACPI driver*still booting*" ferry set grown --cpus 2
finish
