#!/bin/sh
# test: quick kvm
# A migration's source can write to the directory of a shared disk, and may put a link there later. No command follows it.
. tests/lib/migration.sh
export FERRY_RUNTIME_DIR="$work/b"
mkdir "$work/shared" "$work/private"
key=$work/private/key disk=$work/shared/data.img
echo "the target's secret" >"$key"
truncate -s 1M "$key" "$disk"
cp "$key" "$work/key.before" && cp "$GUEST" "$work/shared/kernel"

require "a machine runs" at a ferry run "$work/shared/kernel" --name p -d --append test=idle --memory 32M --disk "$disk"
place=$(ferry receive --listen tcp://127.0.0.1:0 --token secret --detach --allow-dir "$work/shared" | sed -n 's/^listening at //p')
require "it arrives" at a ferry migrate p "$place" --token secret
ferry kill p >/dev/null
check "and has a snapshot" ferry snapshot p one
ln -sf "$key" "$disk"
for command in "start p" "disk export p/disk0 $work/copy" "snapshot p two" "clone p --name copy" "restore p one --yes"; do
    # shellcheck disable=SC2086 # several words
    says "${command%% p*} refuses a link in place of the disk" 1 "*path contains a symbolic link*" ferry $command
done
invariant "the target's file is unchanged" cmp "$key" "$work/key.before"
finish
