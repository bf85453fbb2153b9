#!/bin/sh
# test: soak lab limit=1200
# A guest sets a UEFI variable, its host loses power, and the guest finds the variable again after the failover to its replica.
# Runs itself in the lab.
if [ "$1" != inside ]; then
    mkdir -p build/disks
    MTOOLS_SKIP_CHECK=1 tests/machine/boot/boot_disk gpt build/disks/replica-uefi.img || exit 1
    exec scripts/lab --timeout 1100 --memory 4G --file /usr/share/OVMF --file build/disks/replica-uefi.img -- sh "$0" inside
fi
security=
. tests/lib/hosts.sh
. tests/lib/replicas.sh
cp build/disks/replica-uefi.img "$work/ssd1/disk"
require "two hosts and a witness form a cluster" replica_hosts_start

shows() { on 3 vm logs uefi | grep -q "$1"; }
# The boot loader waits for Enter.
boots_on() { # HOST-NUMBER
    await shows 'ferry-loader: waiting' &&
        printf '\n' | socat -u - "UNIX-CONNECT:$(find "$work/run$1" -name console.sock)"
}
is_replicated() { grep -q kept "$work"/ssd2/.replicas/*/variables && replica_is uefi current h2; }

require "a machine starts its firmware" await quiet on 1 vm create uefi --wait --firmware uefi --firmware-vars ssd:vars \
    --disk ssd:disk --memory 256M --replica h2
require "and boots" boots_on 1
require "its guest sets a variable" await shows 'ferry-guest: variable set'
require "which reaches the replica" await is_replicated
require "the replica is turned off" eval 'quiet on 3 set uefi --replica off && await not ls "$work"/ssd2/.replicas/*/variables'
rm "$work/ssd1/vars"
require "a new one receives the variables, even if their file was deleted" eval 'quiet on 3 set uefi --replica h2 && await is_replicated'
power_off 1
require "the machine fails over" await runs_on uefi h2
require "and boots again" boots_on 2
invariant "with the variable" await shows 'ferry-guest: variable: kept'
invariant "no machine ran twice" check_traces
finish
