#!/bin/sh
# test: quick network
# What a guest reaches through `--net user`. The host is a network namespace, and so is the network behind it.
. tests/lib/test.sh
chmod 755 "$work"
unshare -n sleep 1000 &
outside=$!
at_exit 'kill $outside'
is_outside() { [ "$(readlink /proc/$outside/ns/net)" != "$(readlink /proc/$$/ns/net)" ]; }
await is_outside || finish
there() { nsenter -t $outside -n "$@"; }

ip link add inner type veth peer name outer netns $outside
ip address add 10.9.0.2/24 dev inner
ip address add 10.20.0.1/24 dev lo # another address of the host
ip address add fd09::2/64 dev inner nodad
ip link set inner up
there ip link set lo up
for address in 10.9.0.1/24 10.9.0.53/24 203.0.113.5/32 169.254.169.254/32 100.100.100.200/32; do
    there ip address add $address dev outer
done
there ip address add fd09::1/64 dev outer nodad
there ip link set outer up
ip route add default via 10.9.0.1
ip route add default via fd09::1
: >"$work/resolv.conf"
chmod 644 "$work/resolv.conf"
mount --bind "$work/resolv.conf" /etc/resolv.conf
subtests python3 tests/machine/devices/user_net.py "$build/tests/machine/devices/user_wire" $outside "$work/resolv.conf"
finish
