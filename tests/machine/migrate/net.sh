#!/bin/sh
# test: quick kvm namespaces
# A guest on a tap migrates between two hosts of one network: others reach it where it is.
. tests/lib/migration.sh
. tests/lib/migration_network.sh
skip_all_without_taps

require "two hosts have a network" hosts_start

# UDP echo of the guest: one datagram, and its answer.
echo_answers() { [ "$(echo "$1" | hub socat -t 0.5 - UDP:10.9.0.2:7)" = "$1" ]; }
# All the while: numbers that came back. A datagram of the switch's is answered or lost, never changed.
talk() {
    n=0
    while [ -e "$work/talking" ]; do
        n=$((n + 1))
        answer=$(echo "number $n" | hub socat -t 0.2 - UDP:10.9.0.2:7)
        case $answer in
        "number $n") echo "$n" >>"$work/answered" ;;
        "") ;;
        *) echo "number $n became $answer" >>"$work/wrong" ;;
        esac
    done
}
more_answers() { [ "$(wc -l <"$work/answered")" -gt "$1" ]; }

at a ferry run --name web --detach --kernel "$GUEST" --append "test=net ip=10.9.0.2" --memory 32M --net tap=tap0 >/dev/null
check "the guest answers" await echo_answers before
mac=$(hub ip neighbour show 10.9.0.2 | sed -n 's/.*lladdr \([0-9a-f:]*\).*/\1/p' | tr -d :)

# What leaves the NIC at b, as a network there sees it.
ip netns exec "$net-b" socat -u INTERFACE:tap0,type=3 "CREATE:$work/frames" >/dev/null 2>&1 &
echo $! >>"$work/receivers"
touch "$work/talking" "$work/answered" "$work/wrong"
talk &
talker=$!
await more_answers 5
receive_at b
check "it migrates" at a ferry migrate web "$place" --downtime 1s
answers=$(wc -l <"$work/answered")
check "and goes on answering" await more_answers $((answers + 5))

# The switch would have sent what is for the guest to where it was: until it sent something by itself, and this one
# says nothing of its own.
fdb() { hub bridge fdb show br br0 | grep -qi "$(echo "$mac" | sed 's/../&:/g; s/:$//') dev m$1"; }
check "the switch knows where it is" await fdb b
rarps() {
    od -An -v -tx1 "$work/frames" | tr -d ' \n' | grep -o "ffffffffffff${mac}80350001080006040003${mac}00000000${mac}" | wc -l
}
announced_often() { [ "$(rarps)" -ge 6 ]; }
check "the host has announced it, six times" await announced_often
receive_at a
check "it migrates back" at b ferry migrate web "$place" --downtime 1s
answers=$(wc -l <"$work/answered")
check "and is found again" await more_answers $((answers + 5))
check "by the switch too" await fdb a
rm "$work/talking"
wait $talker
check "no answer was another's" [ ! -s "$work/wrong" ]
sed 's/^/# /' "$work/wrong"

# A paused machine says nothing, and is to be found all the same.
at a ferry pause web >/dev/null
# Nobody repeats a datagram, so the one that waits at the source's tap must go along.
hub ip neighbour replace 10.9.0.2 lladdr "$(echo "$mac" | sed 's/../&:/g; s/:$//')" dev br0
ip netns exec "$net-hub" python3 -c 'import socket
client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
client.sendto(b"has waited", ("10.9.0.2", 7))
print("sent", flush=True)
print(client.recv(100).decode())' >"$work/waiting" &
echo $! >>"$work/receivers"
await grep -q sent "$work/waiting"
hub bridge fdb del "$(echo "$mac" | sed 's/../&:/g; s/:$//')" dev ma master 2>/dev/null
receive_at b
check "a paused machine migrates" at a ferry migrate web "$place"
check "the switch knows it" await fdb b
at b ferry resume web >/dev/null
check "it answers" await echo_answers after
check "also what had arrived at the source" await grep -q "has waited" "$work/waiting"

# A machine that continues immediately isn't announced where it no longer is.
receive_at a
check "there" at b ferry migrate web "$place" --downtime 1s
receive_at b
check "and back at once" at a ferry migrate web "$place" --downtime 1s
check "it is found" await echo_answers again
check "the switch is right" fdb b
finish
