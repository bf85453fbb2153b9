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
    ferry inspect web | jq --arg new "$work/new" --arg base "$work/base.$kind" \
        'del(.name, .uuid) | .disks = [{path: $new, base: $base}]' >"$work/config"
    says "and --config" 2 "*base.$kind*format=raw*" ferry run --detach --name other --config "$work/config"
done
check "no disk was made" test ! -e "$work/new"
check "a guest may have written such a header" ferry set web --disk "$work/new,base=$work/base.qcow2,format=raw"
jq '.disks[0] += {path: (.disks[0].path + "2"), format: "raw"}' "$work/config" >"$work/vouched"
check "a description can say so, too" ferry run --detach --name vouched --config "$work/vouched"
ferry kill vouched >/dev/null
jq 'del(.disks[0].format)' "$work/vouched" >"$work/settled"
ferry rm --yes vouched >/dev/null
check "an existing overlay needs no format" ferry run --detach --name settled --config "$work/settled"
require "a guest's disk begins like a qcow2 file" run forged idle --disk "$work/base.qcow2.raw,format=raw,size=1M"
dd if="$work/base.qcow2" of="$work/base.qcow2.raw" conv=notrunc status=none
check "its clone starts" ferry clone forged

guest_reads() { # MACHINE FILE
    python3 - "$FERRY_RUNTIME_DIR/$1" "$2" <<'END'
import pathlib, sys
sys.path.insert(0, "tests/lib")
from disk_guest import Guest, summary
sys.exit(Guest(sys.argv[1]).disks()["disk0"][2] != summary(pathlib.Path(sys.argv[2]).read_bytes(), False)[2])
END
}
head -c 10001 /dev/urandom >"$work/odd.raw"
require "a base ends within a sector" run odd disks --disk "$work/odd,base=$work/odd.raw,format=raw"
await eval 'ferry logs odd | grep -q "disks ready"'
check "the guest reads its last bytes, too" guest_reads odd "$work/odd.raw"

# Otherwise a power failure could truncate the base, after the guest has flushed its own writes.
flushes_base() { ASAN_OPTIONS=$ASAN_OPTIONS:detect_leaks=0 strace -fy -e fsync -o "$work/calls" ferry "$@" && grep "fresh.raw>) *= 0" "$work/calls"; }
cp "$work/base.raw" "$work/fresh.raw"
check "a new base is flushed" flushes_base set web --disk "$work/fresh,base=$work/fresh.raw"
ferry kill web >/dev/null && cp "$work/base.raw" "$work/fresh.raw"
check "and so is one that was restored from a copy" flushes_base disk export web/disk2 "$work/exported"
finish
