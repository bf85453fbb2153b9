#!/bin/sh
# test: soak kvm network
# The commands of compare.commands print the same with libvirtd and QEMU as with ferry, except where that file says why not.
. tests/lib/libvirt.sh
skip_all_without_taps
commands=tests/machine/libvirt/compare.commands

# Hides what differs between any two runs: UUIDs, times, the IDs of domains, free space, and so the widths of columns.
normalise() {
    sed -E 's/[0-9a-f]{8}-[0-9a-f-]{27}/UUID/; s/[0-9-]{10} [0-9:]{8}/TIME/; s/^( |Id: *)[0-9]+/\1ID/; s/ +/ /g; s/--+/--/
        /^CPU (time|frequency)|^(Allocation|Available).*[GT]iB|<(allocation|available).*>[0-9]{9}/s/[0-9.]+/N/; /^ ?$/d'
}

# run_commands SIDE FORMAT: writes the output of the command in line N to SIDE/N.
run_commands() {
    mkdir "$work/$1"
    rm -rf "$work/pool" "$work/db.disk"
    qemu-img create -q -f "$2" "$work/db.disk" 8M
    network_xml lan
    domain_xml web idle "$(disk_xml pool/web.img vda)<interface type='network'><source network='lan'/><model type='virtio'/>
        <mac address='52:54:00:00:00:01'/></interface>" "<features><acpi/></features>"
    domain_xml db idle "<disk><driver type='$2'/><source file='$work/db.disk'/><target dev='vda'/></disk>"
    sed -i "s/type='kvm'/type='qemu'/" "$work/web.xml" "$work/db.xml"
    grep -n '^[!a-z]' $commands | sed "s,WORK,$work,; s/:! /:/" | while IFS=: read -r number command; do
        { virsh "$command" 2>&1 </dev/null; echo "status $?"; } | normalise >"$work/$1/$number"
    done
}

# is_same LINE STATUS: also fails if an excuse is no longer needed.
is_same() {
    grep -qx "status $2" "$work/qemu/$1" || { cat "$work/qemu/$1" && return 1; }
    awk -v at="$1" 'NR > at { if ($1 != "~") exit; sub(/ # .*/, ""); print substr($0, 3) }' $commands >"$work/excuses"
    diff "$work/qemu/$1" "$work/ferry/$1" | grep '^[<>]' >"$work/differences"
    while read -r excuse; do
        grep -qE -e "$excuse" "$work/differences" || { echo "no difference matches $excuse" && return 1; }
    done <"$work/excuses"
    ! grep -vEf "$work/excuses" "$work/differences"
}

libvirtd_serve
run_commands qemu qcow2 >/dev/null
kill_and_await "$libvirtd"
libvirt_serve
run_commands ferry raw >/dev/null
grep -n '^[!a-z]' $commands >"$work/numbered"
while IFS=: read -r number command; do
    case $command in
    !*) check "line $number: virsh ${command#! } fails alike" is_same "$number" 1 ;;
    *) check "line $number: virsh $command" is_same "$number" 0 ;;
    esac
done <"$work/numbered"
finish
