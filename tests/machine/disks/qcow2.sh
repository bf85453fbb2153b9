#!/bin/sh
# test: quick kvm
# qcow2 files run in place: formats, backing files, locks, the server's sandbox and its death, and the conversion.
. tests/lib/machine.sh
GUEST=$root/$GUEST
cd "$work" || exit 1

create() { qemu-img create -q -f qcow2 "$@"; }
elsewhere() (export FERRY_DATA_DIR="$work/elsewhere" && "$@") # as on another host, where only locks protect files
logged() { ferry logs "$1" | grep -q "$2"; }
# holder NAME FILE: the process of this name that has the file open.
holder() {
    for pid in $(pgrep -x "$1"); do
        [ -z "$(find "/proc/$pid/fd" -lname "$work/$2" 2>/dev/null)" ] || { echo "$pid" && return; }
    done
    return 1
}
loop_count() { ferry logs web | sed -n 's/.*blk loop requests=\([0-9]*\) .*/\1/p' | tail -n 1; }
has_more_loops() { [ "$(loop_count)" -gt "${1:-0}" ]; }
keeps_working() { await has_more_loops "$(loop_count)" && not logged web result=fail; }

head -c 4M /dev/urandom >base.img
cp base.img base.before
create -b base.img -F raw middle.qcow2 32M
create -b middle.qcow2 -F qcow2 web.qcow2
chmod 600 ./*.qcow2 base.img
backing=backing=middle.qcow2,backing=base.img

# ---- a hardened host ----
create private.qcow2 1M
with_strict_umask() (umask 077 && "$@")
check "the server works whatever the umask is" with_strict_umask run private idle --disk private.qcow2
ferry rm --force private >/dev/null

# ---- nothing is guessed ----
says "a backing file must be allowed" 2 "*append ',backing=$work/middle.qcow2*" run web idle --disk web.qcow2
says "at each level" 2 "*append ',backing=$work/base.img*" run web idle --disk web.qcow2,backing=middle.qcow2
cp web.qcow2 header.img
says "contents don't choose the format" 2 "*,format=qcow2*,format=raw*" run web idle --disk header.img
cp base.img raw.qcow2
says "nor do they overrule the name" 2 "*not in qcow2 format*" run web idle --disk raw.qcow2
require "format=raw does" run raw idle --disk raw.qcow2,format=raw
ferry kill raw >/dev/null
dd if=middle.qcow2 of=raw.qcow2 conv=notrunc status=none
check "that disk starts again with a qcow2 header" ferry start raw
check "and is still raw" not holder qemu-nbd raw.qcow2
create -u -b base.img -F vmdk other.qcow2 1M
says "a backing file needs a known format" 2 "*supported backing format*" run web idle --disk other.qcow2,backing=base.img
create -o data_file=data.raw other.qcow2 1M
says "an external data file is refused" 2 "*external data file*" run web idle --disk other.qcow2
create -u -b ./other.qcow2 -F qcow2 other.qcow2 1M
says "and so is a loop" 2 "*contains a loop*" run web idle --disk other.qcow2,backing=other.qcow2
create other.qcow2 1M
printf '\77' | dd of=other.qcow2 bs=1 seek=23 conv=notrunc status=none
says "QEMU's reason for a refusal is shown" 1 "*other.qcow2*cluster size*" run web idle --disk other.qcow2
says "size= would damage the file" 2 "*only apply to raw disks*" run web idle --disk "web.qcow2,size=1G,$backing"

# ---- a running machine ----
require "a machine starts" run web "blk mode=loop size=1M seconds=0 exit=none" --disk "web.qcow2,$backing,iops=300"
check "its guest writes and reads" keeps_working
server=$(holder qemu-nbd web.qcow2)
says "the server has no capabilities, and a filter" 0 "*CapPrm:?0000000000000000*Seccomp:?2*" cat "/proc/$server/status"
if ferry logs --vmm web | grep -q 'filters, namespaces'; then
    check "it can't see the disk's directory" test -d "/proc/$server/root/usr" -a ! -e "/proc/$server/root$work"
fi
writable() { find "/proc/$server/fd" -lname "$work/*" -perm -200 -printf '%l\n' | sort -u; }
says "it can write to one file" 0 "$work/web.qcow2" writable
says "QEMU can't open the disk" 1 "*lock*" qemu-io -c 'write 0 512' web.qcow2
says "or write to a backing file" 1 "*lock*" qemu-io -f raw -c 'write 0 512' base.img
create -b middle.qcow2 -F qcow2 second.qcow2
check "but shares the backing files" qemu-io -c 'write 0 512' second.qcow2
says "a second machine can't have the disk" 1 "*in use by*" run two idle --disk "web.qcow2,$backing"
says "or write to a backing file" 1 "*in use by*" elsewhere run two idle --disk base.img
says "the inventory has the disk" 0 '*"format": "qcow2"*"size_bytes": 33554432*middle.qcow2*' ferry disk inspect web/disk0
check "the machine's own descriptor can't write" not test -n "$(find "/proc/$(ferry ps --format json | jq '.[] | select(.name == "web").pid')/fd" -lname "$work/web.qcow2" -perm -200 2>/dev/null)"
says "a conversion needs a stopped machine" 1 "*ferry stop web*" ferry disk convert web
ferry kill web >/dev/null
invariant "after the machine's end, the file is free and sound" qemu-img check web.qcow2
ln base.img link.img
for disk in link.img middle.qcow2,backing=base.img; do
    says "its backing files stay protected: $disk" 1 "*would corrupt disk 'web/disk0'*" run two idle --disk $disk
done

# ---- killed helpers ----
require "the machine starts again" ferry start web
check "and works" keeps_working
kill -KILL "$(holder qemu-nbd web.qcow2)"
says "the lock outlasts a killed server" 1 "*lock*" qemu-io -c 'write 0 512' web.qcow2
check "a new server takes over" await sh -c "ferry logs --vmm web | grep -q reconnected"
check "and the guest has lost nothing" keeps_working
kill -KILL "$(holder ferry-qcow2 web.qcow2)"
check "the guest survives the server's supervisor, too" keeps_working
ferry kill web >/dev/null
check "the server still ends with the machine" await not holder qemu-nbd web.qcow2
# This is what a server finds if its helper and its machine are killed while it starts.
check "a server ends if its only client has left before the handshake" python3 - "$build/gen/qcow2_descriptors.so" <<'END'
import os, socket, sys
listener, client = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
listener.bind("")
listener.listen(0)
client.connect(listener.getsockname())
listener.shutdown(socket.SHUT_RD)
client.close()
os.set_inheritable(os.dup2(listener.fileno(), 3), True)
os.execvp("timeout", ["timeout", "-s", "KILL", "60", "env", f"LD_PRELOAD={sys.argv[1]}", "sh", "-c",
                      "LISTEN_PID=$$ LISTEN_FDS=1 exec qemu-nbd --read-only -f raw base.before"])
END

# ---- QEMU comes first ----
qemu-nbd --fork --pid-file qemu.pid --socket "$work/socket" -f qcow2 middle.qcow2
says "ferry doesn't read a file that QEMU writes" 1 "*another process or machine is writing*middle.qcow2*" ferry start web
says "and doesn't write to it" 1 "*in use by*qemu-nbd*" elsewhere run two idle --disk middle.qcow2,backing=base.img
kill "$(cat qemu.pid)"

# ---- hot plug ----
require "a machine without disks" run plugged "hotplug exit=none"
check "gets a qcow2 disk" ferry set plugged --disk "second.qcow2,$backing"
check "which the guest sees" await logged plugged "hotplug inserted"
check "and gives back" ferry set plugged --remove disk0
invariant "the file is free and sound" qemu-img check second.qcow2

# ---- the firmware is chosen by what the guest sees ----
create bios.qcow2 1M
create other.qcow2 1M
qemu-io -c 'write -P 0xeb 0 400' -c 'write -P 1 450 9' -c 'write -P 0x55 510 1' -c 'write -P 0xaa 511 1' bios.qcow2 >/dev/null
if [ -n "$stand_in" ] && [ -e /usr/share/seabios/bios-256k.bin ]; then
    says "an empty disk gets UEFI" 1 "*firmware*" ferry run --detach --memory 32M --disk other.qcow2 --force
    check "a disk with a boot sector gets a BIOS" ferry run --detach --memory 32M --disk bios.qcow2 --force
fi

# ---- the conversion ----
cp web.qcow2 web.before
echo other >web.img
says "the conversion replaces no file" 0 "disk0 now uses '$work/web-2.img'*" ferry disk convert web
invariant "the copy has the same contents" qemu-img compare -F raw web.qcow2 web-2.img
check "the qcow2 file is unchanged" cmp web.qcow2 web.before
check "and so is the backing file" cmp base.img base.before
check "a detached qcow2 disk can be exported" ferry disk export "$work/web.qcow2" export.img
check "as its guest saw it" cmp export.img web-2.img
rm second.qcow2
says "and protects its backing file" 1 "*ferry disk rm web/web.qcow2*" ferry set plugged --disk base.img
ferry disk rm web/web.qcow2 >/dev/null
check "until the user gives the disk up" ferry set plugged --disk base.img
says "a file that is being written can't become a backing file" 1 "*another process or machine is writing*" ferry set web --disk "web.qcow2,$backing"
create old.qcow2 1M && create -b old.qcow2 -F qcow2 flat.qcow2
require "a machine gets an overlay" ferry set web --disk flat.qcow2,backing=old.qcow2
qemu-img rebase -b '' flat.qcow2
check "which needs no protection after it is flattened" ferry set plugged --disk old.qcow2
finish
