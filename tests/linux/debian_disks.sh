#!/bin/sh
# test: soak lab alone limit=3600
# A whole Debian migrates with its disk between two hosts of the lab that share nothing, while it runs fio and a database.
# debian_disks_lab.sh does that. This script prepares the hosts' disks, and examines them afterwards.
. tests/lib/machine.sh
PATH=$PATH:/usr/sbin:/sbin

# Only the first host has the image. QEMU gets the same options for each host, so each has both disks, and uses one.
tests/linux/debian_store "$work/lab1" bookworm direct tests/linux/debian_add_work || exit
truncate -s 6G "$work/lab2"
mkfs.ext4 -q "$work/lab2" || exit
sshd=$(scripts/debian-package openssh-server)/usr/sbin/sshd || exit
ssh-keygen -q -t ed25519 -N '' -f "$work/key"
set -- --file "$sshd:/usr/sbin/sshd" --file "$work/key:/root/.ssh/id_ed25519" --file "$work/key.pub:/root/.ssh/authorized_keys"
for program in ssh ssh-keygen; do
    set -- "$@" --file "$(command -v $program)"
done
for host in lab1 lab2; do
    set -- "$@" --qemu=-drive --qemu="file=$work/$host,format=raw,if=virtio,cache=unsafe,file.locking=off"
done
{
    scripts/lab --hosts 2 --timeout 5000 "$@" --file /usr/share/OVMF --file "$(command -v cp):/usr/local/bin/cp" \
        --on 1 tests/linux/debian_disks_lab.sh --on 2 true && touch "$work/passed"
} | sed -u 's/^lab1| //'
[ -e "$work/passed" ] || exit

extract() { debugfs -R "rdump $2 $work/$3" "$1" 2>/dev/null; } # FILE-SYSTEM DIRECTORY TO
mkdir "$work/old" "$work/new" "$work/before" "$work/after"
extract "$work/lab1" "/images /results" old
extract "$work/lab2" /results new
image=$(find "$work/old/images" -type f -size +500M)
old=$work/old/results new=$work/new/results

# The first host still has its overlay of the image. The second has no image, so its copy is one file.
is_same_disk() {
    python3 packaging/share/ferry-to-qcow2.py "$old/disk" "$work/chain" --base "$image" &&
        qemu-img compare -f qcow2 -F raw "$work/chain/disk.qcow2" "$new/switched"
}
check "at the last switch, both hosts had the same disk" is_same_disk

root=$(tests/linux/image_root "$new/disk")
check "fsck finds nothing in the end" e2fsck -fn "$root"
extract "$(tests/linux/image_root "$image")" /usr before
extract "$root" "/usr /var/lib/work" after
check "the system's files are those of the image" diff -r --no-dereference "$work/before/usr" "$work/after/usr"
rounds=$(sed -n 's/.*work: database ended after \([0-9]*\).*/\1/p' "$new/console")
says "the database is whole, and has each row that was written" 0 "ok?$((${rounds:-0} * 20))" \
    sqlite3 "$work/after/work/database" 'PRAGMA integrity_check; SELECT count(*) FROM rows WHERE digest = sha3(data)'
finish
