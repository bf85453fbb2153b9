#!/bin/sh
# test: check kvm network
# Each kind of copy of a machine that uses each option. A copy has the original's settings, and nothing that only one machine can have.
. tests/lib/backup.sh
skip_all_without_taps

# Missing are the options that need an image, firmware or features of the host, and --share, which forbids copies.
options="--name web --kernel $GUEST --initrd $work/initrd --append test=idle --cpus 2 --memory 34M --cpu $(ferry cpu-model | head -1)
    --disk $work/disk,format=raw,cache=unsafe,sector=4096,serial=first,bps=50M,iops=9000 --disk $work/medium,format=raw,ro
    --net lan,mac=02:00:00:00:00:07,router,open=tcp:22,bps=70M --net user,allow=10.1.0.0/16 --publish 18080:80
    --screen --agent on --cpu-weight 200 --cpu-cap 150% --cpu-slice 2ms --balloon --vsock cid=7,socket=$work/vsock
    --restart on-failure:3 --on-reboot exit --on-triple-fault reset --on-panic pause --debug-exit --force"

# Prints the members in which a machine's description differs from the original's. A disk has a base, with its format, unless it is a reflink.
differences() {
    jq -rs 'map([paths(type != "object" and type != "array") as $path | {key: $path | join("."), value: getpath($path)}] | from_entries) |
        . as [$a, $b] | [$a + $b | keys[] | select($a[.] != $b[.])] - ["disks.0.base", "disks.0.format"] | join(" ")' \
        "$machines/web/description.json" "$machines/$1/description.json"
}
find_variables() { ferry inspect "$1" | jq -r .firmware_vars; }
identify_socket() { stat -c %i "$work/vsock"; }

head -c 64K /dev/urandom | tee "$work/disk" "$work/medium" >"$work/initrd"
require "a network" ferry net create lan --no-dhcp
# shellcheck disable=SC2086
require "a machine with all of them" ferry run --detach $options
socket=$(identify_socket)

of_clone="disks.0.path disks.0.uuid disks.1.uuid name nets.0.mac nets.0.router nets.1.forward.0 nets.1.mac uuid vsock.socket"
check "a clone runs beside it" ferry clone web --name clone
says "with its own identity, and without its port and its role as a router" 0 "$of_clone" differences clone
check "a snapshot" ferry snapshot web first
check "gives a clone, too" ferry clone web/first --name later
says "of the same kind" 0 "$of_clone" differences later

check "and a stopped copy" ferry restore web first --name restored --disks-only
says "with its own identity" 0 "disks.0.path disks.0.uuid name nets.0.mac nets.1.mac uuid" differences restored
check "a backup" ferry backup web --to "$repository"
check "gives a copy" ferry backup restore web --from "$repository" --name backed-up --accept-settings
says "with its own identity and files" 0 \
    "disks.0.needs_consent disks.0.path disks.0.uuid disks.1.path disks.1.uuid initrd kernel name nets.0.mac nets.1.mac uuid" differences backed-up

# With --debug-exit, the status of an error is 2.
for copy in restored backed-up; do
    check "$copy has the disk" cmp "$work/disk" "$(ferry inspect $copy | jq -r '.disks[0].path')"
    says "but can't take the original's port" 2 "*18080*in use*" ferry start $copy
    require "without the port" ferry set $copy --unpublish 18080
    says "it can't take the socket" 2 "*socket*in use by another process*" ferry start $copy
done
says "which is still the original's" 0 "$socket" identify_socket
require "without the original" ferry kill web
check "a copy starts" ferry start backed-up

# The guest needn't boot for this. OVMF leaves this block of its variables alone.
require "a machine with UEFI variables in a file of its user" ferry run --detach --name uefi --firmware uefi \
    --firmware-vars "$work/variables" --memory 128M --disk "$work/empty,size=1M" --agent off --force
require "is stopped" ferry kill uefi
printf original | dd of="$work/variables" bs=1 seek=262200 conv=notrunc status=none
require "and has a snapshot" ferry snapshot uefi first
require "and a backup" ferry backup uefi --to "$repository"
check "it gives a clone" ferry clone uefi --name uefi-clone --no-start
check "a clone of the snapshot" ferry clone uefi/first --name uefi-later --no-start
check "a restored copy" ferry restore uefi first --name uefi-restored --disks-only
check "and a copy from the backup" ferry backup restore uefi --from "$repository" --name uefi-backed-up --accept-settings
for copy in uefi-clone uefi-later uefi-restored uefi-backed-up; do
    says "$copy has a file of variables of its own" 0 "$machines/$copy/*" find_variables $copy
    check "with the original's contents" cmp "$work/variables" "$(find_variables $copy)"
done
finish
