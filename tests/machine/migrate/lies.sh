#!/bin/sh
# test: check kvm
# A source or a target lies in one message about disks or snapshots (liar.py; arguments choose lies). The migration fails,
# the machine runs on, and what the target had of the machine stays as it was.
. tests/lib/migration.sh
[ -z "${FERRY_MUTANT:-}" ] || PATH=$DEFECTS:$PATH
use_fake_ssh

# Host b has an old copy with the snapshot "old". The machine runs on host a, and has the snapshot "new", too.
set_up() {
    truncate -s 4M "$work/disk" && scribble "$work/disk" 1 40 && scribble "$work/iso" 1 3 && cp "$work/iso" "$work/iso2" &&
        at c run web idle --disk "$work/disk,format=raw" --disk "$work/iso,ro,format=raw" &&
        at c ferry migrate web b --disks copy && at b ferry snapshot web old --disks-only &&
        at b ferry migrate web a --disks copy && end_machine a web && disk=$(first_disk a web) &&
        scribble "$disk" 5 2 && fallocate -p -o 64K -l 8K "$disk" && at a ferry snapshot web new && at a ferry start web
}
require "a machine has been on the target before" set_up
mkdir "$work/new"
describe_target() {
    find "$work/b/.machines" "$work/new" -type f ! -name 'description.next' ! -name disks.json -exec cksum {} + | sort -k3
}
describe_target >"$work/before"

migrate_with() { # LIE
    receive b --allow-images --new-disks "$work/new" --disk "disk1=$work/iso2"
    : >"$work/liar"
    /usr/bin/python3 -S tests/machine/migrate/liar.py "${place##*:}" "$1" >>"$work/liar" &
    liar=$!
    await [ -s "$work/liar" ]
    at a ferry migrate web "tcp://127.0.0.1:$(head -1 "$work/liar")" --disks copy --downtime 2s 2>"$work/error"
    status=$?
    [ $status = 0 ] || wait $receiver
    target_status=$?
    kill $liar
    cat "$work/error" "$heard"
    grep -q lied "$work/liar"
}
is_noticed() { # LIE
    migrate_with "$1" && [ $status = 1 ] && [ $target_status = 1 ] &&
        ! grep -E "(process|receiver) exited|stopped during the migration" "$work/error" "$heard" &&
        is_at a web running && describe_target | diff "$work/before" -
}
# shellcheck disable=SC2048 # one word for each lie
for lie in ${*:-$(python3 tests/machine/migrate/liar.py)}; do
    require "$lie is noticed" is_noticed "$lie"
done

check "a snapshot names paths" migrate_with names-paths
says "it arrives" 0 "old new" snapshot_names b web
check "without them" not grep -r /forged "$work/b/.machines"
finish
