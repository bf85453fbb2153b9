#!/bin/sh
# test: check namespaces leases
# A client host keeps spare connections to the members, so that its lease survives a change of the leader while a
# thousand other hosts wait for their handshakes. Here it gets no new connection at all.
security=
. tests/lib/hosts.sh
lease_times="--lease 5s --deadline 3800ms --stop 500ms --renew 400ms"

hosts_start 3 3 || exit 1
members=4
network_add 4
host_boot 4 --role client --join "$(on 1 cluster token --quiet)@$(member_address 1)"
check "a client host joins" await hosts_alive 4

# The number of the host whose member leads.
leading() {
    on 1 cluster status --format json 2>/dev/null | jq -r '.members[] | select(.role == "leader") | .name' | tr -d h |
        grep .
}
# One that has only just been opened may be on its way to the leader.
has_spares() {
    lead=$(leading) || return 1
    for i in 1 2 3; do
        [ "$i" = "$lead" ] || ip netns exec "$net-4" ss -Htni state established dst "$(member_address "$i")" |
            grep -q 'lastsnd:[0-9]\{4\}' || return 1
    done
}
renewed_at() { # the revision, as a living member has it
    "$ferry" cluster store get ferry/renewals/h4 --store "unix:$work/run$((lead % 3 + 1))/.store.sock" --format json \
        --stale 2>/dev/null | jq -r '.. | .mod_revision? // empty' | grep .
}
note_renewal() { before=$(renewed_at); }
renews() {
    now=$(renewed_at) && [ "$now" -gt "$before" ]
}
goes_on() { # the lost leader may have accepted the first two
    for _ in 1 2 3 4; do
        await note_renewal && await renews || return 1
    done
}
refuse_connections() {
    ip netns exec "$net-4" nft add rule inet cut out tcp flags syn drop
}

check "it opens a connection to each member" await has_spares
probes_rarely() { # HOST PEER: TCP's next probe of a connection is more than 30 s away
    ip netns exec "$net-$1" ss -Htno state established dst "10.77.0.$2" |
        grep -Eq 'keepalive,([345][0-9]sec|[0-9]min)'
}
check "it rarely probes them" await probes_rarely 4 $((lead % 3 + 1))
check "nor do the members" await probes_rarely $((lead % 3 + 1)) 4
refuse_connections
ferryd_kill "$lead"
check "the leader is killed: the host renews its lease over a spare connection" goes_on
heal
ferryd_start "$lead"
check "the member comes back" await hosts_alive 4

check "the host opens the missing connection" await has_spares
refuse_connections
isolate "$lead"
check "the leader is lost without a sign: the host renews its lease, too" goes_on
heal
check "then its agent finds the new leader" await quiet on 4 cluster status

# Otherwise a stolen client host could confirm the renewals of others, while the real store fences them.
tls=$work/data4/tls
ip netns exec "$net-4" "$ferryd" --store-only --bootstrap --data "$work/impostor" --name impostor \
    --listen-peer 10.77.0.4:7010 --listen-client 10.77.0.4:7011 \
    --tls-cert "$tls/host.pem" --tls-key "$tls/host.key" --tls-ca "$tls/ca.pem" >"$work/impostor-log" 2>&1 &
impostor=$!
tls=$work/data1/tls
check "a store with the certificate of a client host isn't believed" await refuses "certificate is for a client host" \
    hub "$ferry" cluster store put key value --store 10.77.0.4:7011 --timeout 2s \
    --tls-cert "$tls/host.pem" --tls-key "$tls/host.key" --tls-ca "$tls/ca.pem"
ferryd_kill 4
sed -i '/^member /d' "$work/data4/client-host"
echo "member 10.77.0.4:7011" >>"$work/data4/client-host"
ferryd_start 4
check "nor by a client host that knows no other member" await grep -q "lost contact .* certificate is for a client host" "$work/log4"
check "and its proxy doesn't lead there" refuses "store timed out\|timed out waiting for the store" \
    "$ferry" cluster store members --store "unix:$work/run4/.store.sock" --timeout 1s
kill "$impostor"
finish
