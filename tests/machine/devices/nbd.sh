#!/bin/sh
# test: check kvm
# Disks of NBD servers (nbdkit, qemu-nbd): used, lost, back again, plugged in, moved.
. tests/lib/machine.sh

if ! command -v nbdkit >/dev/null; then
    skip_all "disks of an NBD server" "nbdkit isn't there (scripts/setup test)"
fi
disk="nbd+unix:///?socket=$work/nbd"
serve() { # ARGUMENT...
    rm -f "$work/nbd"
    nbdkit --unix "$work/nbd" --pidfile "$work/nbd.pid" "$@"
}
end_server() {
    [ -s "$work/nbd.pid" ] && kill_and_await "$(cat "$work/nbd.pid")" # TERM would wait for its clients
    rm -f "$work/nbd.pid"
}
helpers=
# shellcheck disable=SC2086 # several numbers
at_exit 'end_server; [ -z "$helpers" ] || kill $helpers'
passed() { [ "$(ferry logs "$1" | grep -c 'test=blk .*result=pass')" -ge "$2" ]; }
failed() { ferry logs "$1" | grep -q 'test=blk .*result=fail'; }
says_log() { ferry logs --vmm "$1" | grep -q "$2"; }

says "no server" 1 "*server is unreachable*" ferry run --name none --detach --kernel "$GUEST" --memory 32M --disk "$disk"
says "no such host" 1 "*server is unreachable (Name or service not known*" \
    ferry run --name none --detach --kernel "$GUEST" --memory 32M --disk nbd://no..name/
says "no address" 2 "*nbd://HOST*" ferry run --name none --detach --kernel "$GUEST" --memory 32M --disk nbd://:1:2/

check "a server" serve memory 32M
check "a machine with its disk, whose requests don't wait" run remote "blk exit=none" --disk "$disk,reconnect-delay=0"
check "what it writes it reads again" await passed remote 1
check "the server ends" end_server
check "which is noticed" await says_log remote "I/O will fail until"
says "and shown with the disk" 0 "*disk0 *not connected: *" ferry info remote
says "by ferry ps, too" 0 "*remote *running (disk0 lost)*" ferry ps
says "and by ferry why" 0 "*server for disk 'disk0' disconnected: *" ferry why remote --interval 100ms
ferry reset remote >/dev/null
check "the guest gets errors, and goes on" await failed remote
check "the server comes back" serve memory 32M
check "and is found" await says_log remote ": reconnected"
connected_is() { ferry info "$1" --format json | jq -e '.devices[] | select(.id == "disk0") | .connected'; }
check "and shown" connected_is remote
ferry reset remote >/dev/null
check "then the disk works as before" await passed remote 2
says "ferry can't copy such a disk" 1 "*not a regular file*" ferry snapshot remote named
check "a snapshot with such a disk" ferry snapshot remote "$work/snapshot"
ferry kill remote >/dev/null
ferry rm remote >/dev/null 2>&1
check "its restore connects again" ferry restore "$work/snapshot" remote --detach --disk "disk0=$disk"
ferry reset remote >/dev/null
check "and works" await passed remote 1
ferry kill remote >/dev/null
end_server

check "a server whose disk has errors" serve --filter=error memory 32M error-pread=EIO error-pread-rate=100%
check "a machine with that" run broken "blk exit=none" --disk "$disk"
check "gets I/O errors" await failed broken
says "and runs" 0 "*running*" ferry ps
ferry kill broken >/dev/null
end_server

check "a server, read-only" serve --readonly memory 32M
says "its disk can't be written to" 1 "*read-only*',ro'*" ferry run --name none --detach --kernel "$GUEST" --memory 32M --disk "$disk"
end_server

check "a server again" serve memory 32M
check "a machine without disks" run plugged "hotplug exit=none"
check "is given one" ferry set plugged --disk "$disk"
inserted() { ferry logs plugged | grep -q "hotplug inserted"; }
check "which works" await inserted
check "and is taken away" ferry set plugged --remove disk0
end_server
socat "UNIX-LISTEN:$work/silent,fork" SYSTEM:"cat >$work/connected" &
helpers="$helpers $!"
await [ -S "$work/silent" ]
says "a silent server isn't waited for for ever" 1 "*no response from the server*" \
    ferry set plugged --disk "nbd+unix:///?socket=$work/silent"
without() { ferry info plugged --format json | jq -e '[.devices[] | select(.disk)] == []'; }
check "nothing of it is left" without
# The machine's end doesn't wait for it either.
rm "$work/connected"
ferry set plugged --disk "nbd+unix:///?socket=$work/silent" >"$work/said" 2>&1 &
adds=$!
await [ -e "$work/connected" ]
check "a machine that waits for one can be ended" ferry kill plugged
wait $adds
check "of which the command hears" [ $? = 1 ]

check "a server that is slow" serve --filter=delay memory 32M rdelay=20ms wdelay=20ms
check "a machine that uses it" run busy "blk mode=loop size=4M seconds=0 exit=none" --disk "$disk,reconnect-delay=1s"
under_way() { [ "$(ferry stats busy --format json | jq '[.devices[] | select(.id == "disk0") | .queues[].requests] | add')" -gt 4 ]; }
check "has requests under way" await under_way
check "its server is killed" end_server
check "what was asked of it fails when the delay is over" await failed busy
says "the machine runs" 0 "*running*" ferry ps
ferry kill busy >/dev/null

# While the file "full" exists, a flush fails and drops every write since the previous one.
truncate -s 1M "$work/cached" "$work/durable" "$work/full"
check "a server that runs out of space in a flush" serve eval get_size='echo 1M' \
    pread="dd if=$work/cached skip=\$4 count=\$3 iflag=skip_bytes,count_bytes status=none" \
    pwrite="dd of=$work/cached seek=\$4 oflag=seek_bytes conv=notrunc status=none" \
    flush="cd $work; [ -e full ] || exec cp cached durable; cp durable cached; echo ENOSPC full >&2; exit 1"
run full "blk size=64K exit=none" --disk "$disk" >/dev/null </dev/null
check "pauses the machine" await is_state full paused
says "until there is space" 1 "*no space left for disk*on its server*" ferry resume full
rm "$work/full"
check "and then receives the dropped writes again" await passed full 1
ferry kill full >/dev/null
end_server

# The guest writes enough for ferry to flush, too. A slow flush gives the two time to overlap.
truncate -s 17M "$work/cached"
check "a server that detects overlapping flushes" serve eval get_size='echo 17M' thread_model='echo parallel' \
    pread="dd if=$work/cached bs=1M skip=\$4 count=\$3 iflag=skip_bytes,count_bytes status=none" \
    pwrite="dd of=$work/cached bs=1M seek=\$4 oflag=seek_bytes conv=notrunc status=none" \
    flush="cd $work; mkdir flushing || touch overlapped; sleep 1; rm -rf flushing"
run flusher "blk mode=write size=17M exit=none" --disk "$disk" >/dev/null </dev/null
check "completes the guest's flush" await passed flusher 1
check "and receives one flush at a time" test ! -e "$work/overlapped"
ferry kill flusher >/dev/null
end_server

# The cache keeps what is written until a flush, and loses it with the server.
truncate -s 32M "$work/disk.img"
serve_forgetful() { serve --filter=cache file "$work/disk.img" cache=writeback; }
loops_on() { before=$(loop_count "$1") && await more_loops "$1" "$before"; }
loop_count() { ferry logs "$1" | sed -n 's/.*blk loop requests=\([0-9]*\) .*/\1/p' | tail -n 1; }
more_loops() { [ "$(loop_count "$1")" -gt "${2:-0}" ]; }
check "a server that loses what isn't flushed" serve_forgetful
check "a machine that writes and checks" run patient "blk mode=loop size=4M seconds=0 exit=none" --disk "$disk"
for round in 1 2 3; do
    check "it works ($round)" loops_on patient
    check "its server is killed" end_server
    check "the guest's requests wait" await says_log patient "I/O is on hold"
    check "for the server, which returns" serve_forgetful
    connections() { [ "$(ferry logs --vmm patient | grep -c ': reconnected')" = "$round" ]; }
    check "and has a new connection" await connections
done
check "the guest goes on" loops_on patient
check "and has noticed nothing" eval '! failed patient'
end_server
says "without the server it can be paused" 0 "*" ferry pause patient
says "a snapshot isn't possible then" 1 "*disconnected from its server*" ferry snapshot patient "$work/snapshot2"
says "it resumes" 0 "*" ferry resume patient
says "nor is it while it runs" 1 "*disconnected from its server*" ferry snapshot patient "$work/snapshot2"
ferry pause patient >/dev/null
check "the server returns during the pause" serve_forgetful
check "which is noticed" await connected_is patient
check "then a snapshot is possible" ferry snapshot patient "$work/snapshot2"
check "the guest resumes" ferry resume patient
check "and works" loops_on patient
end_server
check "without the server it can be reset" ferry reset patient
check "the server returns" serve_forgetful
check "and the guest works again" loops_on patient
check "without an error" eval '! failed patient'
end_server
check "without the server it can be ended" ferry kill patient

check "a server for two" serve memory 32M
check "a machine" run mover "blk mode=loop size=4M seconds=0 exit=none" --disk "$disk"
loops() { [ "$(grep -c 'blk loop requests=' "$1/mover/console.log")" -gt "$2" ]; }
check "uses its disk" await loops "$FERRY_RUNTIME_DIR" 0
receive_elsewhere() {
    : >"$work/heard" # or the wait below could match the previous receiver's line
    ferry receive --runtime-dir "$work/other" --listen tcp://127.0.0.1:0 --insecure --disk "disk0=$disk" >"$work/heard" 2>&1 </dev/null &
    receiver=$!
    helpers="$helpers $receiver"
    await grep -q '^listening at ' "$work/heard"
}
mv "$work/nbd" "$work/first"
mv "$work/nbd.pid" "$work/first.pid"
check "another server takes its address" serve memory 32M
receive_elsewhere
says "whose disk isn't the machine's" 1 "*has different contents on the destination*" \
    ferry migrate mover "$(sed -n 's/^listening at //p' "$work/heard")" --downtime 3s
wait "$receiver" # it has refused the machine, but still has its name
end_server
mv "$work/first" "$work/nbd"
mv "$work/first.pid" "$work/nbd.pid"
receive_elsewhere
check "it moves" ferry migrate mover "$(sed -n 's/^listening at //p' "$work/heard")" --downtime 3s
check "and uses its disk there" await loops "$work/other" 1
no_errors() { ! grep 'result=fail' "$work/other/mover/console.log"; }
check "which has what was written here and there" no_errors
ferry kill --runtime-dir "$work/other" mover >/dev/null
end_server

if command -v qemu-nbd >/dev/null && command -v qemu-img >/dev/null; then
    qemu-img create -q -f qcow2 "$work/image.qcow2" 32M
    rm -f "$work/nbd"
    check "QEMU's server with a qcow2 image" \
        qemu-nbd --fork --persistent --pid-file "$work/nbd.pid" --socket "$work/nbd" --format qcow2 "$work/image.qcow2"
    check "a machine with that" run qcow2 "blk exit=none" --disk "$disk"
    check "what it writes it reads again" await passed qcow2 1
    ferry kill qcow2 >/dev/null
    end_server
    check "and it is in the image" qemu-img check -q "$work/image.qcow2"
    written() { [ "$(stat -c %s "$work/image.qcow2")" -gt 4000000 ]; }
    check "which has grown" written
else
    skip "QEMU's server" "qemu-nbd isn't there (scripts/setup test)"
fi
finish
