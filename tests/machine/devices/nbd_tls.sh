#!/bin/sh
# test: quick kvm
# Disks of NBD servers over TLS, with certificates and with keys: used, refused, lost and back again.
. tests/lib/machine.sh

if ! command -v nbdkit >/dev/null || ! command -v openssl >/dev/null; then
    skip_all "NBD over TLS" "nbdkit or openssl isn't there (scripts/setup test)"
fi
end_server() {
    [ -s "$work/nbd.pid" ] && kill_and_await "$(cat "$work/nbd.pid")" # the next server uses the same port
    rm -f "$work/nbd.pid"
}
at_exit 'end_server'
passed() { [ "$(ferry logs "$1" | grep -c 'test=blk .*result=pass')" -ge "$2" ]; }
says_log() { ferry logs --vmm "$1" | grep -q "$2"; }
loop_count() { ferry logs "$1" | sed -n 's/.*blk loop requests=\([0-9]*\) .*/\1/p' | tail -n 1; }
more_loops() { [ "$(loop_count "$1")" -gt "${2:-0}" ]; }

. tests/lib/disk_certificates.sh
make_ca pki
make_certificate pki server
make_certificate pki client
make_ca other
make_certificate other client
mkdir "$work/anonymous"
cp "$work/pki/ca-cert.pem" "$work/anonymous/"

port=$(shuf -i 20000-29999 -n 1)
truncate -s 32M "$work/disk.img"
serve() { # ARGUMENT...
    nbdkit --ipaddr 127.0.0.1 --port "$port" --pidfile "$work/nbd.pid" "$@" --filter=cache file "$work/disk.img" cache=writeback
}
serve_tls() { serve --tls=require --tls-certificates="$work/pki" --tls-verify-peer; }
disk="nbds://127.0.0.1:$port/?tls-certificates=$work"
start() { ferry run --name none --detach --kernel "$GUEST" --memory 32M --disk "$1"; }

check "a server with TLS" serve_tls
check "a machine with its disk" run secure "blk mode=loop size=4M seconds=0 exit=none" --disk "$disk/pki"
check "uses it" await more_loops secure
check "the server is killed" end_server
check "which is noticed" await says_log secure "I/O is on hold"
check "the server returns" serve_tls
check "the machine has a new connection" await says_log secure ": reconnected"
before=$(loop_count secure)
check "and its guest goes on" await more_loops secure "$before"
check "without an error" eval '! ferry logs secure | grep -q result=fail'
ferry kill secure >/dev/null
says "another CA's server is refused" 1 "*TLS *certificate*" start "$disk/other"
says "a client without a certificate is refused" 1 "*TLS *certificate*" start "$disk/anonymous"
says "a directory without certificates" 1 "*read CA certificate '$work/none/ca-cert.pem'*No such file*" start "$disk/none"
says "a relative path" 2 "*nbds://HOST*" start "nbds://127.0.0.1/?tls-certificates=pki"
says "a server needs TLS for all" 1 "*" start "nbd://127.0.0.1:$port/"
end_server

if command -v qemu-nbd >/dev/null; then
    check "QEMU's server with TLS" qemu-nbd --fork --persistent --pid-file "$work/nbd.pid" --bind 127.0.0.1 --port "$port" \
        --format raw --object "tls-creds-x509,id=tls,endpoint=server,verify-peer=yes,dir=$work/pki" --tls-creds tls "$work/disk.img"
    check "a machine with its disk" run qemu "blk exit=none" --disk "$disk/pki"
    check "uses it" await passed qemu 1
    ferry kill qemu >/dev/null
    end_server
fi

check "a server without TLS" serve
says "isn't used with it" 1 "*doesn't support TLS*nbd://*" start "$disk/pki"
end_server

echo "alice:$(openssl rand -hex 32)" >"$work/keys"
sed 's/:.*/:00112233445566778899aabbccddeeff/' "$work/keys" >"$work/wrong-keys"
check "a server with keys" serve --tls=require --tls-psk="$work/keys"
check "a machine with the key" run keyed "blk exit=none" --disk "nbds://alice@127.0.0.1:$port/?tls-psk-file=$work/keys"
check "uses the disk" await passed keyed 1
in_machine() { printf %s "$2" | build/tests/machine/migrate/find_in_memory "$(ferry ps --format json | jq '.[0].pid')" "$1"; }
secret=$(cut -d : -f 2 "$work/keys")
check "its process has the name of the key's file" [ "$(in_machine - "$work/keys")" -gt 0 ]
check "but not the key" [ "$(in_machine "$secret") $(in_machine - "$secret")" = "0 0" ]
ferry kill keyed >/dev/null
says "another key is refused" 1 "*TLS *" start "nbds://127.0.0.1:$port/?tls-psk-file=$work/wrong-keys"
says "another user has none" 1 "*no key for user bob*" start "nbds://bob@127.0.0.1:$port/?tls-psk-file=$work/keys"
finish
