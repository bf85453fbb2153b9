#!/bin/sh
# test: none
# debian_benchmarks.sh NAME: the part of benchmarks_lab.sh in the lab.
tests/linux/debian_host /mnt || exit
chmod 755 /mnt
TMPDIR=/mnt
. tests/lib/migration.sh
export FERRY_IMAGE_DIR=/mnt/images
use_fake_ssh
mkdir -m 700 "$work/host2"
ln -s "$FERRY_IMAGE_DIR" "$work/host2/.images"
cd /example || exit
ln -s "$root/build/examples/$1" "$1"
{ PATH=$work/fake-ssh:$build:/usr/bin:$PATH sh -e commands 2>&1; echo $? >status; } | while read -r line; do echo "# $line"; done
says "the example succeeds" 0 0 cat status
runs=$(sed -n 's/.*--runs \([0-9]*\).*/\1/p' commands)
check "each combination has $runs values of each metric" jq -e "all(.rows[]; .summary.count == $runs and .summary.min > 0)" "$1/results.json"
check "the page has plots" grep -q data:image/svg "$1/report.html"
case $1 in
fio) expected='[.[].machine.cpus] == [1, 2] and all(.[].runs[].totals; .disk_reads > 0 and .kvm_exits > 0)' ;;
matrix) expected='length == 4' ;;
kernels) expected='length == 2 and .[0].machine.kernel != .[1].machine.kernel' ;;
migration) expected='all(.[0].runs[]; .totals.migrations == 1 and (.series.latency_ms | length) > 10)' ;;
esac
check "the machines were as the example says" jq -e ".combinations | $expected" "$1/results.json"
says "no machine is left" 0 "" ferry ps -aq
finish
