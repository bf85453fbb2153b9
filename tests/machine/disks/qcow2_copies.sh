#!/bin/sh
# test: check kvm
# A qcow2 disk has snapshots, clones and backups, grows and migrates. Its file keeps its backing file and its internal snapshot.
. tests/lib/backup.sh
. tests/lib/migration.sh
GUEST=$root/$GUEST
cd "$work" || exit 1

# guest_on HOST NAME CODE: Python with the test guest `guest`.
guest_on() { PYTHONPATH=$root/tests/lib python3 -c "import disk_guest; guest = disk_guest.Guest('$work/$1/$2'); $3"; }
write() { guest_on "$1" web "guest.ask('do=write disk=disk0 at=$2 count=24 value=$3')"; } # HOST SECTOR VALUE
seen() { guest_on "$1" "${2:-web}" "print(guest.disks()['disk0'])"; }
boots() { await grep -q "disks ready" "$work/$1/web/console.log"; }
stop() { at "$1" ferry kill web >/dev/null && await is_at "$1" web ended; }
is_intact() {
    qemu-img check web.qcow2 && cmp base.img base.before &&
        qemu-img info --output=json web.qcow2 | jq -e '."backing-filename" == "base.img" and .snapshots[0].name == "inner"'
}
disk_on() { at "$1" ferry inspect web | jq -r '.disks[0] | "\(.format // "raw") \(.path)"'; }
move() { # FROM TO MODE [OPTION OF THE TARGET]...
    local from="$1" to="$2" mode="$3"
    shift 3
    receive "$to" --token secret --detach "$@"
    at "$from" ferry migrate web "$place" --token secret --downtime 10s --disks "$mode" && await is_at "$from" web ended
}

head -c 1M /dev/urandom >base.img && cp base.img base.before
qemu-img create -q -f qcow2 -o lazy_refcounts=on -b base.img -F raw web.qcow2 2M && qemu-img snapshot -c inner web.qcow2
require "a machine starts" at a run web disks --disk web.qcow2,backing=base.img,cache=writethrough
boots a && write a 100 1 && first=$(seen a)

# ---- snapshots and clones ----
require "a snapshot" at a ferry snapshot web one
write a 3000 2 && second=$(seen a)
check "and one with only the changes" at a ferry snapshot web two --disks-only
check "is a layer" test -e a/.machines/web/snapshots/two/0.layer
check "a clone" at a ferry clone web --name twin
says "has the contents" 0 "$second" seen a twin
check "the running disk grows" at a ferry set web --disk disk0,size=3M
check "and the guest can use that" write a 6000 3
says "it doesn't shrink" 1 "*cannot shrink*" at a ferry set web --disk disk0,size=1M
require "the running machine is restored" at a ferry restore web one --yes
says "with the contents and the size of that time" 0 "$first" seen a
stop a
invariant "the file is intact" is_intact
check "a stopped machine has snapshots, too" at a ferry snapshot web three
at a ferry disk export web/disk0 three.raw --snapshot three >/dev/null
check "with its contents" qemu-img compare -F raw web.qcow2 three.raw

# ---- backups ----
check "a stopped machine is backed up" at a ferry backup web --to "$repository"
check "with its contents" restic_has three.raw
at a ferry start web >/dev/null && boots a && write a 2500 4
check "a running one incrementally" json_is .incremental at a ferry backup web --to "$repository"
backed_up=$(seen a) && write a 10 5 && stop a
says "its disk is restored to the file" 0 "*restored disk0 to '$work/web.qcow2'*" at a ferry backup restore web --from "$repository" --disk disk0
invariant "which is intact" is_intact
at a ferry start web >/dev/null && boots a
says "and has the contents" 0 "$backed_up" seen a

# ---- a copy, and its return ----
require "the machine migrates with a copy" move a b copy --allow-images
says "its old copy isn't converted" 1 "*was migrated*" at a ferry disk convert web
says "the new copy is raw" 0 "raw $work/b/*" disk_on b
says "and has the contents" 0 "$backed_up" seen b
at b ferry set web --disk disk0,size=4M >/dev/null && write b 7000 6 && write b 200 0 && away=$(seen b)
require "it returns" move b a copy --allow-images
says "to its file" 0 "qcow2 $work/web.qcow2" disk_on a
says "with the new contents" 0 "$away" seen a

# ---- shared storage ----
says "a target that takes the file for raw is refused" 1 "*disk0 is qcow2*add*,format=qcow2*" move a c shared --disk "disk0=$work/web.qcow2,format=raw"
check "the machine continues" write a 300 7
shared=$(seen a)
require "it migrates on shared storage" move a c shared
says "with its file" 0 "qcow2 $work/web.qcow2" disk_on c
says "and its contents" 0 "$shared" seen c
says "the target has the lock" 1 "*lock*" qemu-io -c 'write 0 512' web.qcow2
write c 400 8 && shared=$(seen c)
return_with_defect() (export FERRY_FAILURE_POINT=source-before-commit:cut PATH="$DEFECTS:$PATH" && move c a auto)
require "it migrates back" return_with_defect
says "a migration fails after the source has closed the file" 1 "*" move a c shared
says "and the source has the disk again" 0 "$shared" seen a
says "with its lock" 1 "*lock*" qemu-io -c 'write 0 512' web.qcow2
stop a
invariant "the file is intact" is_intact
says "cache=writethrough survived all of this" 0 '*"writethrough"*' at a ferry inspect web

# ---- another program changes the backing file ----
at a ferry start web >/dev/null && boots a && at a ferry snapshot web four --disks-only >/dev/null && stop a
at a ferry backup web --to "$repository" >/dev/null 2>&1
at a ferry start web >/dev/null && boots a && before=$(seen a)
check "a restart keeps the map of changes" json_is .incremental at a ferry backup web --to "$repository"
stop a && dd if=/dev/urandom of=base.img bs=1K seek=700 count=1 conv=notrunc status=none
says "the start is rejected" 1 "*ferry disk accept-backing*" at a ferry start web
at a ferry disk accept-backing web/disk0 >/dev/null
at a ferry start web >/dev/null && boots a
check "the guest sees the change" test "$(seen a)" != "$before"
at a ferry snapshot web five --disks-only >/dev/null && stop a
at a ferry disk export web/disk0 five.raw --snapshot five >/dev/null
check "and the next snapshot has it" qemu-img compare -F raw web.qcow2 five.raw

# ---- a disk that is plugged in ----
plug_in() { # NAME: the machine gets NAME.qcow2 while it runs, is backed up, and stops
    cp base.img "$1.img" && qemu-img create -q -f qcow2 -F raw -b "$1.img" "$1.qcow2" && at a ferry start web && boots a &&
        at a ferry set web --disk "$1.qcow2,backing=$1.img" && at a ferry backup web --to "$repository" && stop a
}
require "a running machine gets a disk with a backing file" plug_in second
check "whose map of changes outlasts the machine's process" json_is .incremental at a ferry backup web --to "$repository"
require "it gets another" plug_in third
dd if=/dev/urandom of=third.img bs=1K seek=700 count=1 conv=notrunc status=none
at a ferry disk accept-backing third.qcow2 >/dev/null
check "whose map ends if the backing file changes" json_is '.incremental | not' at a ferry backup web --to "$repository"
finish
