#!/bin/sh
# test: none
# Debian's installer starts from an ISO image, beside a new disk. tests/linux/installer_lab.sh starts this in the lab.
. tests/lib/migration.sh
. tests/lib/boot_phases.sh
await_seconds=1800
for firmware in uefi bios; do
    check "$firmware: the installer and a new disk" at a ferry run build/disks/installer.iso --name "$firmware" \
        --detach --firmware $firmware --memory 1G --disk "$work/$firmware.img,size=2G"
    check "$firmware: the new disk is the first one" \
        [ "$(at a ferry inspect "$firmware" | jq -r '.disks[0].path')" = "$work/$firmware.img" ]
    check "$firmware: the installer asks its first question" await shows a "$firmware" 'Select a language'
    explain a "$firmware"
    at a ferry kill "$firmware" >/dev/null
done
finish
