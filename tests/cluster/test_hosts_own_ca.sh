#!/bin/sh
# test: check namespaces leases
# A cluster with certificates of an existing CA: no host accepts the old files of a removed one.
. tests/lib/hosts.sh

mkdir -p "$work/traces"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj "/CN=own CA" -keyout "$work/ca.key" \
    -out "$work/ca.pem" 2>/dev/null
certificate() { # NAME
    mkdir -p "$work/$1"
    cp "$work/ca.pem" "$work/$1/ca.pem"
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" -keyout "$work/$1/key.pem" \
        -out "$work/csr" 2>/dev/null
    openssl x509 -req -in "$work/csr" -CA "$work/ca.pem" -CAkey "$work/ca.key" -CAcreateserial -days 2 \
        -out "$work/$1/cert.pem" 2>/dev/null
}
boot() { # HOST CERTIFICATE OPTION...
    one=$1
    security="--tls-cert $work/$2/cert.pem --tls-key $work/$2/key.pem --tls-ca $work/$2/ca.pem"
    shift 2
    host_boot "$one" "$@"
}
for i in 1 2 3 4; do
    certificate "c$i"
done
certificate spare
network_start 4
members=1
boot 1 c1 --bootstrap
# shellcheck disable=SC2086
await on 1 cluster init $lease_times >/dev/null 2>&1
members=4
boot 2 c2 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
check "a host joins by its certificate and a token" await hosts_alive 2
ferryd_kill 2
cp -r "$work/data2" "$work/copy2"
ferryd_start 2
check "and is there again" await hosts_alive 2
boot 3 c3 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
check "another" await hosts_alive 3
boot 4 c4 --join "$(on 1 cluster token --quiet)@$(member_address 1)" --role client
check "and a client host" await hosts_alive 4

# ---- a new certificate ----
before=$(ferryd_pid 2)
certificate new
cp "$work/new/cert.pem" "$work/c2/cert.pem"
check "a certificate without its key isn't used" await grep -q "keeping the old one" "$work/log2"
cp "$work/new/key.pem" "$work/c2/key.pem"
check "with it, the host shows the new one" await grep -q "loaded the new certificate" "$work/log2"
shown() { # HOST: the name in the certificate that it shows to clients
    hub openssl s_client -connect "$(member_address "$1")" -cert "$work/c1/cert.pem" -key "$work/c1/key.pem" </dev/null 2>/dev/null |
        openssl x509 -noout -subject | grep -q "CN *= *new"
}
check "to new connections" shown 2
check "without a restart" test "$(ferryd_pid 2)" = "$before"
check "and is in the cluster as before" await hosts_alive 4

as() { # DIRECTORY HOST-ASKED STORE-COMMAND...
    directory=$work/$1
    asked=$2
    shift 2
    hub "$ferry" cluster store "$@" --store "$(member_address "$asked")" --timeout 5s --tls-cert "$directory/cert.pem" \
        --tls-key "$directory/key.pem" --tls-ca "$directory/ca.pem"
}
lines() { # HOST-ASKED PROTOCOL LINES
    hub "tests/cluster/tls_lines.py" "$(member_address "$1")" "$2" "$work/c3" --lines "$3"
}
check "a copy of a host's certificate reads the store" quiet as c3 1 get ferry/settings
lines 1 ferry-control/1 0 </dev/null >"$work/held" 2>&1 &
holder=$!
check "and speaks the client protocol" await grep -q hello "$work/held"

power_off 3
removed() {
    on 1 cluster remove h3 2>/dev/null
}
check "the host is removed" await removed
for i in 1 2; do
    refused() {
        refuses "permission denied.*requires a certificate" as c3 "$i" get ferry/settings
    }
    check "then member $i refuses its certificate" await refused
done
check "who was there by it is cut off" wait "$holder"
no_lines() { # HOST PROTOCOL
    lines "$1" "$2" 1 </dev/null | grep -q '"refused".*its host was removed from the cluster'
}
check "the client protocol refuses it, and says why" no_lines 2 ferry-control/1
check "a client host too" await no_lines 4 ferry-stream/1
# With its old directory, and as another member.
boot 3 c3
told_gone() {
    grep -q "this member was removed from the cluster" "$work/log3"
}
check "its ferryd hears that it was removed" await told_gone
power_off 3
rm -rf "$work/data3"
mv "$work/copy2" "$work/data3"
boot 3 c3
refused_as_member() {
    grep -q "peer connection from 10.77.0.3:.*its host was removed" "$work/log1" "$work/log2"
}
check "nor is its certificate good for another member" await refused_as_member
power_off 3
rm -rf "$work/data3"
: >"$work/log3"
boot 3 c3 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
not_admitted() {
    grep -q "denied\|token is invalid" "$work/log3"
}
check "by a token it doesn't come in either" await not_admitted
power_off 3
boot 3 spare --join "$(on 1 cluster token --quiet)@$(member_address 1)"
check "with a new certificate it does" await hosts_alive 4
check "other hosts' are as good as before" quiet as c2 1 get ferry/settings

# One certificate for two hosts: it stays good for the other one.
power_off 3
check "it is removed again" await removed
rm -rf "$work/data3"
boot 3 c2 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
check "a host may have the same certificate as another" await hosts_alive 4
power_off 3
check "that host is removed" await removed
check "the other one's is good nevertheless" quiet as c2 1 get ferry/settings

# A host that leaves needs its certificate until its member is removed.
check "a host leaves" await on 1 cluster leave
has_left() { ! ferryd_runs 1 && [ -e "$work/data1/left" ]; }
check "its member is removed, and its ferryd ends" await has_left
check "the refusal was stored before that" test -n "$(as c2 2 get ferry/refused/ --prefix | grep '"member"')"
check "then its certificate is refused" await refuses "permission denied.*requires a certificate" as c1 2 get ferry/settings
check "and the other voter goes on" await quiet as c2 2 put after leave
finish
