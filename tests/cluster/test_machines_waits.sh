#!/bin/sh
# test: check kvm namespaces
# test[long]: soak kvm namespaces -- long
# What `ferry migrate` waits for in a cluster, and what it reports.
security=
. tests/lib/hosts.sh

mkdir "$work/near1" "$work/near2"
for i in 1 2; do facts $i --host-pool "near=$work/near$i,local"; done
require "two hosts form a cluster" hosts_start 2 1
head -c 8M /dev/urandom >"$work/near1/data.img"
require "a machine runs" quiet on 1 vm create web --wait --kernel "$guest" --append test=idle --memory 32M --host h1 --disk near:data.img
quiet on 1 vm set web --any-host

says "a migration prints its result" 0 "*web migrated to h2: *" on 1 migrate web h2
says "one to the machine's present host says so" 0 "*'web' is already on 'h2'*" on 1 migrate web h2
check "and doesn't repeat that result" [ "${says_output#*migrated to}" = "$says_output" ]

long=$(printf %0150d 0).img
quiet on 1 vm create wordy --wait --kernel "$guest" --append test=idle --memory 32M --host h1 --disk "near:$long,size=1M"
quiet on 1 vm set wordy --any-host && touch "$work/near2/$long"
says "a long error is complete" 1 "*'wordy' is still running on 'h1'*'$long' already exists on the destination, and *. Rename it and try again*" on 1 migrate wordy h2

if [ "$1" = long ]; then
    quiet on 1 kill web
    head -c 8M /dev/urandom >"$work/near2/data.img"
    rm -f "$work/near1/data.img"*
    check "the command waits for a copy that takes more than a minute" on 1 migrate web h1 --offline --bandwidth 110K
    check "then the disk is there" cmp "$work/near1/data.img" "$work/near2/data.img"
fi
finish
