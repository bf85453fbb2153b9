#!/bin/sh
# test: check kvm network
# The source of virsh migrate has no login at the target, so its request gets nothing of that host.
. tests/lib/libvirt.sh
ip link set lo up
mkdir "$work/disks" "$work/private"
on_b() { FERRY_RUNTIME_DIR=$work/b FERRY_DATA_DIR=$work/data-b "$@"; }
FERRY_RUNTIME_DIR=$work/b FERRY_DATA_DIR=$work/data-b unshare --mount sh -c \
    "mount -t tmpfs tmpfs $work/disks && exec ferry libvirt serve --socket $work/b.sock" >"$work/b.uri" 2>"$work/b.log" &
at_exit "kill $!"
libvirt_serve --socket "$work/a.sock"
# Passes libvirt's messages on, and changes the request in the cookie of DomainMigrateBegin3Params by the filter in "lie".
python3 - "$work" <<'END' &
import socket, struct, subprocess, sys, threading
work = sys.argv[1]
def copy(source, sink, lies):
    stream = source.makefile("rb")
    while len(head := stream.read(4)) == 4:
        message = stream.read(struct.unpack(">I", head)[0] - 4)
        if lies and struct.unpack(">6I", message[:24])[2:4] == (302, 1):
            length = struct.unpack(">I", message[24:28])[0]
            cookie = subprocess.check_output(["jq", "-cf", f"{work}/lie", "--arg", "private", f"{work}/private"],
                                             input=message[28:27 + length]) + b"\0"
            message = (message[:24] + struct.pack(">I", len(cookie)) + cookie + bytes(-len(cookie) % 4)
                       + message[28 + length + -length % 4:])
        sink.sendall(struct.pack(">I", len(message) + 4) + message)
    sink.shutdown(socket.SHUT_RDWR)
server = socket.socket(socket.AF_UNIX)
server.bind(f"{work}/liar.sock")
server.listen()
while True:
    client, real = server.accept()[0], socket.socket(socket.AF_UNIX)
    real.connect(f"{work}/a.sock")
    for ends in (client, real, False), (real, client, True):
        threading.Thread(target=copy, args=ends, daemon=True).start()
END
at_exit "kill $!"
await test -s "$work/b.uri" -a -S "$work/liar.sock"
migrate_with() { # FILTER
    echo ".request |= ($1)" >"$work/lie"
    virsh -c "qemu+unix:///system?socket=$work/liar.sock" migrate --live web "$(cat "$work/b.uri")" tcp://127.0.0.1
}
truncate -s 1M "$work/disks/own" "$work/private/secret"
virsh define "$(domain_xml web idle "$(disk_xml disks/own vda)")" >/dev/null
require "a domain" virsh start web
virsh setvcpus web 2 --config >/dev/null

says "a card with ports is refused" 1 "*net0 requires user,tcp=4443:443*ferry migrate*" \
    migrate_with '.description.nets = [{kind: "user", forward: ["tcp=4443:443"]}]'
says "and so is one without a filter, in a network of ferry" 1 "*net0 requires own,router*" \
    migrate_with '.description.nets = [{kind: "named", network: "own", router: true}]'
# shellcheck disable=SC2016 # jq's variable
require "the other lies don't stop the migration" migrate_with '.new_disks = $private
    | .devices.disks = [{path: "\($private)/secret"}] | .devices.nets = [{kind: "tap", interface: "lo"}]
    | (.description, .next_start) += {restart: "always", cpu_time: {weight: 10000}, temporary: true}
    | .next_start += {shares: [{path: $private}], nets: [{kind: "user", forward: ["tcp=4443:443"]}]}'
says "but make no file" 0 secret ls "$work/private"
for when in "" --next; do
    check "and give the machine nothing ($when)" eval "on_b ferry inspect $when web | jq -e '
        (.shares // .restart // .cpu_time // .temporary | not) and .nets == [] and (.disks[0].path | contains(\"data-b\"))'"
done
check "the guest's hardware for the next start arrives" eval 'on_b ferry inspect --next web | jq -e ".cpus == 2"'
check "the target logs what it has dropped" grep -q "aren't migrated.*cpu_time, restart" "$work/b.log"
finish
