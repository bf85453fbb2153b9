#!/bin/sh
# test: soak lab limit=1800
# `ferry bench` with the small Linux. The lab's own disk counts which of the guest's reads reach the storage.
if [ -z "${LAB_HOST:-}" ]; then
    . tests/lib/test.sh
    PATH=$PATH:/usr/sbin
    mke2fs -q -t ext4 -E lazy_itable_init=0 "$work/disk" 2G >/dev/null || exit
    for program in ssh-keygen gnuplot findmnt /usr/bin/python3; do
        set -- "$@" --file "$(readlink -f "$(command -v $program)"):$(command -v $program)"
    done
    subtests scripts/lab --cpus 1 --memory 2G --timeout 1700 --qemu=-drive --qemu="file=$work/disk,format=raw,if=virtio,cache=unsafe" \
        --file "$(/usr/bin/python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')" \
        --file build/linux/small.xml --file build/linux/small.img "$@" -- "$0"
    finish
fi
modprobe virtio_blk
until [ -b /dev/vda ]; do sleep 1; done
mkdir -p /mnt && mount /dev/vda /mnt && chmod 755 /mnt || exit
TMPDIR=/mnt
. tests/lib/machine.sh
require "there is an image" ferry image import --quiet build/linux/small.xml --name small --allow-file build/linux
cd "$work" || exit
read_mib() { awk '{ print int($3 / 2048) }' /sys/block/vda/stat; }
# The data comes from the warmup, so it lies in the template: a base, which other clones would read through the page cache.
bench() {
    local before
    before=$(read_mib)
    ferry bench small --net none --disk-size 32M --runs 1 --warmup 1 --out "$1" --disk-cache "$1" \
        --prepare '[ -e file ] || { yes | head -c 8388608 >file; sync; }' \
        'for i in $(seq 8); do dd if=file of=/dev/null bs=1M iflag=direct || exit; done' >"$1.out" 2>&1 || cat "$1.out"
    echo $(($(read_mib) - before)) >"$1.read"
}
bench writeback
check "by default, the host's cache answers the reads" [ "$(cat writeback.read)" -lt 32 ]
check "and a warning says so" grep "served from the host cache" writeback.out
bench none
check "with --disk-cache none, the storage answers those of the warmup and the run" [ "$(cat none.read)" -ge 128 ]
check "which the run's counters say, too" jq -e '.combinations[0].runs[0].totals | .disk_read_bytes >= 67108864 and
    (.storage_read_bytes / .disk_read_bytes | . > 0.95 and . < 1.05)' none/results.json
check "and there is no warning" not grep cache none.out
echo "# the lab's disk has delivered $(cat writeback.read) and $(cat none.read) MiB"

oops='echo f >/proc/sysrq-trigger; sleep 2' # calls the OOM killer
says "the kernel's report marks a run" 0 "*in run 1, the guest kernel reported*" \
    ferry bench small --net none --disk-size 32M --runs 1 --out marked --prepare 'sleep 1000 >/dev/null 2>&1 &' "$oops"
says "or fails it" 1 "*run 1 of small failed: the guest kernel reported*" \
    ferry bench small --net none --disk-size 32M --runs 1 --out failed --fail-on-kernel-event --prepare 'sleep 1000 >/dev/null 2>&1 &' "$oops"
finish
