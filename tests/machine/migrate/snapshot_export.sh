#!/bin/sh
# test: quick kvm
# `ferry snapshot import` gives back the machine that was exported.
. tests/lib/machine.sh
field() { ferry inspect "$1" | jq -r "$2"; }
hardware() { field "$1" 'del(.name, .uuid, .kernel, .initrd, .firmware_vars) | .disks |= map({id, slot, read_only, sector_size}) |
    .nets |= map(del(.forwards, .tcp)) | del(.. | nulls)'; }
content() { field "$1" ".disks[$2] | .base // .path"; }
round_trip() { # NAME: makes NAME-2
    ferry snapshot "$1" now && ferry snapshot export "$1" now "$work/$1.ova" &&
        ferry snapshot import "$work/$1.ova" --name "$1-2" && hardware "$1" >"$work/before" && hardware "$1-2" | diff "$work/before" -
}

{ echo data && head -c 99995 /dev/urandom; } >"$work/data"
head -c 4096 "$work/data" >"$work/ro"
truncate -s 1M "$work/wide"
echo module | gzip >"$work/initrd"
cp "$GUEST" "$work/kernel"
require "a machine starts" ferry run -d --name web --kernel "$work/kernel" --initrd "$work/initrd" --append 'test=idle x=<&>' \
    --cpus 2 --memory 70M --on-reboot exit --net user --disk "$work/data,format=raw,iops=999" --disk "$work/ro,ro" --disk "$work/wide,sector=4096"
says "the last sector of its disk was completed" 0 100352 stat -c %s "$work/data"
says "the copy has the same hardware" 0 "*not exported: I/O limits*not exported: I/O limits*" round_trip web
check "the same kernel" cmp "$work/kernel" "$(field web-2 .kernel)"
check "the same initrd" cmp "$work/initrd" "$(field web-2 .initrd)"
check "the same disk" cmp "$work/data" "$(content web-2 0)"
says "of the same size, and an overlay's mark" 0 $((100352 + 64)) stat -c %s "$(field web-2 '.disks[0].path')"
check "the same read-only disk" cmp "$work/ro" "$(content web-2 1)"
check "the copy can be exported, too" round_trip web-2
mkfifo "$work/pipe" && ln -s /proc/self/fd/1 "$work/stdout"
for special in pipe stdout; do
    says "an export doesn't replace a $special" 1 "*not a regular file*" ferry snapshot export web now "$work/$special"
done
limited() (ulimit -f 8 && exec "$@")
says "a limit for file sizes is an error" 1 "*File too large*" limited ferry disk export web/disk0 "$work/large" --snapshot now
mkdir "$work/out"
says "an export is killed" 137 "*" strace -o /dev/null -e trace=fsync -e inject=fsync:signal=KILL ferry snapshot export web now "$work/out/web.ova"
says "and leaves nothing" 0 "" ls -A "$work/out"
check "an export replaces an earlier one" ferry snapshot export web now "$work/web.ova"
ferry kill web web-2 web-2-2 >/dev/null && ferry rm web >/dev/null
rm "$work/kernel"
says "the name is the default" 0 "*web" ferry snapshot import "$work/web.ova" --on-reboot restart --append test=idle --net none
says "options come first" 0 "restart test=idle" field web '"\(.on_reboot) \(.append)"'

ferry image import -q "$work/wide" --name empty >/dev/null
says "an image is no archive" 1 "*No such file*" ferry snapshot import empty --no-wait
require "a machine from an image" run seeded idle empty --no-wait --user anna --net none --disk-size 2M
ferry kill seeded >/dev/null
require "gets another disk" ferry set seeded --disk "$work/later,size=1M"
check "its copy has the same hardware" round_trip seeded
check "and a seed for the same user" grep -qa anna "$(content seeded-2 2)"

# The guest needn't boot for this.
end_machine() { ferry kill "$1"; ferry wait "$1"; await ferry inspect "$1"; } >/dev/null 2>&1
ferry run -d --name efi --firmware uefi --firmware-vars "$work/vars" --force --memory 128M --disk "$work/a,size=1M" \
    --disk "$work/b,size=1M" --boot disk1 --agent off >/dev/null
end_machine efi
printf changed | dd of="$work/vars" bs=1 seek=262200 conv=notrunc status=none # OVMF leaves this block alone
ferry snapshot efi now >/dev/null && ferry snapshot export efi now "$work/efi.ova" >/dev/null
check "a machine with UEFI" ferry snapshot import "$work/efi.ova" --name efi-2 --force
end_machine efi-2
check "has its variables" grep -qa changed "$(field efi-2 .firmware_vars)"
says "no guest agent" 0 null field efi-2 .guest_agent
says "and its boot order" 0 disk1 field efi-2 '.boot[]'

mkdir "$work/forged"
tar -C "$work/forged" -xf "$work/web.ova" --exclude vm.mf
sed -i "s|\"hardware\":{|&\"initrd\":\"/etc/passwd\",\"restart\":\"always\",|; s|\"id\":\"disk1\"|&,\"path\":\"/etc/passwd\"|" "$work/forged/vm.ovf"
tar -C "$work/forged" -cf "$work/forged.ova" .
check "an archive with the host's settings" ferry snapshot import "$work/forged.ova" --name forged --net none
check "gets none of them" sh -c '! ferry inspect forged | grep "passwd\|always"'
finish
