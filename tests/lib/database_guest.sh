# shellcheck shell=dash disable=SC2034 # the tests use the variable
# A Linux guest that writes to an SQLite database on ext4, and checks both when it finds them at boot.

# Creates DIRECTORY/initrd and DIRECTORY/disk. Call it outside the lab.
database_guest_make() { # DIRECTORY
    local program library
    for program in /usr/bin/sqlite3 /sbin/e2fsck; do
        install -D "$program" "$1/root/opt/${program##*/}"
        for library in $(ldd $program | grep -o '/[^ ]*'); do install -D "$library" "$1/root$library"; done
    done
    (cd "$1/root" && find . | cpio -o -H newc --quiet | gzip -1) |
        cat build/linux/initramfs.cpio.gz build/linux/agent.cpio.gz - >"$1/initrd"
    rm -r "$1/root"
    /sbin/mke2fs -q -t ext4 "$1/disk" 32M >/dev/null
}

# Each transaction adds a row, and counts it in another table.
database_script='port=$(grep -l org.qemu.guest_agent.0 /sys/class/virtio-ports/*/name)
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
database_command_line="ferry.mode=cmd64=$(echo "$database_script" | base64 | tr -d '\n') console=ttyS0"
