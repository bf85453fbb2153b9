#!/bin/sh
# test: check kvm namespaces
# Version 0.3.0 could start a machine before its image had arrived. This version recognizes the incomplete disks that it
# left behind, and neither uses nor modifies them.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_images.sh
advice="with that version to finish the copy"

mkdir "$work/pool"
use_own_pool "$work/pool"
for i in 1 2; do
    facts "$i" --host-pool "disks=$work/pool" --host-dir "operator=$(dirname "$guest")"
done
require "two hosts form a cluster" image_hosts_start 2 1

run_guest() { # DISK TEST
    LD_PRELOAD=$stand_in "$ferry" run "$guest" --memory 64M --disk "$1" --append "test=$2" --runtime-dir "$work/run"
}
create() { # NAME TEST
    HOME=$work FERRY_IMAGE_DIR=$work/none on 1 vm create "$1" --image large --host h2 --kernel "$guest" \
        --append "test=$2" --memory 64M --net none --disk-size 96M --restart never >"$work/output" 2>&1 ||
        ! sed 's/^/# /' "$work/output"
}
disk() { echo "$(echo "$work/pool/$1"-????????)/disk"; }
shows() { on 1 vm show "$1" 2>/dev/null | grep -q -- "$2"; }
files_of() { (cd "$(dirname "$1")" && readlink disk && cksum disk.part disk.chunks seed.iso && ls disk.epoch); }
leave_incomplete() { # DISK: recreates the files that 0.3.0 left behind
    mv "$1" "$1.part" && rm -f "$1.map" && echo chunks >"$1.chunks" && ln -s its-image-has-not-arrived "$1"
}

image_make "$work/large" 2
printf '\125\252' | dd of="$work/large" bs=1 seek=510 conv=notrunc status=none # it is a disk
image_import 1 "$work/large" large || exit 1
await holders_are large h1
for name in writer doomed; do
    require "an image-based machine starts" create $name idle
    await machine_is $name running
    require "and stops" quiet on 1 vm stop $name --wait
    require "its disk is left incomplete" leave_incomplete "$(disk $name)"
done
says "the release notes' command finds these disks" 0 "*doomed*" find "$work/pool" -lname its-image-has-not-arrived
written=$(disk writer) doomed=$(disk doomed)

before=$(files_of "$written" && files_of "$doomed")
on 1 vm start --no-wait writer >/dev/null
check "the machine doesn't start" await shows writer "$advice"
on 1 vm stop writer --wait >/dev/null
check "it gets no snapshot" refuses "$advice" on 1 snapshot writer first
check "its disk isn't exported" refuses "$advice" on 1 disk export writer/disk0 "$work/exported.raw"
check "nor cloned" refuses "$advice" on 1 vm clone writer
echo secret >"$work/password"
tests/lib/restic_repository.py "$work/backups" secret
check "nor backed up" refuses "$advice" on 1 backup writer --to "$work/backups" --password-file "$work/password"
says "the check of disks names it" 1 "*writer/disk0*$advice*" on 1 disk check --cluster
check "a machine outside the cluster doesn't use it" refuses "$advice" run_guest "$written" hello
check "nor reads it" refuses "$advice" run_guest "$written,ro" hello
check "nor creates it anew" refuses "$advice" run_guest "$written,size=1M" hello
check "nor takes it as a base" refuses "$advice" run_guest "$work/overlay,base=$written" hello
on 1 vm delete doomed --wait >/dev/null 2>&1
check "a deleted machine leaves it behind" await grep -q "$advice" "$work/log2"
says "which is still listed" 1 "*doomed*$advice*" on 1 disk check --cluster
check "and isn't removed on request" refuses "$advice" on 1 disk rm --host h2 "disks:${doomed#"$work/pool/"}"
quiet on 1 prune disks --yes --cluster --old
check "all files are as they were" test "$(files_of "$written" && files_of "$doomed")" = "$before"
check "no machine ran twice" check_traces
passing || on 1 vm ls --all | sed 's/^/# /'
finish
