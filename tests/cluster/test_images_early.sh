#!/bin/sh
# test: check kvm namespaces
# A machine starts before its image has arrived. Its guest reads only the image, and keeps what it writes.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_images.sh
lease_times="--lease 30s --deadline 25s --renew 1s" # a machine outlives a slow restart of ferryd

mkdir "$work/pool"
for i in 1 2 3 4; do
    facts "$i" --host-pool "disks=$work/pool" --host-dir "operator=$(dirname "$guest")"
done
require "four hosts form a cluster" image_hosts_start 4 1

run_guest() { # FILE OPTIONS
    LD_PRELOAD=$stand_in "$ferry" run "$guest" --memory 64M --disk "$1" --append "test=blk $2" \
        --runtime-dir "$work/run" >"$work/output" 2>&1 || ! sed 's/^/# /' "$work/output"
}
create() { # NAME HOST TEST
    HOME=$work FERRY_IMAGE_DIR=$work/none on 1 vm create "$1" --image large --host "$2" --kernel "$guest" \
        --append "test=$3" --memory 64M --net none --disk-size 64M --restart never >"$work/output" 2>&1 ||
        ! sed 's/^/# /' "$work/output"
}
disk() { echo "$(echo "$work/pool/$1"-????????)/disk"; }
is_incomplete() { [ -L "$(disk "$1")" ]; }
passed() { cat "$work"/run?/"$(machine_field "$1" uuid)"/console.log 2>/dev/null | grep -q "test=blk .*result=pass"; }
shows() { on 1 vm show "$1" 2>/dev/null | grep -q -- "$2"; }
runs_and_shows() { machine_is "$1" running && shows "$1" "$2"; }
pieces_of() { od -An -v -tu4 -w4 "$1" | tr -d ' '; }
has_piece() { [ "$(od -An -tu1 -j "$2" -N 1 "$work/images$1"/work/receive-*/have 2>/dev/null | tr -d ' ')" = 1 ]; }
has_pieces() { # I FIRST LAST
    for piece in $(seq "$2" "$3"); do
        has_piece "$1" "$piece" || return 1
    done
}

# The guest can check the first 40 MiB. At 2 Mbit/s they need three minutes, which is more than any check waits.
truncate -s 48M "$work/large"
printf '\125\252' | dd of="$work/large" bs=1 seek=510 conv=notrunc status=none # it is a disk
run_guest "$work/large" "mode=write offset=4K size=40M"
image_import 2 "$work/large" large || exit 1
await holders_are large h2
link_limit 2 2mbit

# ---- reads and writes come first ----
create reader h3 "blk mode=check offset=30M size=768K"
check "a guest reads a part of an image that is arriving" await passed reader
check "while its disk is incomplete" is_incomplete reader
create writer h3 "blk mode=write offset=20000K size=300K seed=2"
check "another one on this host writes to parts of two pieces" await passed writer
check "and stops" await machine_is writer stopped
check "with an incomplete disk" is_incomplete writer

# ---- a transfer that stalls ----
create all h3 "blk mode=check offset=4K size=40M"
check "a machine says that its image is arriving" await runs_and_shows all "MiB of the image large are still arriving"
on 1 vm set all --any-host >/dev/null
check "it can't migrate yet" refuses "still arriving" on 1 vm migrate all --to h4 --wait
on 1 vm set all --host h3 >/dev/null
on 1 vm stop all --wait >/dev/null
check "it can be stopped while a read waits" machine_is all stopped
on 1 vm start all >/dev/null
check "and started again" await runs_and_shows all "still arriving"
power_off 2
check "it says when no host sends the image" await runs_and_shows all "no host sends the image large"
check "it can be paused then" quiet on 1 vm pause all
check "and resumed" quiet on 1 vm resume all
epoch=$(machine_field all epoch)
ferryd_kill 3
ferryd_start 3
link_limit 2 none
host_boot 2
check "the guest reads all of it after a restart of ferryd" await passed all
check "without a restart of its own" test "$(machine_field all epoch)" = "$epoch" -a "$(machine_field all restarts)" = 0
check "the host has the image afterwards" await holders_are large "h2 h3"

# ---- what a guest has written stays ----
cp "$work/large" "$work/expected"
run_guest "$work/expected" "mode=write offset=20000K size=300K seed=2"
truncate -s 64M "$work/expected"
on 1 api vm.set name=writer revision="$(machine_field writer revision)" next='{"append": "test=idle"}' >/dev/null
on 1 vm set writer --host h1 >/dev/null
on 1 vm start writer >/dev/null
check "another host completes a disk" await cmp -s "$work/expected" "$(disk writer)"
has_only_its_files() { [ "$(ls "$(dirname "$(disk "$1")")" | grep -c '^disk')" = 2 ]; }
check "and removes the files for that" await has_only_its_files writer
is_quiet() { machine_is writer running && ! shows writer incomplete; }
check "the machine no longer says so" await is_quiet
check "that host has the image, too" await holders_are large "h1 h2 h3"
on 1 vm set writer --any-host >/dev/null
check "now it migrates" quiet on 1 vm migrate writer --to h3 --wait

# ---- the pieces of a boot ----
boot=$(image_path 3 "$work/large")/boot
check "a host remembers what its first machine has read" test "$(pieces_of "$boot" | head -n 4 | xargs)" = "0 120 121 122"
on 1 image rm large --cluster --host h1 >/dev/null
on 1 image rm large --cluster --host h2 >/dev/null
check "only that host keeps the image" await holders_are large h3
link_limit 3 2mbit
create idle h4 idle
check "the next host gets these pieces before its guest asks" await has_pieces 4 120 122
own=$(dirname "$(disk idle)")
check "a machine can be deleted with an incomplete disk" is_incomplete idle
on 1 vm delete idle --wait >/dev/null
check "and nothing of it stays" await test ! -e "$own"

check "no machine ran twice" check_traces
passing || on 1 vm ls --all | sed 's/^/# /'
finish
