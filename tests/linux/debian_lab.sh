#!/bin/sh
# test[12]: soak lab limit=3600 -- login bookworm firmware tests/linux/image_fewer_services
# test[13]: soak lab limit=2400 -- login trixie direct
# test[migrates-while-it-boots]: soak lab limit=2400 -- phases bookworm firmware tests/linux/image_fewer_services
# test[clones]: soak lab limit=5000 -- clones bookworm direct tests/linux/image_fewer_services
# test[commands]: soak lab limit=2400 -- commands bookworm direct tests/linux/image_fewer_services
# test[image-check]: soak lab limit=2400 -- image_check bookworm firmware tests/linux/image_fewer_services
# test[resize-bios]: soak lab limit=5000 FIRMWARE=bios -- resize bookworm firmware tests/linux/image_fewer_services
# test[resize-uefi]: soak lab limit=5000 FIRMWARE=uefi -- resize bookworm firmware tests/linux/image_fewer_services
# debian_lab.sh TEST SUITE [direct|firmware [PROGRAM]]: puts an image of this Debian into a store on a disk (tests/linux/debian_store), and runs
# tests/linux/debian_TEST.sh with it in the lab.
. tests/lib/test.sh
disk=$work/disk
test=$1 suite=$2
shift
tests/linux/debian_store "$disk" "$@" || exit 1
set -- --env "FIRMWARE=${FIRMWARE:-}"
for program in ssh scp ssh-keygen dnsmasq curl; do # curl brings its library
    set -- "$@" --file "$(command -v $program)"
done
subtests scripts/lab ${LAB_VERBOSE:+--verbose --env VERBOSE=1} --timeout 5000 --memory 5G --qemu=-drive --qemu="file=$disk,format=raw,if=virtio,snapshot=on" \
    --file /usr/share/OVMF --file /usr/share/seabios/bios-256k.bin --file /etc/passwd "$@" -- \
    "tests/linux/debian_$test.sh" "debian:$suite"
finish
