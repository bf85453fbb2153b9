#!/bin/sh
# test: quick namespaces
# Members and clients by TLS: certificates of the cluster's CA are let in, others and plain text aren't.
. tests/lib/members.sh

key="ec -pkeyopt ec_paramgen_curve:P-256"
make_ca() {
    # shellcheck disable=SC2086
    openssl req -x509 -newkey $key -nodes -days 2 -subj "/CN=$1" -keyout "$work/$1.key" \
        -out "$work/$1.pem" 2>/dev/null
}
make_certificate() { # name CA [key [expired]]
    # shellcheck disable=SC2086
    openssl req -newkey ${3:-$key} -nodes -subj "/CN=$1" -keyout "$work/$1.key" -out "$work/$1.csr" 2>/dev/null
    echo "subjectAltName = DNS:store.example" >"$work/names"
    if [ -n "$4" ]; then # openssl x509 of Debian 12 can't date certificates back, openssl ca can
        mkdir -p "$work/ca.d"
        : >"$work/ca.d/index"
        echo 01 >"$work/ca.d/serial"
        cat >"$work/ca.d/conf" <<EOF
[ca]
default_ca = this
[this]
database = $work/ca.d/index
serial = $work/ca.d/serial
new_certs_dir = $work/ca.d
default_md = sha256
policy = any
[any]
commonName = supplied
EOF
        openssl ca -batch -config "$work/ca.d/conf" -cert "$work/$2.pem" -keyfile "$work/$2.key" \
            -startdate 20200101000000Z -enddate 20200102000000Z -in "$work/$1.csr" \
            -out "$work/$1.pem" -notext 2>/dev/null
        return
    fi
    openssl x509 -req -in "$work/$1.csr" -CA "$work/$2.pem" -CAkey "$work/$2.key" -CAcreateserial \
        -extfile "$work/names" -days 2 -out "$work/$1.pem" 2>/dev/null
}
make_ca ca
make_ca other
make_certificate member ca
make_certificate unknown other

network_start 2
members=2
tls() { # certificate
    echo "--tls-cert $work/$1.pem --tls-key $work/$1.key --tls-ca $work/ca.pem"
}
as() { # certificate, then a store command
    certificate=$1
    shift
    # shellcheck disable=SC2046
    hub "$ferry" cluster store "$@" --store "$(member_address 1)" --timeout 2s $(tls "$certificate")
}
# shellcheck disable=SC2046
member_start 1 --bootstrap $(tls member)
member_in() {
    as member put key value >/dev/null 2>&1
}
check "a certificate of the CA is let in" await member_in
client_in() {
    as client get key >/dev/null
}
for kind in "ec -pkeyopt ec_paramgen_curve:P-384" rsa:2048 ed25519; do
    make_certificate client ca "$kind"
    check "and so is one with a key of the kind $kind" client_in
done
make_certificate client ca rsa:1024
weak_out() {
    ! client_in 2>/dev/null
}
check "a key that is too short isn't" weak_out
check "one of another CA isn't, and gets that error" refuses "remote host rejected the TLS" as unknown get key
check "nor is plain text, which gets the reason" refuses "requires TLS.*--tls-cert" \
    hub "$ferry" cluster store get key --store "$(member_address 1)" --timeout 2s
check "also if its length looks like a header of SSL 2" refuses "requires TLS.*--tls-cert" \
    hub "$ferry" cluster store put key "$(printf '%120s' x)" --store "$(member_address 1)" --timeout 10s
# A member may refer to an address that leads to another program from the client's network.
hub timeout 60 python3 -c 'import socket
client, _ = socket.create_server(("10.77.0.254", 7001)).accept()
client.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
while client.recv(4096): pass' 2>/dev/null &
check "an answer of another program is reported with its address" refuses "10.77.0.254:7001 .*belongs to a store member" \
    hub "$ferry" cluster store get key --store 10.77.0.254:7001 --timeout 30s
make_certificate expired ca "$key" expired
check "nor one that has expired" refuses "remote host rejected the TLS" as expired get key
with_ca() { # CA file that the client trusts
    hub "$ferry" cluster store get key --store "$(member_address 1)" --timeout 2s --tls-cert \
        "$work/member.pem" --tls-key "$work/member.key" --tls-ca "$work/$1.pem"
}
check "a client refuses a member of another CA" refuses "untrusted CA" with_ca other
check "a client that asks for a name refuses another one" refuses "doesn't match --tls-name" \
    as member get key --tls-name somebody.else
right_name() {
    [ "$(as member get key --tls-name store.example)" = value ]
}
check "and takes the right one" right_name
plain_member() { # a client with TLS at a member without
    ip netns exec "$net-2" "$ferryd" --store-only --data "$work/plain" --name plain --listen-peer \
        127.0.0.1:7800 --listen-client 127.0.0.1:7801 --insecure --bootstrap >"$work/plain.log" 2>&1 &
    plain=$!
    await grep -q "listening for clients" "$work/plain.log"
    # shellcheck disable=SC2046
    refuses "TLS" ip netns exec "$net-2" "$ferry" cluster store get key --store 127.0.0.1:7801 --timeout 2s \
        $(tls member)
    said=$?
    kill "$plain"
    wait "$plain" 2>/dev/null
    return "$said"
}
check "a client with TLS says so at a member without" plain_member
check "the member's log says who was turned away" grep -q "rejected a client connection from .*: .*TLS" "$work/log1"
still_there() {
    [ "$(as member get key)" = value ]
}
check "the member goes on" still_there

token=$(as member members token)
wrong_ca() {
    # shellcheck disable=SC2046
    ip netns exec "$net-2" "$ferryd" --store-only --data "$work/nobody" --name n --listen-peer \
        10.77.0.2:7800 --listen-client 10.77.0.2:7801 --join "$token@$(member_address 1)" \
        --tls-cert "$work/unknown.pem" --tls-key "$work/unknown.key" --tls-ca "$work/other.pem"
}
check "joining with another CA's files is refused by the token" \
    refuses "doesn't match the cluster that issued the token" wrong_ca
# shellcheck disable=SC2046
member_start 2 --join "$token@$(member_address 1)" $(tls member)
joined() {
    [ "$(as member members --format json | jq '[.[] | select(.role == "voter")] | length')" = 1 ]
}
check "members talk by TLS" await joined
caught_up() {
    # shellcheck disable=SC2046 # several options
    [ "$(hub "$ferry" cluster store get key --stale --store "$(member_address 2)" $(tls member))" = value ]
}
check "and copy what there is" await caught_up
finish
