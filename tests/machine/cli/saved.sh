#!/bin/sh
# test: quick kvm
# The data directory of a machine: what others can do there, what interrupted and failed commands leave, and a full disk.
. tests/lib/machine.sh
FERRY_DATA_DIR=$work/data FERRY_IMAGE_DIR=$work/images
export FERRY_DATA_DIR FERRY_IMAGE_DIR
machines=$work/data/machines

# ends NAME: kills a machine, and waits until it has stopped.
ends() { ferry kill "$1" >/dev/null && await is_state "$1" ended; }

# ---- a machine that is elsewhere keeps its disks ----
create_web() { ferry run "$GUEST" --name web --detach --append test=idle --memory 32M --disk "$work/web.img,size=1M"; }
check "a machine with a disk" create_web
check "and a restart policy" ferry set web --restart always
FERRY_DATA_DIR=$work/far ferry receive --listen tcp://127.0.0.1:0 --insecure --runtime-dir "$work/other" --disk disk0="$work/web.img" --detach >"$work/receive" 2>&1
check "migrates" ferry migrate web "$(grep -o 'tcp://[0-9.:]*' "$work/receive" | head -1)"
ferry kill web --runtime-dir "$work/other" >/dev/null # so that only the record speaks against a new one
says "the same command makes no second machine" 1 "*'web'*old copy*ferry rm web*" create_web
says "nor does a boot start it" 0 "" ferry start --at-boot
check "after rm it makes a new one" ferry rm web
check "with the same disk" create_web
check "which ends" ends web

# ---- who can write there ----
chmod 0777 "$machines/web"
says "a directory that others can write to is refused" 1 "*/machines/web' is writable by other users*chmod go-w*" ferry start web
says "also by rm" 1 "*writable by other users*" ferry rm web
chmod 0700 "$machines/web"
chmod 0777 "$machines"
says "nor may they write above it" 1 "*/machines' is writable by other users*" ferry start web
says "a new machine isn't put there" 1 "*writable by other users*" run new idle
chmod 0700 "$machines"
if [ "$(id -u)" = 0 ]; then
    chown 12345 "$machines/web"
    says "nor may it belong to another user" 1 "*/machines/web' is owned by another user (UID 12345)*" ferry start web
    chown 0 "$machines/web"
else
    skip "nor may it belong to another user" "needs root"
fi

# ---- a FIFO in place of a file ----
mv "$machines/web/description.json" "$work/description.json"
mkfifo "$machines/web/description.json"
says "a FIFO as description is no description" 1 "*read '*description.json'*" timeout 60 ferry start web
check "ps doesn't wait for it" timeout 60 ferry ps -a
mv "$work/description.json" "$machines/web/description.json"
check "with the description it starts" ferry start web
check "and ends" ends web
rm "$FERRY_RUNTIME_DIR/web/exit.json"
mkfifo "$FERRY_RUNTIME_DIR/web/exit.json"
check "nor for one in the runtime directory" timeout 60 ferry ps -a
check "the machine starts all the same" ferry start web
check "and ends once more" ends web

# ---- what an interrupted command leaves ----
mkdir "$machines/half" && touch "$machines/half/ssh_key"
says "ps -a shows a machine that is half there" 0 "*half*incomplete*" ferry ps -a
says "start says what to do" 1 "*'half' is incomplete*ferry rm half*" ferry start half
check "rm removes it" ferry rm half

# ---- rm while a machine is being created ----
truncate -s 1M "$work/disk" && printf '\125\252' | dd of="$work/disk" bs=1 seek=510 conv=notrunc 2>/dev/null
ferry image import -q "$work/disk" --name small >/dev/null
# GnuTLS, which makes the SSH keys, waits for the end of its configuration.
mkfifo "$work/gnutls" && exec 7<>"$work/gnutls"
GNUTLS_SYSTEM_PRIORITY_FILE=$work/gnutls ferry run small --name slow --kernel "$GUEST" --append test=idle --memory 64M --net none --no-wait --detach \
    >"$work/slow" 2>&1 7>&- &
creation=$!
check "a machine is being created" await is_state slow creating
says "rm leaves it alone" 1 "*another*locked machine 'slow'*" ferry rm slow
rm "$work/gnutls" && exec 7>&-
if wait $creation; then ok "it is complete"; else not_ok "it is complete" "$(cat "$work/slow")"; fi
check "it ends" ends slow
check "it starts again" ferry start slow
check "it ends again" ends slow
check "rm removes it now" ferry rm slow
says "a temporary machine from an image" 1 "*slow*stopped before it was ready for login*" \
    ferry run small --rm --name slow --kernel "$GUEST" --append test=hello --memory 64M --net none --detach
check "leaves nothing" [ ! -e "$machines/slow" ]

# ---- a full disk: a small file system, in a mount namespace ----
mkdir "$work/small"
# shellcheck disable=SC2016 # the inner shell's
full_disk() {
    unshare --map-root-user --mount sh -c '
        mount -t tmpfs -o mode=700,size=64k small "$1" || exit
        export FERRY_DATA_DIR="$1"
        ferry run --name full --detach --kernel "$2" --append test=idle --memory 32M && ferry kill full || exit
        cat /dev/zero >"$1/filler" 2>/dev/null
        ferry start full && ferry kill full' - "$work/small" "$GUEST"
}
# shellcheck disable=SC2016
own_file_system() {
    unshare --map-root-user --mount sh -ec '
        ferry run --name own --detach --kernel "$2" --append test=idle --memory 32M && ferry kill own
        cp -a "$1/own" "$1.copy" && mount -t tmpfs -o mode=700 none "$1/own" && cp -a "$1.copy/." "$1/own"
        ferry rm own 2>&1 | grep "mount point"
        ferry start own && ferry kill own
        umount "$1/own" && ferry rm own' - "$machines" "$GUEST"
}
if unshare --map-root-user --mount true 2>/dev/null; then
    check "a machine starts although the disk is full" full_disk
    check "rm deletes nothing in a machine's directory that is a mount point" own_file_system
else
    skip "a machine starts although the disk is full" "no mount namespace can be made"
fi
finish
