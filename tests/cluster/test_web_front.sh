#!/bin/sh
# test: quick kvm namespaces
# Whoever takes over the web server's front process reaches no key, no file, and no method beyond the tokens that
# clients send. The process starts again when it dies, and ends with ferryd.
security=
. tests/lib/hosts.sh

facts 1 --listen-web 10.77.0.1:8443 --metrics 10.77.0.1:9100
require "a host is a cluster" hosts_start 1
on 1 cluster tenant set acme >/dev/null
on 1 cluster tenant set zeta >/dev/null
for machine in acme/mine zeta/theirs; do
    require "$machine runs" quiet on 1 vm create "${machine#*/}" --tenant "${machine%/*}" --kernel "$guest" \
        --append test=input --memory 32M --wait
done
on 1 cluster token create --role operator --tenant acme --name eva >"$work/eva"
on 1 cluster client-certificate client --out "$work/client" >/dev/null

serves() {
    hub curl -fsS --max-time 60 --cacert "$work/client/ca.pem" --resolve h1:8443:10.77.0.1 -o /dev/null \
        -H "Authorization: Bearer $(cat "$work/eva")" https://h1:8443/v1/machines &&
        hub curl -fsS --max-time 60 -o /dev/null http://10.77.0.1:9100/metrics
}
listener_of() { # PORT
    ip netns exec "$net-1" ss -Hltnp "sport = :$1" | grep -o 'pid=[0-9]*' | sed 's,pid=,,'
}
attack() { # PORT ATTACK
    hub timeout 120 tests/cluster/taken_front.py "$2" "$(listener_of "$1")" "$work" "$ferry"
}
require "both ports answer" await serves
for port in 8443 9100; do
    require "only a front process has port $port" test "$(cat "/proc/$(listener_of $port)/comm")" = ferry-front
    check "it has no key and no file" attack $port keys
    check "and can't open files, connect or touch ferryd" attack $port calls
done
check "the process for metrics gets nothing else, also with a token" attack 9100 only_metrics
check "the web server gets only what its token allows" attack 8443 methods
check "and no signature with which it could pose as the host" attack 8443 signatures
check "ferryd survives malformed requests" attack 8443 garbage

first=$(front_pid 1)
are_gone() { # PID...
    for one; do
        ! grep -qs '^State:.[^Z]' "/proc/$one/status" || return 1
    done
}
# shellcheck disable=SC2086
kill -KILL $first && await are_gone $first
check "killed processes start again" await serves
check "which the log says" grep -q "restarting the web server on 10.77.0.1:8443" "$work/log1"
require "a process leaves its sockets in a channel" attack 8443 lingers
require "the next one gets the port all the same" await serves
check "ferryd ends the console of a revoked token" attack 8443 revoked
second=$(front_pid 1)
ferryd_kill 1
# shellcheck disable=SC2086
check "they end with ferryd" await are_gone $second
finish
