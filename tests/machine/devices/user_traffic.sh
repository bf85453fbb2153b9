#!/bin/sh
# test: quick network
# test[limit]: check network -- clients_that_stay chatty_connections forgotten_connections
# test[budget]: soak network -- stalled_downloads
# test[orphan]: soak network -- clients_that_never_read clients_of_an_earlier_run peer_that_never_reads
# test[pause]: soak network -- long_pause
# Real TCP, UDP and DNS through `--net user`, and what its processes may do. This computer's kernel is the guest.
. tests/lib/test.sh
[ -w /dev/net/tun ] || skip_all "traffic through --net user" "needs /dev/net/tun"
chmod 755 "$work"
: >"$work/resolv.conf"
chmod 644 "$work/resolv.conf"
mount --bind "$work/resolv.conf" /etc/resolv.conf
subtests env PYTHONPATH=tests/lib python3 -B tests/machine/devices/user_traffic.py "$build/tests/machine/devices/user_wire" "$@"
finish
