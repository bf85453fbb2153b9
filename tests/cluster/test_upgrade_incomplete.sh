#!/bin/sh
# test: check kvm namespaces
# The previous release starts a machine before its image has arrived. This one recognises such an incomplete disk, and
# neither uses nor changes it. The previous release can still complete it, with an image that this one sends.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_images.sh
old=$("$root/scripts/previous-release" 2>"$work/output") || skip_all "no previous release: $(tail -n 1 "$work/output")"
new_ferry=$ferry new_ferryd=$ferryd
ferry=$old/ferry ferryd=$old/ferryd
lease_times="--lease 30s --deadline 25s --renew 1s" # a machine outlives a slow restart of ferryd
advice="with 0.3.0 until the image has arrived"

mkdir "$work/pool"
for i in 1 2; do
    facts "$i" --host-pool "disks=$work/pool" --host-dir "operator=$(dirname "$guest")"
done
require "two hosts of the previous release form a cluster" image_hosts_start 2 1

run_guest() { # DISK TEST
    LD_PRELOAD=$stand_in "$ferry" run "$guest" --memory 64M --disk "$1" --append "test=$2" --runtime-dir "$work/run"
}
create() { # NAME TEST
    HOME=$work FERRY_IMAGE_DIR=$work/none on 1 vm create "$1" --image large --host h2 --kernel "$guest" \
        --append "test=$2" --memory 64M --net none --disk-size 96M --restart never >"$work/output" 2>&1 ||
        ! sed 's/^/# /' "$work/output"
}
disk() { echo "$(echo "$work/pool/$1"-????????)/disk"; }
passed() { grep -qs "test=blk .*result=pass" "$work/run2/$(machine_field "$1" uuid)/console.log"; }
shows() { on 1 vm show "$1" 2>/dev/null | grep -q -- "$2"; }
files_of() { (cd "$(dirname "$1")" && readlink disk && cksum disk.part disk.chunks seed.iso && ls disk.epoch); }
replace_ferryd() { # HOST PROGRAM
    ferryd=$2
    ferryd_kill "$1"
    ferryd_start "$1"
    await quiet on "$1" cluster hosts
}

# At 2 Mbit/s, the image needs three minutes, which is more than any check waits.
image_make "$work/large" 40
printf '\125\252' | dd of="$work/large" bs=1 seek=510 conv=notrunc status=none # it is a disk
image_import 1 "$work/large" large || exit 1
await holders_are large h1
link_limit 1 2mbit
writes="blk mode=write offset=20000K size=300K seed=2"
create writer "$writes"
require "a guest writes to a disk whose image is arriving" await passed writer
await machine_is writer stopped
for name in runner doomed; do
    create $name idle
    require "another one runs with such a disk" await machine_is $name running
done
on 1 vm stop doomed --wait >/dev/null
says "the release notes' command finds these disks" 0 "*doomed*" find "$work/pool" -lname its-image-has-not-arrived
written=$(disk writer) doomed=$(disk doomed)

# ---- the upgrade comes too early ----
replace_ferryd 2 "$new_ferryd"
replace_ferryd 1 "$new_ferryd"
link_limit 1 none
ferry=$new_ferry
before=$(files_of "$written" && files_of "$doomed")
check "a running machine says what it needs" await shows runner "run ferryd 0.3.0 on this host"
check "it isn't restarted" refuses "$advice" on 1 restart runner
on 1 vm set writer --append test=idle >/dev/null
on 1 vm start --no-wait writer >/dev/null
check "a stopped one doesn't start" await shows writer "$advice"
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
quiet on 1 disk prune --cluster --old
check "all files are as they were" test "$(files_of "$written" && files_of "$doomed")" = "$before"

# ---- the advice works ----
replace_ferryd 2 "$old/ferryd"
cp "$work/large" "$work/expected"
truncate -s "$(stat -c %s "$written.part")" "$work/expected"
run_guest "$work/expected" "$writes" >/dev/null
on 1 vm start --no-wait writer >/dev/null
check "the previous release completes the disk, with the guest's data" await cmp -s "$work/expected" "$written"
check "and that of the running machine" await test -f "$(disk runner)"
replace_ferryd 2 "$new_ferryd"
check "then this one restarts the machine" await quiet on 1 restart writer
check "no machine ran twice" check_traces
passing || on 1 vm ls --all | sed 's/^/# /'
finish
