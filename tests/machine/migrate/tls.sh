#!/bin/sh
# test: quick kvm
# Migrations over TLS: certificates on both sides, on every connection.
. tests/lib/migration.sh

if ! command -v openssl >/dev/null; then
    skip_all "migrations over TLS" "no openssl to make certificates with"
fi
make_ca ca
make_ca other
make_certificate hosta ca
make_certificate hostb ca
make_certificate unknown other

# receive_tls HOST [OPTION]...
receive_tls() {
    receive_scheme=tls
    # shellcheck disable=SC2046 # several words
    receive "$@" $(tls "host$1")
    receive_scheme=tcp
}
# go FROM [OPTION]...: to $place, with FROM's certificate, or that of $as.
as=
go() {
    from=$1
    shift
    # shellcheck disable=SC2046
    at "$from" ferry migrate p "$place" --downtime 3s $(tls "${as:-host$from}") "$@"
}
holds_at() {
    at "$1" ferry pause p >/dev/null && pattern_holds "$1" p && at "$1" ferry resume p >/dev/null
}

# number KEY priv|pub: that number of a key, 32 bytes of it.
number() {
    openssl ec -in "$work/$1.key" -text -noout 2>/dev/null |
        awk -v part="$2:" '/^[^ ]/ { on = $1 == part; next } on { gsub(/[ :]/, ""); printf "%s", $0 }' | tail -c 64
}
# How often it is in the memory of the machine on HOST.
in_memory() { # HOST KEY priv|pub
    build/tests/machine/migrate/find_in_memory "$(at "$1" ferry ps --format json | jq '.[0].pid')" "$(number "$2" "$3")"
}

at a run p "pattern size=1M rate=50" >/dev/null
find_parts a p
receive_tls b
check "a machine migrates" go a
check "its certificate is in its memory" [ "$(in_memory b hostb pub)" -gt 0 ]
check "but not the key" [ "$(in_memory b hostb priv)" = 0 ]
check "with its memory" holds_at b
receive_tls a
check "and back, over 4 connections" go b --streams 4
check "with its memory again" holds_at a
receive_tls b
says "a target with the certificate of another host is refused" 1 "*doesn't match --tls-name*" go a --tls-name hosta.example
check "nor is it in that of a source" [ "$(in_memory a hosta priv)" = 0 ]
check "one with the right one isn't" go a --tls-name hostb.example
check "and has the machine" holds_at b

# ---- just that one ----
digest() { # CERTIFICATE
    echo "sha256:$(openssl x509 -in "$work/$1.pem" -outform DER | sha256sum | cut -d' ' -f1)"
}
receive_tls a --tls-peer "$(digest hosta)"
says "a source with another certificate than the expected one gets that error" 1 "*unexpected TLS certificate*" go b
kill "$receiver"
receive_tls a --tls-peer "$(digest hostb)"
check "one with that one is let in" go b --streams 2
receive_tls b
check "and back" go a
says "what is expected is a digest" 2 "*sha256:DIGEST*" at a ferry receive --listen tls://127.0.0.1:0 --tls-peer hostb \
    --tls-cert "$work/hosta.pem" --tls-key "$work/hosta.key" --tls-ca "$work/ca.pem"

# ---- others ----
receive_tls a
as=unknown
says "a source with another CA's certificate is refused" 1 "*TLS*" go b
as=
says "a source that says nothing of TLS" 1 "*" at b ferry migrate p "tcp://${place#tls://}"
head -c 100000 /dev/urandom | socat -t 5 - "TCP:${place#tls://}" >/dev/null 2>&1
check "the machine runs on, whole" holds_at b
check "the target waits on, and takes it from whom it should" go b
check "it is whole there" holds_at a
receive_scheme=tls
# shellcheck disable=SC2046
receive b $(tls unknown other)
says "a target with another CA's certificate" 1 "*TLS*untrusted CA*" go a
kill "$receiver"
receive_scheme=tcp
receive b
place=tls://${place#tcp://}
says "a target that knows nothing of TLS" 1 "*both hosts use tls://*" go a
kill "$receiver"
check "the machine runs on, whole" holds_at a

# ---- the end of the link: the question goes by TLS too ----
PATH=$DEFECTS:$PATH FERRY_FAILURE_POINT=target-before-start:cut receive_tls b
check "a cut after COMMIT" go a
check "it runs where it should" holds_at b

# ---- a receiver that stays ----
receive_tls b --keep
for name in first second; do
    at a run "$name" idle >/dev/null
    # shellcheck disable=SC2046
    check "a receiver that stays takes the $name machine" \
        at a ferry migrate "$name" "$place" --downtime 3s --streams 2 $(tls hosta)
done
kill "$receiver"

# ---- on the way ----
# carry SCHEME: a machine migrates from a to b through a proxy that keeps what came by.
carry() {
    run_name=proxied$1
    at a run "$run_name" idle >/dev/null || return
    if [ "$1" = tls ]; then receive_tls b; else receive b; fi
    proxy=$(mktemp -u "$work/proxy.XXXXXX")
    socat -d -d -r "$proxy" "TCP-LISTEN:0,bind=127.0.0.1,reuseaddr,fork,backlog=32" "TCP:${place#*://}" 2>"$proxy.log" &
    echo $! >>"$work/receivers"
    await grep -q 'listening on' "$proxy.log"
    port=$(sed -n 's/.*listening on .*:\([0-9]*\)$/\1/p' "$proxy.log" | head -1)
    # shellcheck disable=SC2046
    at a ferry migrate "$run_name" "$1://127.0.0.1:$port" --downtime 3s $([ "$1" = tcp ] || tls hosta) >"$work/output" 2>&1 ||
        { cat "$work/output" "$heard"; return 1; }
    found=$(grep -ac "$run_name" "$proxy")
}
carry tcp
check "plain, everybody on the way reads along" [ "$found" -gt 0 ]
carry tls
check "over TLS it can't be read" [ "$found" = 0 ]

# ---- the command line ----
says "tls:// wants certificates" 2 "*--tls-cert*" at a ferry receive --listen tls://127.0.0.1:0
# shellcheck disable=SC2046
says "and they want tls://" 2 "*tls://*" at a ferry receive --listen tcp://127.0.0.1:0 $(tls hosta)
says "migrate as well" 1 "*--tls-cert*" at b ferry migrate p tls://127.0.0.1:1
# shellcheck disable=SC2046
says "and the other way round" 1 "*tls://*" at b ferry migrate p tcp://127.0.0.1:1 $(tls hostb)
says "a file that isn't there" 1 "*nowhere*No such file*" at b ferry migrate p tls://127.0.0.1:1 \
    --tls-cert "$work/nowhere" --tls-key "$work/hostb.key" --tls-ca "$work/ca.pem"
says "a key of another certificate" 1 "*TLS*" at b ferry migrate p tls://127.0.0.1:1 \
    --tls-cert "$work/hostb.pem" --tls-key "$work/hosta.key" --tls-ca "$work/ca.pem"
says "a CA file without one" 2 "*TLS*CA*" at a ferry receive --listen tls://127.0.0.1:0 \
    --tls-cert "$work/hosta.pem" --tls-key "$work/hosta.key" --tls-ca "$work/hosta.key"
for listen in 0.0.0.0 127.0.0.1; do
    says "without TLS a token is wanted" 2 "*tls://*--token*--insecure*" at a ferry receive --listen tcp://$listen:0
done
says "a token is for one machine" 2 "*single-use token*" at a ferry receive --listen tcp://127.0.0.1:0 --keep --token auto

# ---- tokens stay out of the process list ----
is_listed() { ps -eww -o args | grep -qFf "$work/token"; }
openssl rand -hex 16 >"$work/token"
at a run hidden idle >/dev/null
receive b --token="$(cat "$work/token")=padding"
check "the receiver's token is hidden" not is_listed
check "the source reads the token from a pipe" eval 'sed "s/$/=padding/" "$work/token" | at a ferry migrate hidden "$place" --token-file /dev/stdin'
check "the machine that arrived doesn't show the token either" not is_listed
receive a --token-file "$work/token"
says "a receiver requires the token in its file" 1 "*token*" at b ferry migrate hidden "$place" --token wrong
check "and accepts that token" at b ferry migrate hidden "$place" --token "$(cat "$work/token")"
check "without printing it" not grep -qFf "$work/token" "$heard"
says "an empty token file is rejected" 2 "*first line of '/dev/null' is empty*" at a ferry receive --listen tcp://127.0.0.1:0 --token-file /dev/null
finish
