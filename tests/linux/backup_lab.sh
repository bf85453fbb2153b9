#!/bin/sh
# test: soak lab limit=1200
# A Linux guest writes to a database while it is backed up. Its host is wiped, and the restored machine checks its file
# system and its database. Runs itself in the lab.
. tests/lib/database_guest.sh
if [ "$1" != inside ]; then
    set -e
    tools=$(mktemp -d)
    trap 'rm -rf "$tools"' EXIT
    database_guest_make "$tools"
    tests/lib/restic_repository.py "$tools/repository" secret
    scripts/lab --cpus 1 --timeout 1100 --file "$tools:/backup" -- sh "$0" inside
    exit
fi
. tests/lib/linux.sh
export RESTIC_PASSWORD=secret

committed() { log db | grep -c '^committed [0-9]'; }
back_up() { # FREEZE
    wait_line db '^committed [0-9]' $(($(committed) + 5)) && committed >"$work/$1.rows" &&
        ferry backup db --to /backup/repository --freeze "$1" --format json >"$work/$1.json"
}

require "Linux runs" linux db "$database_command_line" --agent on --initrd /backup/initrd --disk /backup/disk
require "its agent answers" await ferry exec db true
require "it is backed up while it writes" back_up off
require "and again, with frozen file systems" back_up on
check "which is incremental" jq -e .incremental "$work/on.json"
check "the guest writes on" wait_line db '^committed [0-9]' $(($(committed) + 2))
ferry kill db
require "the host is wiped" rm -r "$FERRY_RUNTIME_DIR" /backup/disk /backup/initrd

for freeze in on off; do
    require "the backup with --freeze $freeze is restored" \
        ferry backup restore db --from /backup/repository --at "$(jq -r .id "$work/$freeze.json")" --declare-dead --start
    check "its file system is clean" wait_line db '^fsck passed'
    check "its database is consistent" wait_line db '^database ok 1 [0-9]'
    check "and has each row from before the backup" [ "$(log db | sed -n 's/^database ok 1 //p')" -ge "$(cat "$work/$freeze.rows")" ]
    passing || finish
    ferry kill db && ferry rm --yes db
done
says "verify waits for the guest's agent" 0 "*is intact and bootable" ferry backup verify db --from /backup/repository --boot
finish
