#!/bin/sh
# test: soak namespaces alone
# So many client hosts that they need more than 1,024 connections. One of them can't take those of the others.
# They all start at the same time, and don't flood a leader that is slow. Their threads would starve other tests.
security=
. tests/lib/hosts.sh
[ "$(ulimit -H -n)" = unlimited ] || [ "$(ulimit -H -n)" -ge 10000 ] || skip_all "the whole script" "too few open files are allowed"
lease_times="--lease 120s --deadline 100s --stop 1s --renew 10s"
election_times=
await_seconds=240 # for a thousand TLS handshakes

check "a cluster comes up" hosts_start 1
ip netns exec "$net-hub" "$build/performance/simulated_hosts" "$work/simulated" 0 300 boot "$(addresses)" \
    "$work/data1/tls" >"$work/ready" 2>"$work/simulated-log" &
simulator=$!
at_exit 'kill -KILL $simulator'
until [ -s "$work/ready" ] || ! kill -0 "$simulator"; do
    sleep 0.5
done
check "300 client hosts join" await hosts_alive 301

connections_are() { # COMPARISON NUMBER
    test "$(ip netns exec "$net-1" ss -Htn state established src "$(member_address 1)" | wc -l)" "$@"
}
check "each keeps its four connections" await connections_are -ge 1200

# Each new connection costs a TLS handshake. If hosts made more of them when the leader is slow, it would never recover.
connections_made() {
    hub awk '/^Tcp: [0-9]/ {print $6}' /proc/net/snmp
}
before=$(connections_made)
ferryd_stop 1
sleep 20 # in which each host asks for something again and again
made=$(($(connections_made) - before))
ferryd_continue 1
echo "# $made new connections"
check "while the leader doesn't answer, no connection is replaced more than once" test "$made" -le 1200
check "and then each host has its four again" await connections_are -ge 1200

# The limit is 1,024 + 8 x 300. The host gets a third of what the others leave.
crowd_start "$(member_address 1)" 1000 --tls --host "$work/simulated/0/tls"
check "a host that asks for 1,000 more gets its share" await connections_are -ge 1800
check "and no more" await connections_are -le 2000
crowd_end
check "no host has lost its lease" hosts_alive 301
passing || tail "$work/simulated-log" | sed 's/^/# /'
finish
