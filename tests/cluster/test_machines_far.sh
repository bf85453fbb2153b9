#!/bin/sh
# test: quick kvm namespaces
# The console and the logs of a machine on another host, from a host and from a machine that is none.
security=
. tests/lib/hosts.sh

check "two hosts form a cluster" hosts_start 2 1
uuid=$(on 1 vm create web --kernel "$guest" --append "test=idle" --memory 64M --host h2 --wait)
on 1 vm create other --kernel "$guest" --memory 64M --stopped >/dev/null
on 1 cluster client-certificate alice --out "$work/alice" >/dev/null
on 1 cluster client-certificate bob --out "$work/bob" --read-only >/dev/null
far() { # CLIENT COMMAND...
    client=$1
    shift
    FERRY_CLUSTER=$work/$client hub "$ferry" "$@"
}
logged() {
    on 1 vm logs web | grep -q "beat="
}
check "logs come from the host that has the machine" await logged
check "ferry's own too" sh -c "'$ferry' vm logs web --vmm --runtime-dir '$work/run1' | grep -q ."
far_log() { # CLIENT
    far "$1" vm logs web | grep -q "beat="
}
check "also to a client that is no host" far_log alice
check "and to one that may only read" far_log bob
check "which gets no console" refuses "not allowed to call.*vm.console.connect" far bob vm console web
check "the host says what slows it down" sh -c "'$ferry' why web --interval 100ms --runtime-dir '$work/run1' | grep -q ."
far_why() {
    far bob why web --interval 100ms --format json | jq -e '.findings | length > 0' >/dev/null
}
check "also to a client" far_why
on 1 vm console web </dev/null >"$work/console1" 2>&1 &
from_host=$!
far alice vm console web </dev/null >"$work/console2" 2>&1 &
from_afar=$!
far alice vm logs web --follow >"$work/followed" 2>&1 &
follower=$!
printed() { # FILE
    grep -q "beat=" "$work/$1"
}
check "a console is reached from another host" await printed console1
check "and from elsewhere" await printed console2
check "a log is followed" await printed followed
check "a machine that is nowhere has none" refuses "assigned to a host" on 1 vm console other
check "a stream that isn't one is refused" sh -c "echo '{}' | ip netns exec '$net-hub' \
    'tests/cluster/tls_lines.py' '$(member_address 2)' ferry-stream/1 '$work/alice' | grep -q invalid-request"
strange() { # WHAT
    echo "{\"machine\":\"$1\",\"what\":\"log\"}" |
        hub "tests/cluster/tls_lines.py" "$(member_address 2)" ferry-stream/1 "$work/alice" | grep -q "$2"
}
check "so is one of another machine" strange 00000000-0000-4000-8000-000000000000 "not found. It may have moved"
check "or of a path" strange ../../etc invalid-request
check "the host's log names the reader" await grep -q "client 'alice' at .*: console of $uuid" "$work/log2"
on 2 cluster client-revoke alice >/dev/null
check "a client whose certificate is taken back is cut off" wait "$from_afar"
check "also from a log" wait "$follower"
on 1 vm stop web --wait >/dev/null
wait "$from_host"
check "a console ends with its machine" test "$?" = 0
check "its log stays, for other hosts" await logged
check "and for clients" far_log bob
on 1 vm delete web other --wait >/dev/null
check "no machine ran twice" check_traces
# What ferryd started to read logs has exited with them.
no_readers() {
    ! pgrep -f "__stream log $uuid" >/dev/null
}
check "nothing is left of the logs" await no_readers
finish
