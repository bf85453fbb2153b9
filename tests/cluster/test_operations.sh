#!/bin/bash
# test: check kvm namespaces leases
# Operations: every host knows what has become of a change, even after the loss of the one that began it, and a
# repeated request has no further effect.
. tests/lib/hosts.sh

require "three hosts form a cluster" hosts_start 3

# call HOST METHOD [PARAMS]: the line with the answer
call() {
    printf '{"id": 1, "method": "%s", "params": %s}\n' "$2" "${3:-{\}}" |
        socat -t 20 - "UNIX-CONNECT:$work/run$1/.ferryd.sock" | tail -n 1
}
answers() { # FILTER COMMAND...
    local filter=$1
    shift
    "$@" | jq -e "$filter" >/dev/null
}
operation_is() { # HOST ID STATE
    answers ".result.state == \"$3\"" call "$1" operation.show "{\"id\": \"$2\"}"
}
begin() { # HOST METHOD PARAMS: prints the ID
    call "$@" | jq -r .result.operation
}

on 1 vm create web --wait --kernel "$guest" --append "test=idle" --memory 32M >/dev/null
check "a change returns an operation with the ID of the request" \
    await answers '.result.operation == "stop-1"' call 2 vm.stop '{"name": "web", "request": "stop-1"}'
check "another host knows when it is done" await operation_is 3 stop-1 done
id=$(begin 1 vm.start '{"name": "web"}')
check "a start is done when the machine runs" await operation_is 2 "$id" done
check "which it does" machine_is web running
check "a repeated request has the same answer on another host" \
    answers '.result.operation == "stop-1"' call 3 vm.stop '{"name": "web", "request": "stop-1"}'
check "and no further effect" test "$(machine_field web desired)" = running
check "its operation is still done, whatever the machine does now" operation_is 1 stop-1 done
check "the ID can't be used for another change" \
    answers '.error.code == "exists"' call 1 vm.delete '{"name": "web", "request": "stop-1"}'
check "nor for another machine" \
    answers '.error.code == "exists"' call 1 vm.stop '{"name": "db", "request": "stop-1"}'
check "an unknown operation" answers '.error.code == "not-found"' call 1 operation.show '{"id": "none"}'
check "one that has ended can't be cancelled" \
    answers '.error.code == "wrong-state"' call 1 operation.cancel '{"id": "stop-1"}'
check "a change without an operation can be repeated as well" \
    answers '.result == {}' call 1 cluster.undrain '{"host": "h2", "request": "undrain-1"}'

call 1 cluster.voter '{"add": ["h2"], "request": "voters-1"}' >"$work/first"
check "so can one that doesn't change records" \
    answers ".result == $(jq .result "$work/first")" call 2 cluster.voter '{"add": ["h2"], "request": "voters-1"}'
check "and it is listed" answers '.result.method == "cluster.voter"' call 3 operation.show '{"id": "voters-1"}'
revision=$(machine_field web revision)
check "a change of another revision is refused" \
    answers '.error.code == "changed"' call 1 vm.stop "{\"name\": \"web\", \"revision\": $((revision - 1))}"
names() { # PARAMS
    call 2 vm.list "$1" | jq -r '[.result.machines[].name] | join(" ")'
}
on 1 vm create db --stopped --kernel "$guest" --memory 32M >/dev/null
check "lists can be filtered by state" test "$(names '{"state": "running"}')" = web
check "by the beginning of names" test "$(names '{"prefix": "d"}')" = db
check "and have pages" test "$(names '{"prefix": "", "limit": 1}' | wc -w)" = 1

# A machine that can't leave keeps the drain open.
on 1 vm create pinned --host h1 --wait --kernel "$guest" --append "test=idle" --memory 32M >/dev/null
id=$(begin 2 cluster.drain '{"host": "h1"}')
left() {
    answers '.result.state == "running" and (.result.message | test("1 of . machine"))' call 3 operation.show "{\"id\": \"$id\"}"
}
check "a drain says how many machines are left" await left
check "the list has it" answers "[.result.operations[].id] == [\"$id\"]" call 1 operation.list '{"state": "running"}'
"$build/tests/repo/methods_page" openapi >"$work/openapi.json"
check "answers are as ferryd describes them" tests/cluster/check_answers.py "$work/run1/.ferryd.sock" "$work/openapi.json" \
    cluster.status cluster.hosts vm.list 'vm.list={"all": true, "limit": 1}' 'vm.show={"name": "web"}' \
    'vm.explain={"name": "web"}' 'vm.check_restart={"name": "web"}' \
    'vm.events={"since": 1}' operation.list "operation.show={\"id\": \"$id\"}" \
    cluster.tenants image.list 'vm.start={"name": "web"}' 'vm.migrate={"name": "pinned", "to": "h1"}'
check "it can be cancelled" await answers '.result == {}' call 3 operation.cancel "{\"id\": \"$id\"}"
check "and is" await operation_is 2 "$id" cancelled
check "the host isn't drained any more" answers '[.result.hosts[].state] == ["alive", "alive", "alive"]' call 1 cluster.hosts
touch "$shared/no-kernel"
on 1 vm create broken --restart always --kernel "$shared/no-kernel" --memory 32M >/dev/null
check "a machine fails again and again" await answers '.result.restarts > 1' call 1 vm.show '{"name": "broken"}'
failing_host=$(machine_field broken host)
on 1 cluster drain "$failing_host" >/dev/null
check "it doesn't hold up a drain" await answers ".result.host != \"$failing_host\"" call 1 vm.show '{"name": "broken"}'
on 1 cluster undrain "$failing_host" >/dev/null
on 1 vm delete broken --wait >/dev/null
on 1 cluster drain h3 # so that h3's loss doesn't affect the machine
target=h2
[ "$(machine_field web host)" = h2 ] && target=h1
id=$(begin 3 vm.migrate "{\"name\": \"web\", \"to\": \"$target\"}")
power_off 3
check "a migration that a lost host has begun" await operation_is 1 "$id" done
check "has taken place" test "$(machine_field web host)" = "$target"
id=$(begin 1 vm.delete '{"name": "web"}')
check "a deletion is done when the machine is gone" await operation_is 2 "$id" done
check "no machine ran twice" check_traces
finish
