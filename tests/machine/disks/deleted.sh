#!/bin/sh
# test: quick kvm
# A running machine's disk file is deleted or replaced, so the machine has the only copy. No end loses it silently.
. tests/lib/backup.sh
cd "$work" && GUEST=$OLDPWD/$GUEST tests=$OLDPWD/tests

is_ready() { ferry logs "$1" | grep -q "$2 ready"; }
boot() { run "$@" >/dev/null && await is_ready "$1" "$2"; }
# writes NAME DISK FILE: the guest changes its disk without a flush, and FILE changes in the same way.
writes() {
    python3 - "$tests/lib" "$FERRY_RUNTIME_DIR/$1" "$2" "$3" <<'END'
import os, pathlib, sys
sys.path.insert(0, sys.argv[1])
from disk_guest import Guest, fill
file, at = pathlib.Path(sys.argv[4]), 8 + os.getpid() % 1000
data = bytearray(file.read_bytes())
Guest(sys.argv[2]).ask(f"do=write disk={sys.argv[3]} at={at} count=3 value={at} flush=0")
fill(data, at, 3, at)
file.write_bytes(data)
END
}
fresh() { rm -f one* base* expected out && head -c 1M /dev/urandom >expected && cp expected base; }
is_exported() { ferry disk export "$1" out && cmp out expected && rm out; }
is_backed_up() { ferry backup "$1" --to "$repository" && restic_has expected; }

# mishap WHAT DISK COMMAND
mishap() {
    fresh
    case $2 in
    *backing=*) qemu-img create -q -f qcow2 -b base -F raw one ;;
    *qcow2) qemu-img convert -f raw -O qcow2 base one ;;
    *base=*) ;;
    link*) cp base one && ln -sf one link ;;
    *) cp base one ;;
    esac
    require "$1: a machine writes to its disk" eval "boot web disks --disk $2 --disk other,size=1M && writes web disk0 expected"
    case $2:$3 in *backing=*) ;; *:*one.map* | *:*base*) [ "$(stat -c %b one)" -lt 1024 ] || { ferry rm -f --yes web >/dev/null && return; } ;; esac # a reflink copy
    eval "$3"
    writes web disk0 expected
    says "$1: ferry ps says so" 0 "*running (disk0 deleted)*" ferry ps
    check "$1: an export has the data" is_exported web/disk0
    [ -z "${4:-}" ] || check "$1: so has a backup" is_backed_up web
    writes web disk0 expected
    says "$1: a stop saves them" 0 "*saved as '$work/${2%%,*}.rescued'*" ferry stop web --timeout 0
    check "$1: completely" cmp "${2%%,*}.rescued" expected
    ferry rm --yes web >/dev/null 2>&1
}
mishap "deleted" one,format=raw "rm one" with-backup
mishap "replaced" one,format=raw "cp base one2 && mv one2 one" with-backup
mishap "renamed and deleted" one,format=raw "mv one one2 && rm one2"
mishap "behind a link" link,format=raw "rm one"
mishap "an overlay" one,base=base "rm one*" with-backup
mishap "only its map" one,base=base "rm one.map"
mishap "only its base" one,base=base "rm base"
mishap "qcow2" one,format=qcow2 "rm one" with-backup
mishap "its backing file" one,format=qcow2,backing=base "rm base"
mishap "its backing file, replaced" one,format=qcow2,backing=base "cp base base2 && mv base2 base"

# ---- other commands ----
fresh && cp base one && cp base one.kept && ln one.kept one.link && cp base one.moved
boot web disks --disk one.kept,format=raw --disk one.moved,format=raw
ferry snapshot web before >/dev/null
ferry set web --disk one,format=raw >/dev/null
rm one.kept && mv one.moved one.elsewhere
says "files that have another name aren't deleted" 0 "*web *running  *" ferry ps
rm one
says "ferry why names a deleted disk" 0 "A file used by disk2 ('$work/one')*will be lost*ferry disk export web/disk2*" ferry why web --interval 10ms
says "it isn't unplugged" 1 "*lose*data on disk2*" ferry set web --remove disk2
mv one.link one.kept && mv one.elsewhere one.moved
says "nor dropped by a restart" 1 "*refusing to restart 'web'*disk files was deleted*lost*" ferry restart web --timeout 0
says "nor dropped by a restore" 1 "*disk*isn't in the snapshot*unrecoverable*" ferry restore web before --yes
says "ferry kill says what is lost" 0 "*the data on disk2 was lost*" ferry kill web

fresh && cp base one && cp base one.2 && cp base one.3 && ln -sf one.3 link
boot moved disks --disk one,format=raw --disk one.2,format=raw --disk link,format=raw
mv one one.old && cp one.old one && ln one.2 one.link && cp base new && mv new one.2
says "a stop warns of files that have displaced the disks" 0 "*'$work/one' was replaced*'$work/one.2' was replaced*start the machine again?moved: killed" ferry stop moved --timeout 0
ferry start moved >/dev/null && mv one one.old && cp one.old one
says "and so does a kill" 0 "*'$work/one' was replaced*" ferry kill moved

fresh && qemu-img create -q -f qcow2 -b base -F raw one
boot plugged power --disk other,size=1M,serial=S0,iops=500
ferry set plugged --disk one,format=qcow2,backing=base >/dev/null
rm base other
says "a disk that was plugged in shows its deleted backing file" 0 "*disk1 (*will be lost*" ferry why plugged --interval 10ms
says "a stop saves it, and its advice keeps a disk's options" 0 "*other.rescued,format=raw,serial=S0,iops=500*'$work/one.rescued'*" ferry stop plugged
check "completely" cmp one.rescued expected

# ---- the guest's end, and the host's ----
has_stopped() { ferry ps | grep -q "paused (guest stopped, disk0 deleted)"; }
fresh && mkdir folder && cp base folder/one
boot off power --disk folder/one,format=raw --restart always
rm -r folder
require "a guest shuts down" ask off '{"id": 1, "method": "power-button"}'
check "its machine stays" await has_stopped
says "but doesn't continue" 1 "*the guest has stopped*" ferry resume off
check "an export has the data" is_exported off/disk0
says "without the disk's directory, a stop uses the machine's" 0 "*saved as '$machines/off/disk0.rescued'*" ferry stop off
check "the copy is complete" cmp "$machines/off/disk0.rescued" expected
check "the machine has ended" is_state off ended

fresh && cp base one && echo earlier >one.rescued
boot late power --disk one,format=raw
rm one
says "the host's shutdown saves the disk" 0 "*saved as '$work/one.rescued.2'*" ferry stop --at-shutdown
check "beside an earlier copy" eval 'cmp one.rescued.2 expected && grep -q earlier one.rescued'

mkdir folder && cp base folder/one
name=$(ferry run --detach --kernel "$GUEST" --append test=power --memory 32M --disk folder/one,format=raw)
await is_ready "$name" power
rm -r folder
rescued=${machines%machines}rescued
: >"$rescued"
says "without a place for the disk, a stop fails" 1 "*refusing to stop*disk* was deleted*ferry disk export*" ferry stop "$name"
check "and the data is still there" is_exported "$name/disk0"
rm "$rescued"
says "a machine needs no data directory for that" 0 "*saved as '$rescued/$name-disk0.rescued'*" ferry stop "$name"

fresh && qemu-img create -q -f qcow2 -b base -F raw one
boot layered power --disk one,format=qcow2,backing=base
rm base
ask layered '{"id": 1, "method": "power-button"}' >/dev/null
check "a deleted backing file keeps the machine, too" await has_stopped
kill -QUIT "$(ferry ps --format json | jq '.[] | select(.name == "layered") | .pid')"
await is_state layered ended
says "a signal gives the disk up, and the log says so" 0 "*discarding disk '$work/one'*" ferry logs --vmm layered
finish
