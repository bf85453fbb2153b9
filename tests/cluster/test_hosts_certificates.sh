#!/bin/sh
# test: quick namespaces
# Hosts' certificates end, and are renewed before.
security="--certificate-lifetime 20s"
. tests/lib/hosts.sh

mkdir -p "$work/traces"
network_start 3
members=3
host_boot 1 --bootstrap
# shellcheck disable=SC2086
await on 1 cluster init $lease_times >/dev/null 2>&1
host_boot 2 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
check "two hosts form a cluster" await hosts_alive 2
host_boot 3 --join "$(on 1 cluster token --quiet)@$(member_address 1)" --role client
check "a client host joins" await hosts_alive 3
ends() { # HOST: when its certificate does
    openssl x509 -noout -enddate -in "$work/data$1/tls/host.pem"
}
for i in 1 2 3; do
    ends "$i" >"$work/ends$i"
    cp -r "$work/data$i/tls" "$work/old$i"
done
other_end() {
    [ "$(ends "$1")" != "$(cat "$work/ends$1")" ]
}
check "a certificate is renewed by whoever has the CA's key" await other_end 1
check "which the other host hasn't" test ! -e "$work/data2/tls/ca.key"
check "it gets a new one nevertheless" await other_end 2
check "for the same key" cmp -s "$work/data2/tls/host.key" "$work/old2/host.key"
check "and so does the client host" await other_end 3
check "which says again what it is" sh -c "openssl x509 -noout -subject -in '$work/data3/tls/host.pem' | grep -q client-host"
old_has_exited() {
    ! openssl x509 -noout -checkend 0 -in "$work/old2/host.pem" >/dev/null
}
check "the old one ends" await old_has_exited
ferryd_kill 2
ferryd_start 2
check "a host that is started then is let in by the new one" await hosts_alive_at 2 3
check "the client host has contact with its new one" quiet on 3 cluster status
as() { # DIRECTORY-OF-CERTIFICATES HOST-ASKED
    ip netns exec "$net-hub" "$ferry" cluster store get a --stale --store "$(member_address "$2")" --timeout 3s --tls-cert \
        "$1/host.pem" --tls-key "$1/host.key" --tls-ca "$1/ca.pem"
}
# Its last second is still one of its life.
check "but not with the old one" await refuses "TLS" as "$work/old2" 1

# ---- errors name the real cause ----

ip netns exec "$net-1" nft add rule inet cut in ip saddr "$subnet.2" tcp dport 7001 reject with tcp reset
says "a leader that can't be reached isn't a lost majority" 1 "*$subnet.1:7001*refused*the leader is unreachable*" on 2 vm ls
heal
ferryd_kill 2
cp "$work/old2/host.pem" "$work/data2/tls/host.pem"
ferryd_start 2
check "the status names a certificate that has expired" await status_warns "host 'h2' is .*certificate is valid from"
check "and so does its own host" await refuses "this host's certificate, which expired" on 2 cluster status
echo "127.0.1.1 new" >"$work/hosts"
says "a new host doesn't listen at a name that means loopback" 1 "*'new' resolves to the loopback address 127.0.1.1*" \
    unshare --mount sh -c 'mount --bind "$0" /etc/hosts && exec timeout 60 "$@"' "$work/hosts" "$ferryd" --data "$work/new" \
    --name new --runtime-dir "$work/new-run" --listen-peer new:7000 --listen-client new:7001

finish
