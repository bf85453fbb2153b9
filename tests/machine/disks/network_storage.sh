#!/bin/sh
# test: check kvm namespaces
# A machine's whole life with all of ferry's directories on FUSE. Like NFS, that keeps a deleted file while it is open, and
# has no extended attributes, reflinks or O_TMPFILE. Requests for a file's holes are refused, too. With the argument
# "mounted", $work is on such a file system already.
. tests/lib/machine.sh
storage=$work/storage
mkdir "$storage"
if [ "${1:-}" != mounted ]; then
    [ -w /dev/fuse ] || skip_all "a machine on FUSE" "no right to open /dev/fuse"
    mkdir "$work/real"
    require "FUSE is mounted" env -u LD_PRELOAD bindfs --xattr-none "$work/real" "$storage"
    at_exit "kill_machines; umount -l $storage"
    export LD_PRELOAD="$build/tests/machine/disks/refuse_holes.so ${LD_PRELOAD:-}"
fi
export FERRY_DATA_DIR="$storage/data" FERRY_IMAGE_DIR="$storage/images" RESTIC_PASSWORD=open-sesame
{ head -c 510 /dev/zero && printf '\125\252' && head -c 1048064 /dev/urandom; } >"$work/tiny.raw"
start() { ferry run tiny --detach --no-wait --net none --kernel "$GUEST" --append test=idle --memory 32M --disk-size 8M "$@"; }
is_empty() { [ -z "$(ls "$1")" ]; }

require "an image is imported" ferry image import "$work/tiny.raw" --name tiny
require "a machine starts from it" start --name web
check "a snapshot" ferry snapshot web first
check "a clone" ferry clone web/first --name copy
check "a restore" ferry restore web first --yes
if [ "${1:-}" != mounted ]; then # the lab has no Python
    tests/lib/restic_repository.py "$storage/backups" $RESTIC_PASSWORD
    check "a backup" ferry backup web --to "$storage/backups"
    check "is restored" ferry backup restore web --from "$storage/backups" --disk disk0 --output "$storage/out.raw"
    check "with the disk's data" cmp -n 1048576 "$storage/out.raw" "$work/tiny.raw"
fi
check "the snapshot is removed" ferry snapshot rm web first --wait
check "and another one, while the first one's memory file is open" sh -c 'ferry snapshot web second && ferry snapshot rm web second --wait'
check "both stop, and one starts again" sh -c 'ferry kill web copy && ferry start copy && ferry kill copy'
check "a disk moves" ferry disk move web/disk0 "$storage/moved"
says "and is deleted only with consent" 1 "*--yes*" ferry rm web
check "both are removed" ferry rm web copy --yes
check "a temporary machine" start --name short --rm
ferry kill short >/dev/null
check "leaves nothing" await is_empty "$FERRY_DATA_DIR/machines"
check "the image is removed" ferry image rm tiny

head -c 1048576 /dev/urandom >"$work/plain"
cp "$work/plain" "$storage/plain"
require "a machine has a plain disk" run plain idle --disk "$storage/plain"
check "its snapshot" ferry snapshot plain now --disks-only
check "is exported" ferry disk export plain/disk0 "$work/exported" --snapshot now
check "with all data" cmp "$work/plain" "$work/exported"
truncate -s 1M "$storage/scratch"
says "a guest lets its disk write zeros" 1 "*result=pass*" \
    ferry run --kernel "$GUEST" --append test=blk --memory 32M --debug-exit --disk "$storage/scratch"
if [ "${1:-}" != mounted ]; then
    mkdir "$work/fixed"
    require "a file system has fixed owners and modes" env -u LD_PRELOAD bindfs --chmod-deny --chown-deny --chgrp-deny -p 700 "$work/real" "$work/fixed"
    at_exit "kill_machines; umount -l $work/fixed"
    require "a machine has its disk there" run fixed idle --disk "$work/fixed/disk,size=1M"
    check "and returns to a snapshot" sh -c 'ferry snapshot fixed now && ferry restore fixed now --yes'
    chmod 640 "$storage/plain"
    ferry kill plain >/dev/null
    check "a disk with another mode moves there" ferry disk move plain/disk0 "$work/fixed/moved-here"

    mkdir "$work/hangs"
    env -u LD_PRELOAD bindfs -f -o attr_timeout=0,entry_timeout=0 "$work/real" "$work/hangs" &
    server=$!
    at_exit "kill -CONT $server; kill_machines; umount -l $work/hangs"
    await mountpoint -q "$work/hangs"
    require "a machine has its disks on another server" run far idle --disk "$work/hangs/far0,size=1M" --disk "$work/hangs/far1,size=1M"
    truncate -s 1M "$work/hangs/base" "$work/local-base"
    ln -s hangs "$work/link-to-server"
    require "another has a base image there" run based idle --disk "$work/based,base=$work/link-to-server/base"
    require "a third has an overlay there" run overlaid idle --disk "$work/hangs/overlay,base=$work/local-base"
    ferry kill overlaid >/dev/null
    kill -STOP $server
    check "while that server hangs, a machine with a local disk starts" \
        timeout 60 ferry run "$GUEST" --append test=power --memory 32M --name near --detach --disk "$work/near,size=1M"
    check "and restarts" timeout 60 ferry restart near
    check "and is cloned" timeout 60 ferry clone near --name twin
    says "disks are listed" 0 "*far/disk0 *current, unresponsive*near/disk0 *current *1 MiB*" timeout 60 ferry disk ls
    says "and checked" 1 "*far/disk1: *isn't responding*" timeout 60 ferry disk check
    says "a backup repository there is reported" 1 "*repository*isn't responding*" timeout 60 ferry backup ls --from "$work/hangs/backups"
    check "unrelated machines are removed" timeout 60 ferry rm --force --yes near twin
    says "a machine on that server is kept" 1 "*overlay*isn't responding*" timeout 60 ferry rm --yes overlaid
    says "its local base is still protected" 1 "*would corrupt*overlaid/disk0*" \
        timeout 60 ferry run "$GUEST" --memory 32M --name writer --detach --disk "$work/local-base"
    kill -CONT $server
    says "disks are no longer reported as unresponsive" 0 "*far/disk0 *current *1 MiB*" ferry disk ls

    # Some FUSE file systems never report free inodes, so only the file system can refuse a copy for that reason.
    . tests/lib/guest_program.sh
    start_guest_programs
    mkdir "$work/no-inodes"
    require "a file system reports no free inodes" mount -t tmpfs -o nr_inodes=1 tmpfs "$work/no-inodes"
    at_exit "umount $work/no-inodes"
    # shellcheck disable=SC2086 # several options
    require "a machine has files" ferry run $command_image --name files --detach -- sleep 600
    says "a copy is tried there" 1 "*No space left*" ferry cp files:/etc/passwd "$work/no-inodes/"
fi
finish
