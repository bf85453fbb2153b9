#!/bin/sh
# test: check kvm namespaces leases
# Machines without a deadline (--no-ha): they run on when their host doesn't answer, are taken up
# again when it does, and start elsewhere only after a person has declared them or it dead.
. tests/lib/hosts.sh
# ferryd searches all processes for a machine that has lost its directory. On a busy computer, the machine's deadline
# could pass meanwhile, and then it starts again.
lease_times="--lease 8s --deadline 6s --stop 500ms --renew 400ms"

require "three hosts form a cluster" hosts_start 3

# Where it is, and another host to ask.
find_home() {
    home=$(machine_field n host "$1" | tr -d h)
    ask=$((home % 3 + 1))
}

process_runs() { # HOST
    [ "$(on "$1" ps --format json | jq -r "[.. | objects | select(.name? == \"$uuid\" and .state == \"running\")] | length")" = 1 ]
}

is_again() { # EPOCH: it runs on its host, in that epoch, and the record is of a host that is alive
    machine_is n running "$ask" && [ "$(machine_field n epoch "$ask")" = "$1" ] &&
        [ "$(machine_field n host "$ask")" = "h$home" ]
}

is_elsewhere() { # HOST
    machine_runs_off n "h$1" "$ask"
}

host_state_is() { # HOST STATE
    [ "$(on "$ask" cluster hosts --format json | jq -r ".[] | select(.name == \"h$1\") | .state")" = "$2" ]
}

quietly() {
    "$@" >/dev/null 2>&1
}

uuid=$(on 1 vm create n --no-ha --wait --kernel "$guest" --append "test=idle" --memory 64M --restart always)
on 1 vm create a --wait --kernel "$guest" --append "test=idle" --memory 64M --restart always >/dev/null
find_home 1
check "a machine without a deadline runs" test "$(machine_field n ha) $(machine_field a ha)" = "false true"
check "one whose host is alive can't be declared dead" refuses "responded recently" on "$ask" vm declare-dead n --yes
check "nor can the host" refuses "responded recently" on "$ask" cluster declare-dead "h$home" --yes
check "one that isn't there can't either" refuses "machine 'nobody' not found" on "$ask" vm declare-dead nobody --yes
check "nor a host that isn't" refuses "host 'nobody' not found" on "$ask" cluster declare-dead nobody --yes

epoch=$(machine_field n epoch "$ask")
isolate "$home"
check "a host that is cut off counts as dead" await host_state_is "$home" dead
check "its machine is lost, with the reason" await sh -c \
    "'$ferry' vm show n --runtime-dir '$work/run$ask' | grep -q 'reason.*has no deadline'"
check "and runs on there" process_runs "$home"
check "without a terminal there is no question" refuses "Pass --yes" on "$ask" vm declare-dead n </dev/null
check "nothing has changed by that" machine_is n lost "$ask"
heal
check "when the host is back it goes on, in the same epoch" await is_again "$epoch"
check "the host is alive again" await host_state_is "$home" alive

on "$ask" vm migrate n --wait >/dev/null
check "it migrates to another host" test "$(machine_field n host "$ask")" != "h$home"
find_home "$ask"
epoch=$(machine_field n epoch "$ask")
daemons_kill "$home"
check "its new host counts as dead without ferryd and heartbeat" await host_state_is "$home" dead
check "it runs on there too" process_runs "$home"
ferryd_start "$home"
check "and is found again" await is_again "$epoch"

# A host forgets its machines: their directories are gone, or ferryd has another runtime directory.
# A missing file is no proof that a process has exited.
finds_both() { # ferryd has found both processes without their directories, so many times
    [ "$(grep -c 'running as process .* directory or sockets are missing' "$work/log$home")" = "$((2 * $1))" ]
}

same_epochs() {
    [ "$(machine_field n epoch "$ask") $(machine_field b epoch "$ask")" = "$epochs" ]
}

on "$ask" vm create b --wait --kernel "$guest" --append "test=idle" --memory 64M --restart always --host "h$home" >/dev/null
epochs="$(machine_field n epoch "$ask") $(machine_field b epoch "$ask")"
mkdir -m 700 "$work/other"
check "a second ferryd can't be the same host" refuses "in use by another" timeout 30 \
    nsenter --target "$(cat "$work/init$home")" --net "$ferryd" --data "$work/data$home" --name "h$home" --runtime-dir "$work/other" \
    --listen-peer "$subnet.$home:7998" --listen-client "$subnet.$home:7999" --insecure
rm "$work/run$home"/????????-*/control.sock
check "machines whose sockets were removed are found" await finds_both 1
rm -rf "$work/run$home"/????????-*
check "their directories, too: they aren't started again" same_epochs
ferryd_kill "$home"
ferryd_start "$home" --runtime-dir "$work/other"
check "another runtime directory: they are found again" await finds_both 2
check "and aren't started again either" same_epochs
check "the reason is shown" sh -c "'$ferry' vm show b --runtime-dir '$work/run$ask' | grep -q 'reason.*directory or sockets are missing'"
quietly on "$ask" vm stop b --wait
check "one can be stopped" machine_is b stopped "$ask"
quietly on "$ask" vm start b --wait
check "and started, with a directory" test -n "$(ls -d "$work/other"/????????-*)"
on "$ask" vm delete b --wait >/dev/null
ferryd_kill "$home"
ferryd_start "$home"
check "the first runtime directory is back" await is_again "${epochs% *}"

# ferryd in a container doesn't see the process that it has started outside.
cat >"$work/contained" <<EOF
#!/bin/sh
exec unshare --fork --kill-child --pid --mount-proc "$ferryd" "\$@"
EOF
chmod +x "$work/contained"
outside=$ferryd
epoch=$(machine_field n epoch "$ask")
daemons_kill "$home" # else the new ferryd would wait for the heartbeat's end
ferryd=$work/contained
ferryd_start "$home" --runtime-dir "$work/other"
ferryd=$outside
check "a machine that ferryd can't see is lost" await machine_is n lost "$ask"
check "the missing proof is named" sh -c "'$ferry' vm show n --runtime-dir '$work/run$ask' | grep -q 'reason.*another PID namespace'"
pkill -KILL -f "ferry-machine .*--lease uuid=$uuid"
check "a person declares it dead" quietly on "$ask" vm declare-dead n --yes
runs_anew() {
    machine_runs_with n ".epoch > $epoch" "$ask"
}
check "then it starts anew" await runs_anew
ferryd_kill "$home"
ferryd_start "$home"
check "and runs also when ferryd is back outside" await runs_anew
find_home "$ask"

power_off "$home"
check "a host without power counts as dead" await host_state_is "$home" dead
check "its machine is lost" await machine_is n lost "$ask"
since=$(on "$ask" cluster status --format json | jq .revision)
check "a person declares it dead" quietly on "$ask" vm declare-dead n --yes
check "then it runs elsewhere" await is_elsewhere "$home"
check "the event is kept" sh -c \
    "'$ferry' vm events n --once --since $since --runtime-dir '$work/run$ask' | grep -q 'declared dead by an operator'"
check "it isn't declared a second time" refuses "responded recently\|isn't assigned to a host" on "$ask" vm declare-dead n --yes
check "and one with a deadline doesn't need to be" refuses "deadline expired\|responded recently\|isn't assigned to a host" on "$ask" vm declare-dead a --yes
host_boot "$home"
check "the host comes back" await host_state_is "$home" alive

find_home "$ask"
on "$ask" vm create pinned --host "h$home" --no-ha --kernel "$guest" --append test=idle --memory 16M --wait >/dev/null
on "$ask" vm create doomed --host "h$home" --no-ha --kernel "$guest" --append test=idle --memory 16M --wait >/dev/null
power_off "$home"
check "its next host is lost as well" await machine_is n lost "$ask"
on "$ask" vm stop pinned --wait >"$work/stop" 2>&1 &
on "$ask" vm delete doomed --wait >"$work/delete" 2>&1 &
check "a stop says that it waits for a person" await grep -q "^lost: .*declare-dead" "$work/stop"
check "so does a deletion" await grep -q "^deleting: .*declare-dead" "$work/delete"
since=$(on "$ask" cluster status --format json | jq .revision)
check "a person declares that host dead" quietly on "$ask" cluster declare-dead "h$home" --yes
check "and it runs elsewhere" await is_elsewhere "$home"
check "a machine that should stop is stopped now" await machine_is pinned stopped "$ask"
check "and isn't said to run any more" test -z "$(machine_field pinned reason "$ask")"
on "$ask" vm delete --no-wait pinned >/dev/null
check "that event is kept too" sh -c \
    "'$ferry' vm events --once --since $since --format json --runtime-dir '$work/run$ask' | grep -q declared-dead"
host_boot "$home"
check "that host comes back too" await host_state_is "$home" alive

# A boot ends all processes: who comes back by one knows that they are gone.
find_home "$ask"
epoch=$(machine_field n epoch "$ask")
power_off "$home"
host_boot "$home"
check "a machine whose host was booted starts there anew" await runs_anew

check "no machine ran twice" check_traces
sed 's/^/# /' "$work/trace_report"
finish
