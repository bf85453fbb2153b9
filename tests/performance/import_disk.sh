#!/bin/bash
# The time and CPU time of importing a disk with holes, beside `qemu-img convert` and `openssl sha256`:
#   tests/performance/import_disk.sh SIZE-GIB DATA-MIB [FORMAT]
# The format is raw by default. The data is random. The files are in BENCH_DISK_DIR, or in /var/tmp.
set -e
work=$(mktemp -d "${BENCH_DISK_DIR:-/var/tmp}/ferry-import.XXXXXX")
trap 'rm -rf "$work"' EXIT
ferry=${FERRY_BUILD:-$(dirname "$0")/../../build}/ferry
dd if=/dev/urandom of="$work/disk" bs=1M count="$2" status=none
truncate -s "$1G" "$work/disk"
# ferry refuses a disk without a partition table. This one has a partition of 1 MiB.
python3 -c 'import struct, sys
sys.stdout.buffer.write(bytes(446) + struct.pack("<4xB3xII", 0x83, 2048, 2048) + bytes(48) + b"\x55\xaa")' |
    dd of="$work/disk" conv=notrunc status=none
format=${3:-raw}
if [ "$format" != raw ]; then
    qemu-img convert -f raw -O "$format" "$work/disk" "$work/copy"
    mv "$work/copy" "$work/disk"
fi
sync "$work/disk"
TIMEFORMAT='%R s, CPU time %U s in the program and %S s in the kernel'
for round in 1 2 3; do
    printf 'qemu-img: '
    time qemu-img convert -t writeback -f "$format" -O raw "$work/disk" "$work/copy"
    rm "$work/copy" # so that both get memory that was just used, which is faster in a guest
    printf 'ferry:    '
    time "$ferry" image import "$work/disk" --quiet --image-dir "$work/images" >/dev/null
    rm -rf "$work/images"
    if [ "$format" != raw ]; then # the digest is that of the whole file
        printf 'openssl:  '
        time openssl sha256 "$work/disk" >/dev/null
    fi
done 2>&1
echo "load $(cat /proc/loadavg)"
