#!/bin/sh
# test: quick kvm
# A reset makes a machine that came from another host the same as one that was started: all that a reset needs went along,
# and nothing of the old guest is left.
. tests/lib/migration.sh
truncate -s 4M "$work/disk.img"

runs() { [ "$(grep -c 'pattern ready' "$work/$1/m/console.log")" -ge "$2" ]; }
# reset_to SNAPSHOT: of the machine on host $here, directly after the reset.
reset_to() {
    at $here ferry pause m && at $here ferry reset m && at $here ferry snapshot m "$work/$1" && at $here ferry resume m
}

here=a
at a run m "pattern size=256K" --cpus 2 --disk "$work/disk.img" >/dev/null
check "a guest runs" await runs a 1
check "it is reset where it was started" reset_to started
check "it runs again" await runs a 2
for there in b a; do
    receive $there
    check "it migrates to $there" at $here ferry migrate m "$place" --downtime 3s
    here=$there
    check "it is reset there" reset_to received
    check "then it is as after its start" tests/machine/migrate/snapshot_diff.py "$work/started" "$work/received"
    check "it runs again" await runs $there 1
done
at a ferry kill m >/dev/null
finish
