#!/bin/sh
# test: quick kvm namespaces
# A migration without options gets through firewalls that limit connections, and says what it waits for.
. tests/lib/separate_hosts.sh

admit() { # HOST COUNT reject|drop: so many new connections from now on
    ip netns exec "$net-$1" nft -f - <<END
flush ruleset
table inet firewall {
    chain input {
        type filter hook input priority 0;
        iif eth0 tcp flags == syn limit rate over 1/day burst $2 packets counter $3
    }
}
END
}
has_refused() { ! ip netns exec "$net-$1" nft list ruleset | grep -q "counter packets 0 "; } # HOST
connections() { ip netns exec "$net-1" ss -tnoH state established dst 10.9.0.2; }
has_connections() { [ "$(connections | wc -l)" -ge 2 ]; }
has_no_trace() { [ ! -e "$work/2/web" ] && [ ! -e "$work/2/.run-web" ]; }
require "the hosts have a network" separate_hosts_start
require "a machine runs" on 1 run "$GUEST" --name web --detach --memory 64M --append "test=pattern size=16M fill=random rate=1"
find_parts 1 web

require "a slow migration begins" on 1 migrate web 2 --bandwidth 100K --detach
await has_connections
check "its connections have keepalive probes, so that a firewall doesn't forget the idle ones" \
    await eval '[ "$(connections | grep -c keepalive)" -ge 2 ]'
on 1 migrate web --cancel >/dev/null
check "a migration that has failed leaves nothing in the target's runtime directory" await has_no_trace

# Each of these rounds is long enough for a trial of more connections.
ip netns exec "$net-1" tc qdisc add dev eth0 root tbf rate 60mbit burst 64k latency 50ms
for verdict in reject drop; do
    admit 2 2 $verdict
    on 2 receive --listen tcp://10.9.0.2:7000 --token a-token-for-this-test --detach >/dev/null
    check "the machine migrates with the connections that a firewall doesn't $verdict" \
        on 1 migrate web tcp://10.9.0.2:7000 --token a-token-for-this-test --downtime 10s
    check "although it has wanted more" has_refused 2
    # The first one only tries the way.
    admit 1 "$([ $verdict = reject ] && echo 1 || echo 2)" reject
    check "connections that a firewall refuses go through the SSH login" on 2 migrate web 1 --downtime 10s
done
on 1 pause web >/dev/null
check "no page is lost" pattern_holds 1 web

printf '#!/bin/sh\nexec sleep 600\n' >"$work/fake-ssh/ssh"
says "a login that hangs is reported" 1 "*waiting for SSH login to '2'*timed out*" on 1 migrate web 2 --timeout 6s
on 1 kill web >/dev/null
finish
