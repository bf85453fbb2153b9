#!/bin/sh
# test: check namespaces
# Requests in numbers, sizes and at moments that our own clients avoid.
. tests/lib/members.sh
election=1s-1500ms # a leader that is cut off takes requests for that long

requests() {
    hub python3 "$root/tests/cluster/store_requests.py" "$@"
}

require "a cluster of three comes up" cluster_start 3

# Leaves writes outstanding at a leader that is cut off, and makes it lead again. Their places in its
# log, and beyond, are others' by then.
mkfifo "$work/go"
another_leads() {
    now=$(leader)
    [ -n "$now" ] && [ "$now" != "$one" ]
}
leads_again() {
    [ "$(leader)" = "$one" ] || { store move-leader "m$one" >/dev/null 2>&1 && false; }
}
strand_writes() {
    one=$(leader)
    requests outstanding "$(member_address "$one")" "$work/go" 40 >"$work/outstanding" &
    asker=$!
    await grep -q connected "$work/outstanding"
    isolate "$one"
    echo >"$work/go"
    await another_leads
    heal
    wait "$asker"
    # On a busy machine it may have given up its leadership before they came: then once more.
    ! grep -q "no leader" "$work/outstanding"
}
check "writes are outstanding at a leader that is cut off" await strand_writes
check "all are answered: they were not done" grep -qx "40 not leader" "$work/outstanding"
check "it leads again" await leads_again
answered() {
    for i in 1 2 3 4 5; do
        hub "$ferry" cluster store put "again$i" yes --store "$(member_address "$one")" --timeout 20s >/dev/null ||
            return 1
    done
}
check "and what it commits is answered" answered

# Large answers that the client doesn't read.
one=$(leader)
term() {
    hub "$ferry" cluster store status --store "$(member_address "$one")" --format json | jq .term
}
before=$(term)
requests unread "$(member_address "$one")" "$work/go" 400 >"$work/unread" &
asker=$!
await grep -q unread "$work/unread"
others_write() {
    for i in 1 2 3 4 5 6 7 8; do
        store put "beside$i" yes >/dev/null || return 1
    done
}
check "others write while 400 large answers are left unread" others_write
memory_is_bounded() { # the most that it ever had
    peak=$(awk '/^VmHWM/ { print int($2 / 1024) }' "/proc/$(member_pid "$one")/status")
    [ "$peak" -lt 160 ] || { echo "# $peak MiB" && return 1; }
}
check "which costs the leader little memory" memory_is_bounded
echo >"$work/go"
wait "$asker"
check "all come when they are read" grep -qx "400 done" "$work/unread"
requests large "$(member_address "$one")" >"$work/large"
check "a transaction that reads too much is refused" grep -qx "reads alone: too large" "$work/large"
check "one that also writes is answered" grep -qx "beside a write: done" "$work/large"
# The events of one revision are sent together, and these don't fit into a frame.
removed=$(requests remove "$(member_address "$one")")
check "a watch isn't stuck at a revision that is too large" refuses "compacted" \
    timeout 60 ip netns exec "$net-hub" "$ferry" cluster store watch many --prefix --revision "$removed" \
    --store "$(member_address "$one")"
same_term() {
    [ "$(term)" = "$before" ]
}
check "and it led all the time" same_term

# A cluster of its own, in which the next heartbeat is far enough.
network_add 4
members=4
member_start 4 --bootstrap --heartbeat 2s --election 4s-4s
alone() {
    hub "$ferry" cluster store put ready yes --store "$(member_address 4)" --timeout 20s >/dev/null
}
check "a member alone takes writes" alone
check "a patch only fits the request before it, and stays within that" \
    test "$(requests patches "$(member_address 4)")" = "invalid invalid invalid invalid invalid done done"
check "and is that request with other bytes" \
    test "$(hub "$ferry" cluster store get patched --store "$(member_address 4)")" = c
check "a host's renewal waits for the next write" await requests renewal "$(member_address 4)"
finish
