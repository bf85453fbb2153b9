#!/bin/sh
# test: none
# Machines that boot from a disk, by UEFI and by BIOS, with unmodified firmware. They reboot, and they are saved, restored
# and migrated while firmware or boot loader runs. tests/linux/firmware_lab.sh starts this in the lab.
# With the argument "image", only the first part runs.
. tests/lib/migration.sh
. tests/lib/boot_phases.sh

# Presses Enter, for which the boot loader waits. After a move or restore, nothing else shows that it has started: it may
# have said so before.
presses_enter() { # HOST NAME
    printf '\n' | socat -u - "UNIX-CONNECT:$work/$1/$2/console.sock"
    shows "$1" "$2" 'ferry-loader: starting'
}

# ---- an image ----
# Its kernel starts directly. Its boot loader chooses the next one.
FERRY_IMAGE_DIR=$work/images
export FERRY_IMAGE_DIR
uuids() { console a image | sed -n 's/.*ferry-guest: uuid=//p' | sort -u | wc -l; }
ferry image import -q build/disks/uefi.img --name disk >/dev/null
cp build/disks/uefi.img.boot-files "$(dirname "$(ferry image ls --format json | jq -r '.[0].path')")/boot-files"
at a ferry run disk --name image --memory 256M --net none --no-wait >/dev/null
at_exit 'explain a image' # a wait that times out ends the script
check "the kernel of an image starts" await shows a image 'ferry-guest: started directly'
check "without firmware" [ "$(console a image | grep -c ferry-loader)" = 0 ]
check "after its reboot the boot loader starts" await shows a image 'ferry-loader: waiting'
check "a disk is added while the boot loader uses the first one" at a ferry set image --disk "$work/added,size=1M"
check "the boot loader continues" await presses_enter a image
check "by UEFI" await shows a image 'ferry-guest: booted by UEFI'
check "the machine has the same UUID in both" [ "$(uuids)" = 1 ]
at a ferry kill image >/dev/null
[ "${1:-}" != image ] || finish

cp build/disks/installed.img "$work/uefi.img"
cp build/disks/bios.img "$work/bios.img"
echo '{"oem_strings": ["ferry-test=passed"]}' >"$work/config"

# ---- UEFI: two boots, on two "hosts" ----
# The disk comes from another machine, and only ferry's entry in the UEFI variables names its boot loader.
at a ferry run --config "$work/config" --name uefi --detach --memory 256M --cpus 2 --disk "$work/uefi.img" \
    --firmware-vars "$work/a.vars" >/dev/null
check "UEFI was chosen for a disk with an EFI system partition" \
    [ "$(at a ferry inspect uefi | jq -r .firmware)" = uefi ]
check "firmware runs" await exits_reach a uefi 3000
check "a snapshot of it" at a ferry snapshot uefi "$work/firmware.snapshot"
check "it starts the boot loader" await shows a uefi 'ferry-loader: waiting'
check "the machine migrates in the boot loader" move uefi a b --firmware-vars "$work/b.vars"
check "which continues" await presses_enter b uefi
check "Linux boots" await shows b uefi 'ferry-guest: booted by UEFI'
check "it sees the string of the SMBIOS tables" await shows b uefi 'ferry-guest: oem=ferry-test=passed'
check "it sets a variable and reboots" await shows b uefi 'ferry-guest: variable set'
before=$(exits b uefi)
check "firmware runs again" await exits_reach b uefi $((before + 2000))
check "the machine migrates in the firmware" move uefi b a --firmware-vars "$work/a.vars"
check "it starts the boot loader again" await presses_enter a uefi
check "the variable was kept" await shows a uefi 'ferry-guest: variable: kept'
check "the machine switches itself off" await has_stopped a uefi
check "its file has the variable" grep -q kept "$work/a.vars"
explain a uefi

# ---- a snapshot of the firmware ----
check "the snapshot is restored" \
    at b ferry restore --detach --disk disk0="$work/uefi.img" --firmware-vars "$work/restored.vars" "$work/firmware.snapshot" copy
check "it also starts the boot loader" await presses_enter b copy
explain b copy
at b ferry kill copy >/dev/null

# ---- BIOS ----
at a ferry run --name bios --detach --memory 256M --disk "$work/bios.img" >/dev/null
check "BIOS was chosen for a disk with an MBR" [ "$(at a ferry inspect bios | jq -r .firmware)" = bios ]
check "the boot loader starts by BIOS" await shows a bios 'ferry-loader: waiting'
check "a snapshot of it" at a ferry snapshot bios "$work/loader.snapshot"
at a ferry kill bios >/dev/null
check "the snapshot of the boot loader is restored" \
    at b ferry restore --detach --allow-dir "$work" "$work/loader.snapshot" bios
check "which continues" await presses_enter b bios
check "it starts Linux" await shows b bios 'ferry-guest: booted by BIOS'
check "which switches the machine off" await has_stopped b bios
explain b bios
finish
