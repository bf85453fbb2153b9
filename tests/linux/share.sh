#!/bin/sh
# test: check linux boot=devices
# Stock Linux mounts a folder of the host: it reads, writes and lists, reboots with the folder in use, mounts it again, and
# sees what the host has changed.
. tests/lib/linux.sh

mkdir "$work/folder"
echo "from the host" >"$work/folder/hello"
head -c 5000000 /dev/urandom >"$work/folder/large"
for i in $(seq 300); do : >"$work/folder/file$i"; done
sum=$(md5sum <"$work/folder/large" | cut -d' ' -f1)

# Runs at each of two boots. The first one ends in a reset with an open file.
script='mount -t virtiofs share0 /mnt && echo mounted $(ls /mnt | wc -l)
if [ ! -e /mnt/copy ]; then
    echo listed $(strings /sys/firmware/dmi/tables/DMI | grep ^io.ferry)
    echo read $(cat /mnt/hello)
    echo sum $(md5sum </mnt/large)
    cp /mnt/large /mnt/copy; mkdir /mnt/new; mv /mnt/hello /mnt/new; rm /mnt/file1*; sync
    exec 5</mnt/large; reboot -f
fi
echo again $(cat /mnt/new/hello)
mount -t virtiofs share1 /tmp && (echo x >/tmp/x) 2>/dev/null || echo read-only $(cat /tmp/new/hello)
echo waiting; until [ -e /mnt/go ]; do sleep 0.2; done
ls /mnt/new >/dev/null && echo alive; until ! ls /mnt/new >/dev/null 2>&1; do sleep 0.2; done; ls /mnt/new
echo all done; sleep 100000'

same() { cmp -s "$work/folder/large" "$work/folder/copy"; }
virtiofsd() { # the processes of this test
    found=1
    for process in $(pgrep -f 'virtiofsd --fd'); do
        grep -qs "$work" "/proc/$process/environ" && echo "$process" && found=0
    done
    return $found
}
refused() { ! "$@" >"$work/refused" 2>&1 && grep -q "$work/folder" "$work/refused"; }

linux share "ferry.mode=cmd64=$(echo "$script" | base64 | tr -d '\n') console=ttyS0" \
    --share "$work/folder" --share "$work/folder:/srv,ro" || finish
check "Linux mounts a folder of the host" wait_line share '^mounted 302'
check "finds the mount points in the SMBIOS tables" wait_line share '^listed io.ferry.share:share0 /mnt/share0 io.ferry.share:share1 /srv'
check "reads a file" wait_line share '^read from the host'
check "and a large one" wait_line share "^sum $sum"
check "mounts it again after a reset" wait_line share '^mounted 192'
check "and has what it wrote" wait_line share '^again from the host'
check "as has the host" same
check "another share is read-only" wait_line share '^read-only from the host'
check "a snapshot is refused, and says why" refused ferry snapshot share "$work/snapshot"
check "the guest sees new files of the host" wait_line share '^waiting'
: >"$work/folder/go"
wait_line share '^alive'
# shellcheck disable=SC2046 # several numbers
kill -9 $(virtiofsd) # of both shares
check "without virtiofsd it gets errors" wait_line share 'Transport endpoint is not connected|Socket not connected'
check "and works on" wait_line share '^all done'
says_why() { ferry logs --vmm share | grep -q 'share0: virtiofsd'; }
check "the log says so" says_why
is_lost() { ferry ps | grep -q 'running (share0 lost)'; }
check "ferry ps, too" is_lost
explains() { ferry why --interval 100ms share | grep -q "shared folder 'share0' disconnected: virtiofsd"; }
check "and ferry why" explains
no_virtiofsd() { ! virtiofsd >/dev/null; }
ferry kill share >/dev/null 2>&1
left=100
until no_virtiofsd || [ $left = 0 ]; do left=$((left - 1)) && sleep 0.1; done
check "virtiofsd ends with the machine" no_virtiofsd
finish
