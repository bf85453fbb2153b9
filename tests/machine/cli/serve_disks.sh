#!/bin/sh
# test: check kvm network
# Disks of `ferry serve-disks`: only the present owner of a disk can write to it, whatever the last one does.
. tests/lib/machine.sh

if ! command -v nbdkit >/dev/null || ! command -v openssl >/dev/null; then
    skip_all "served disks" "nbdkit or openssl isn't there (scripts/setup test)"
fi
server=
end_server() { # with its connections
    [ -n "$server" ] || return 0
    # shellcheck disable=SC2046 # several numbers
    kill -KILL "$server" $(pgrep -P "$server")
    wait "$server" 2>/dev/null # until then, the server has its port
    server=
}
at_exit 'end_server'

uuid=6f1c2a10-5d3e-4b6a-9c77-0123456789ab
now() { sed 's/ .*//; s/\.//; s/$/0000000/' /proc/uptime; }
# lease EPOCH [,FIELD...]: the option's value, with a deadline that no test reaches.
lease() { echo "uuid=$uuid,epoch=$1,deadline=$(($(now) + 3600000 * 1000000))$2"; }
pid() { ferry ps --format json | jq -r --arg name "$1" '.[] | select(.name == $name) | .pid'; }
loop_count() { ferry logs "$1" | sed -n 's/.*blk loop requests=\([0-9]*\) .*/\1/p' | tail -n 1; }
more_loops() { [ "$(loop_count "$1")" -gt "${2:-0}" ]; }
loops_on() { before=$(loop_count "$1") && await more_loops "$1" "$before"; }
no_errors() { ! ferry logs "$1" | grep -q result=fail; }

. tests/lib/disk_certificates.sh
make_ca pki
make_certificate pki server
make_certificate pki client
make_ca other
make_certificate other client

mkdir "$work/disks"
truncate -s 32M "$work/disks/one"
serve() { # PORT: not in check(), which would lose $server
    : >"$work/served" # the background process may do that only after the next look at the file
    ferry serve-disks "$work/disks" --listen "tls://127.0.0.1:$1" --tls-cert "$work/pki/server-cert.pem" \
        --tls-key "$work/pki/server-key.pem" --tls-ca "$work/pki/ca-cert.pem" >"$work/served" 2>&1 &
    server=$!
}
serves() { cat "$work/served" && grep -q '^serving' "$work/served"; }
serve 0
check "a server" await serves
port=$(sed -n 's/^serving.*:\([0-9]*\)$/\1/p' "$work/served")
disk="ferry://127.0.0.1:$port/one?tls-certificates=$work/pki"
loop="blk mode=loop size=4M seconds=0 exit=none"

says "a machine without a cluster can't write" 1 "*only a cluster's machine can write*" run free "$loop" --disk "$disk"
says "a host with another CA has no access" 1 "*TLS*" run m "$loop" --disk "ferry://127.0.0.1:$port/one?tls-certificates=$work/other" --lease "$(lease 5 ,new-disks)"
says "there is no other disk" 1 "*two*No such file*" run m "$loop" --disk "ferry://127.0.0.1:$port/two?tls-certificates=$work/pki" --lease "$(lease 5 ,new-disks)"
says "nor any outside of the directory" 2 "*ferry://HOST*" run m "$loop" --disk "ferry://127.0.0.1:$port/../one?tls-certificates=$work/pki" --lease "$(lease 5 ,new-disks)"
check "a managed machine" run m "$loop" --disk "$disk" --lease "$(lease 5 ,new-disks)"
check "uses the disk" loops_on m
check "which has its epoch" [ -s "$work/disks/one.epoch" ]
end_server
serve "$port"
check "the server ends and returns" await serves
check "the machine goes on" loops_on m

stopped=$(pid m)
kill -STOP "$stopped"
FERRY_RUNTIME_DIR=$work/next
check "while it is stopped, its successor takes the disk" run m "$loop" --disk "$disk" --lease "$(lease 6)"
check "and writes" loops_on m
kill -CONT "$stopped"
check "the old one returns, and the new one goes on" loops_on m
# Not by the guest's own count: its next line would have the requests from before the signal.
old_writes() { ferry stats m --runtime-dir "$work/run" --format json | jq -e '.devices[] | select(.id == "disk0") | .latency.writes.count'; }
written=$(old_writes)
check "while the new one writes" loops_on m
check "the old one makes no progress" [ "$(old_writes)" -eq "$written" ]
check "nothing that the new one wrote was changed" no_errors m
ferry kill m >/dev/null
FERRY_RUNTIME_DIR=$work/run
ferry kill m >/dev/null
says "the old epoch has lost the disk" 1 "*later owner (epoch 6*" run old idle --disk "$disk" --lease "$(lease 5)"
finish
