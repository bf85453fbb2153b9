#!/bin/sh
# test: quick kvm
# A base that isn't a raw image is refused, because the guest would see the file's header and tables as its disk.
. tests/lib/machine.sh
head -c 64K /dev/urandom >"$work/base.raw" && truncate -s 1M "$work/base.raw"
gzip -k "$work/base.raw"
qemu-img convert -f raw -O qcow2 "$work/base.raw" "$work/base.qcow2"
qemu-img convert -f raw -O vpc -o subformat=fixed "$work/base.raw" "$work/base.vhd"
qemu-img create -q -f qcow2 -b base.raw -F raw "$work/base.changes"
require "a machine runs on a raw base" run web idle --disk "$work/first,base=$work/base.raw"
for kind in qcow2 vhd raw.gz changes; do
    disk="$work/new,base=$work/base.$kind"
    says "ferry run refuses base.$kind" 2 "*base.$kind*format=raw*" run other idle --disk "$disk"
    says "so does ferry set" 1 "*base.$kind*format=raw*" ferry set web --disk "$disk"
    says "and ferry device add" 1 "*base.$kind*format=raw*" ferry device add web --disk "$disk"
done
check "no disk was made" test ! -e "$work/new"
check "a guest may have written such a header" ferry device add web --disk "$work/new,base=$work/base.qcow2,format=raw"
finish
