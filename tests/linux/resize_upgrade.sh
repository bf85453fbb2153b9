#!/bin/sh
# test: soak lab limit=1800
# A machine that the previous release created keeps its hardware and its guest agent. Once it's resizable, `ferry set` has to
# bring new CPUs and memory online through that agent.
# shellcheck disable=SC2016 # for the guest
if [ -z "$LAB_HOST" ]; then
    . tests/lib/test.sh
    old=$(scripts/previous-release) && scripts/linux-guest || exit
    subtests scripts/lab --file "$old:build/old" --file build/linux/small.xml --file build/linux/small.img \
        --file "$(command -v ssh-keygen)" -- "$0"
    finish
fi

. tests/lib/machine.sh
await_seconds=300
export FERRY_IMAGE_DIR="$work/images" FERRY_DATA_DIR="$work/data"
guest() { ferry exec web -- sh -ec "$1"; }
sees() { # CPUS MIN_MIB MAX_MIB
    guest "read -r _ kib _ </proc/meminfo; echo \$(nproc) \$kib; [ \$(nproc) = $1 ] && [ \$kib -gt $(($2 << 10)) ] && [ \$kib -le $(($3 << 10)) ]"
}

linux=$(realpath build/linux)
require "the old version imports an image" build/old/ferry image import --quiet "$linux/small.xml" --name small --allow-file "$linux"
require "and starts a machine" build/old/ferry run small --name web --detach --memory 256M
says "which can't grow yet" 0 "*next start*ferry set web --resizable*" ferry set web --cpus 2
check "resizing is enabled" ferry set web --cpus 1 --resizable
require "the machine restarts" eval 'ferry kill web && ferry start web && ferry wait --ready web'
await eval 'ferry info web --format json | jq -e .size.memory.driver'
says "it grows" 0 "web: memory 512 MiB: effective now?web: 2 CPUs: effective now" ferry set web --cpus 2 --memory 512M --timeout 5m
check "and the guest uses everything" sees 2 450 512
require "the guest reboots" eval 'ferry reset web && ferry wait --ready web'
await eval 'ferry info web --format json | jq -e ".size.memory.actual == 512 * 1048576"'
check "the old agent leaves the memory offline" sees 2 200 256
check "until the command is repeated" eval 'ferry set web --memory 512M --timeout 5m && sees 2 450 512'
check "it shrinks" eval 'ferry set web --cpus 1 --memory 256M --timeout 5m && sees 1 200 256'
finish
