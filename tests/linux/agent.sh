#!/bin/sh
# test: check linux slow-in-lab boot=devices
# Debian's QEMU guest agent in stock Linux: commands, addresses, file systems that are frozen and thawed.
. tests/lib/linux.sh

cat build/linux/initramfs.cpio.gz build/linux/agent.cpio.gz >"$work/initrd"
truncate -s 16M "$work/disk"
# Without udev, the port has only its number as a name.
script='mke2fs -q /dev/vda && mount /dev/vda /mnt && ip address add 10.5.6.7/32 dev lo
port=$(grep -l org.qemu.guest_agent.0 /sys/class/virtio-ports/*/name)
port=${port%/name}
echo "port ${port##*/}"
qemu-ga -m virtio-serial -p "/dev/${port##*/}" -t /run'
# prints PATTERN COMMAND...: the command succeeds and its output matches.
prints() {
    pattern=$1
    shift
    "$@" >"$work/output" 2>&1
    status=$?
    grep -qE -- "$pattern" "$work/output" && [ $status = 0 ] && return 0
    echo "$* ended with status $status: $(head -c 500 "$work/output")"
    return 1
}
fails_with() {
    "$@" >"$work/output" 2>&1
    [ $? = 7 ]
}

linux web "ferry.mode=cmd64=$(echo "$script" | base64 | tr -d '\n') console=ttyS0" --agent on \
    --initrd "$work/initrd" --disk "$work/disk"
check "Linux finds the port" wait_line web 'port vport'
check "the agent answers" await ferry exec web true
check "a command runs in the guest" prints '^Linux' ferry exec web uname
check "with its status" fails_with ferry exec web sh -c 'exit 7'
check "with input and 3 MB of output" prints '^ *3000000' sh -c \
    'head -c 3000000 /dev/urandom | tee "$0/random" | ferry exec -i web cat | tee "$0/back" | wc -c' "$work"
check "which is the same" cmp "$work/random" "$work/back"
# ps doesn't wait for a guest that is slow.
has_address() {
    left=30
    until prints 'web .* 10\.5\.6\.7' ferry ps; do
        left=$((left - 1))
        [ $left -gt 0 ] || return 1
        sleep 0.5
    done
}
check "ps shows the address" has_address
check "a snapshot freezes the file systems" ferry snapshot web "$work/snap" --freeze on
cp "$work/disk" "$work/disk.then" # the guest has written nothing since
check "they are thawed afterwards" prints ok ferry exec web sh -c 'echo ok | tee /mnt/file && sync'
ferry kill web >/dev/null
check "the snapshot is restored" ferry restore "$work/snap" web --detach \
    --force --disk disk0="$work/disk.then"
check "the agent answers there, too" await ferry exec web true
check "and they are thawed" prints ok ferry exec web sh -c 'echo ok | tee /mnt/file && sync'
finish
