#!/bin/sh
# test: soak lab limit=1200
# A Linux guest writes to a database while it is backed up. Its host is wiped, and the restored machine checks its file
# system and its database. Runs itself in the lab.
if [ "$1" != inside ]; then
    set -e
    tools=$(mktemp -d)
    trap 'rm -rf "$tools"' EXIT
    for program in /usr/bin/sqlite3 /sbin/e2fsck; do
        install -D "$program" "$tools/root/opt/${program##*/}"
        for library in $(ldd $program | grep -o '/[^ ]*'); do install -D "$library" "$tools/root$library"; done
    done
    mkdir "$tools/lab"
    (cd "$tools/root" && find . | cpio -o -H newc --quiet | gzip -1) |
        cat build/linux/initramfs.cpio.gz build/linux/agent.cpio.gz - >"$tools/lab/initrd"
    /sbin/mke2fs -q -t ext4 "$tools/lab/disk" 32M >/dev/null
    tests/lib/restic_repository.py "$tools/lab/repository" secret
    scripts/lab --cpus 1 --timeout 1100 --file "$tools/lab:/backup" -- sh "$0" inside
    exit
fi
. tests/lib/linux.sh
export RESTIC_PASSWORD=secret

# Each transaction adds a row, and counts it in another table.
script='port=$(grep -l org.qemu.guest_agent.0 /sys/class/virtio-ports/*/name)
port=${port%/name}
/opt/e2fsck -p -E journal_only /dev/vda && /opt/e2fsck -fn /dev/vda && echo "fsck passed"
mount /dev/vda /mnt
sql() { /opt/sqlite3 /mnt/db "$@"; }
if [ -e /mnt/db ]; then
    echo database $(sql "pragma integrity_check; select count(*) = n from rows, total; select n from total")
else
    sql "create table rows(data primary key); create table total(n); insert into total values(0)"
    while :; do
        echo committed $(sql "begin; insert into rows values(randomblob(9000)); update total set n = n + 1; commit; select n from total")
    done &
fi
qemu-ga -m virtio-serial -p "/dev/${port##*/}" -t /run'
committed() { log db | grep -c '^committed [0-9]'; }
back_up() { # FREEZE
    wait_line db '^committed [0-9]' $(($(committed) + 5)) && committed >"$work/$1.rows" &&
        ferry backup db --to /backup/repository --freeze "$1" --format json >"$work/$1.json"
}

require "Linux runs" linux db "ferry.mode=cmd64=$(echo "$script" | base64 | tr -d '\n') console=ttyS0" --agent on \
    --initrd /backup/initrd --disk /backup/disk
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
