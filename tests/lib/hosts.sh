# shellcheck shell=dash
# Whole hosts of a cluster: members of members.sh that also have processes and mounts of their own, and run machines. Each
# has an image store, $work/imagesI, and a data directory, $work/ferryI.
# With security= (empty) the cluster makes certificates of its own.
#
#   hosts_start N [V]    a cluster of N hosts, set up, V of them voters (all); of two hosts, one votes
#   host_boot I          powers host I on; power_off I: all its processes die immediately
#   ferryd_kill I, ferryd_stop I, ferryd_continue I, ferryd_runs I   the heartbeat runs on, and with it the machines
#   daemons_kill I, daemons_stop I, daemons_continue I   ferryd and the heartbeat: the host is silent; heartbeat_pid I
#   on I COMMAND...      `ferry COMMAND` with host I's ferryd
#   facts I OPTION...   options that describe host I to its ferryd at each start
#   $shared              the directory of the pool "shared", which all hosts have. It holds $guest, and disks that must fail over
#   use_own_pool DIR     omits that pool and moves $guest to DIR, for tests that need their own pool to be the default
#   $work/privateI       if this directory or file system image exists, host I mounts it on $work/private
#   FERRY_TEST_STORE=etcd  the cluster keeps its data in three members of etcd, at the hub (etcd_start, etcd_kill I,
#                        etcd_signal NAME I); etcd_leader is the number of the leading one
#   FERRY_TEST_ETCD=SUITE  they are of the version in this suite of Debian, instead of the installed one
#   failure_points=yes   ferryd of host I reads its failure point from $work/pointI (docs/internals/cluster-tests.md), and
#                        is that of build/defects
#   machine_field NAME FIELD [I]   what host I's ferryd says of it

. tests/lib/members.sh
[ -z "$failure_points" ] || ferryd=${FERRYD:-$build/defects/ferryd}

# Files outside of pools pin a machine to its host. The guest is a copy, so that no pool's marker ends up in the build directory.
shared=$work/shared
shared_pool=shared=$shared
guest=$shared/testguest.elf
mkdir "$shared" && cp "$build/guest/testguest.elf" "$guest"

use_own_pool() { # DIRECTORY
    shared_pool=
    shared=$1
    mv "$guest" "$shared"
    guest=$shared/testguest.elf
}

# A computer that stalls for longer than the deadline stops all machines. So only tests that wait for the end of a lease
# have a short one. They say "leases" in their head, and fewer of them run at the same time.
lease_seconds=70
lease_times="--lease 70s --deadline 60s --stop 500ms --renew 400ms"
election_times="--heartbeat 100ms --election 1s-2s"
etcd_times="--heartbeat-interval 100 --election-timeout 3000"
if test_needs leases; then
    lease_seconds=3
    lease_times="--lease 3s --deadline 2s --stop 500ms --renew 400ms"
    election_times="--heartbeat 50ms --election 250ms-500ms"
    etcd_times="--heartbeat-interval 50 --election-timeout 500"
fi
if [ -n "$LAB_HOST" ]; then # an emulated host is slow, and stops for a moment at times
    lease_seconds=10
    lease_times=
    election_times="--heartbeat 200ms --election 1s-2s"
fi

if [ "$FERRY_TEST_STORE" = etcd ]; then # from Debian's packages, without a service that runs
    for package in etcd-server etcd-client; do
        if [ -n "$FERRY_TEST_ETCD" ]; then
            files=$("$root/scripts/debian-package" $package --from "$FERRY_TEST_ETCD") ||
                skip_all "a cluster in etcd" "no $package in $FERRY_TEST_ETCD"
            PATH=$files/usr/bin:$PATH
        else
            PATH=$PATH:$("$root/scripts/debian-package" $package 2>/dev/null)/usr/bin
        fi
    done
    command -v etcd >/dev/null && command -v etcdctl >/dev/null || skip_all "a cluster in etcd" "no etcd"
fi

etcd_start() { # I
    one=$1
    at=http://$subnet.254
    ip netns exec "$net-hub" etcd --name "e$one" --data-dir "$work/etcd$one" $etcd_times \
        --listen-client-urls "$at:${one}379" --advertise-client-urls "$at:${one}379" \
        --listen-peer-urls "$at:${one}380" --initial-advertise-peer-urls "$at:${one}380" \
        --initial-cluster "e1=$at:1380,e2=$at:2380,e3=$at:3380" ${etcd_options:-} >>"$work/etcd-log$one" 2>&1 &
    echo $! >"$work/etcd-pid$one"
}

etcd_kill() { # I
    killed=$(cat "$work/etcd-pid$1" 2>/dev/null) || return 0
    kill -KILL "$killed" 2>/dev/null
    wait "$killed" 2>/dev/null # until its ports are free
    rm -f "$work/etcd-pid$1"
}

# Copies the data of all members, for etcd_roll_back.
etcd_save() {
    for one in 1 2 3; do etcd_kill "$one"; done
    for one in 1 2 3; do cp -a "$work/etcd$one" "$work/past$one" && etcd_start "$one"; done
}

# All members end first. One that came back with its old log would panic at the next heartbeat of the former leader.
etcd_roll_back() {
    for one in 1 2 3; do etcd_kill "$one"; done
    for one in 1 2 3; do rm -rf "$work/etcd$one" && mv "$work/past$one" "$work/etcd$one" && etcd_start "$one"; done
}

etcd_signal() { # NAME I
    kill "-$1" "$(cat "$work/etcd-pid$2")"
}

etcd_endpoints() {
    echo "$subnet.254:1379,$subnet.254:2379,$subnet.254:3379"
}

etcd_leader() {
    hub env ETCDCTL_API=3 etcdctl --endpoints "$(etcd_endpoints)" endpoint status -w json 2>/dev/null |
        jq -r '.[] | select(.Status.leader == .Status.header.member_id) | .Endpoint' | sed 's/.*:\(.\)379/\1/' | head -n 1
}

etcd_place() {
    echo "etcd://$(etcd_endpoints)/ferry"
}

hosts_end() {
    local i
    for i in 1 2 3; do
        etcd_kill "$i"
    done
    for i in $(seq "$members"); do
        power_off "$i"
    done
}
at_exit hosts_end

facts() {
    one=$1
    shift
    echo "$*" >"$work/facts$one"
}

ferryd_start() {
    one=$1
    shift
    # shellcheck disable=SC2046 # several options
    [ -f "$work/facts$one" ] && set -- $(cat "$work/facts$one") "$@"
    [ -n "$failure_points" ] && export FERRY_FAILURE_POINT="@$work/point$one"
    FERRY_IMAGE_DIR=$work/images$one FERRY_DATA_DIR=$work/ferry$one LD_PRELOAD=$stand_in nsenter --target "$(cat "$work/init$one")" --pid --mount --net "$ferryd" \
        --data "$work/data$one" --name "h$one" --runtime-dir "$work/run$one" \
        --listen-peer "$subnet.$one:7000" --listen-client "$(member_address "$one")" ${security---insecure} \
        $election_times --host-cpus 4 --host-memory 512M \
        --boot-id "boot-$one-$(cat "$work/boot$one")" --execution-trace "$work/traces" \
        --stop-timeout 2s ${shared_pool:+--host-pool "$shared_pool"} "$@" >>"$work/log$one" 2>&1 &
    echo $! >"$work/nsenter$one"
}

ferryd_pid() {
    pgrep -P "$(cat "$work/nsenter$1" 2>/dev/null)"
}

# With nsenter, which may only be about to start it, and stops with it, perhaps only now.
ferryd_kill() {
    killed=$(cat "$work/nsenter$1" 2>/dev/null) || return 0
    while ferryd_runs "$1"; do
        pkill -KILL -P "$killed"
        kill -CONT "$killed" 2>/dev/null
        sleep 0.02
    done
    wait "$killed" 2>/dev/null
    rm -f "$work/nsenter$1"
}

# Or is about to.
ferryd_runs() {
    grep -qs '^State:.[^ZX]' "/proc/$(cat "$work/nsenter$1" 2>/dev/null)/status"
}

ferryd_stop() {
    kill -STOP "$(ferryd_pid "$1")"
}

# nsenter stops with what it started.
ferryd_continue() {
    kill -CONT "$(cat "$work/nsenter$1")" "$(ferryd_pid "$1")"
}

heartbeat_pid() {
    pgrep -f "^[^ ]*/ferry-heartbeat $work/data$1 "
}

heartbeat_signal() { # NAME I
    heartbeat_pid "$2" | xargs -r kill "-$1"
}

# ferryd comes first, because it would replace the heartbeat.
daemons_kill() {
    ferryd_kill "$1"
    heartbeat_signal KILL "$1"
}

daemons_stop() {
    ferryd_stop "$1"
    heartbeat_signal STOP "$1"
}

daemons_continue() {
    heartbeat_signal CONT "$1"
    ferryd_continue "$1"
}

host_boot() {
    one=$1
    shift
    boot=$(cat "$work/boot$one" 2>/dev/null || echo 0)
    echo $((boot + 1)) >"$work/boot$one"
    host_processes "$one" || return
    if [ -e "$work/private$one" ]; then
        [ -d "$work/private$one" ] && how=bind || how=loop
        nsenter --target "$(cat "$work/init$one")" --pid --mount mount -o $how "$work/private$one" "$work/private" || return
    fi
    ferryd_start "$one" "$@"
}

power_off() {
    kill -KILL "$(cat "$work/init$1")"
    rm -f "$work/init$1"
    ferryd_kill "$1"
}

on() {
    one=$1
    shift
    case $1 in
    # These may start a machine without ferryd.
    run | create | start | restart | restore | clone) LD_PRELOAD=$stand_in "$ferry" "$@" --runtime-dir "$work/run$one" ;;
    *) "$ferry" "$@" --runtime-dir "$work/run$one" ;;
    esac
}

hosts_start() {
    mkdir -p "$work/traces"
    network_start "$1"
    members=1
    if [ "$FERRY_TEST_STORE" = etcd ]; then
        for one in 1 2 3; do
            etcd_start "$one"
        done
        host_boot 1
        lease_times="$lease_times --store $(etcd_place)"
    else
        host_boot 1 --bootstrap
    fi
    await on 1 cluster init $lease_times || return 1
    while [ "$members" -lt "$1" ]; do
        token=$(on 1 cluster token --quiet) || return 1
        members=$((members + 1))
        host_boot "$members" --join "$token@$(member_address 1)"
        await hosts_alive "$members" || return 1
    done
    [ "$FERRY_TEST_STORE" = etcd ] || await hosts_vote "${2:-$1}"
}

hosts_vote() { # NUMBER
    [ "$(on 1 cluster hosts --format json 2>/dev/null |
        jq '[.[] | select(.role == "voter" or .role == "leader")] | length')" = "$1" ] || return 1
    # With certificates of its own, each voter also gets the CA's key.
    [ -n "${security-x}" ] || [ "$(cat "$work"/data*/tls/ca.key | grep -c BEGIN)" = "$1" ]
}

hosts_alive() {
    hosts_alive_at 1 "$1"
}

hosts_alive_at() { # ASKED-HOST NUMBER
    [ "$(on "$1" cluster hosts --format json 2>/dev/null |
        jq '[.[] | select(.state == "alive")] | length')" = "$2" ]
}

machine_field() { # NAME FIELD [HOST]
    on "${3:-1}" vm show "$1" --format json 2>/dev/null | jq -r ".$2"
}

# Edits the disks of a running machine's next start, as API clients can. `ferry set` would hot-plug them.
edit_next_disks() { # NAME JQ-FILTER
    quiet on 1 cluster api vm.set "name=$1" "revision=$(machine_field "$1" revision)" \
        "next=$(on 1 vm show "$1" --format json | jq -c "{disks: ((.next // .description).disks // [] | $2)}")"
}
add_next_disk() { edit_next_disks "$1" ". + [{$2}]"; } # NAME JQ-MEMBERS

# Sends one request to a machine through its host's control proxy, and prints the response.
call_control_proxy() { # HOST CERTIFICATE KEY UUID METHOD JSON-PARAMS
    hub /usr/bin/python3 - "$(member_address "$1")" "$2" "$3" "$4" "$5" "$6" <<'END'
import json, socket, ssl, sys
address, certificate, key, machine, method, params = sys.argv[1:]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname = False
context.verify_mode = ssl.CERT_NONE
context.set_alpn_protocols(["ferry-stream/1"])
context.load_cert_chain(certificate, key)
host, port = address.split(":")
stream = context.wrap_socket(socket.create_connection((host, int(port)), 60)).makefile("rw")
print(json.dumps({"machine": machine, "what": "control"}), file=stream, flush=True)
stream.readline(), stream.readline()
print(json.dumps({"id": 1, "method": method, "params": json.loads(params)}), file=stream, flush=True)
print(stream.readline())
END
}

# Asks host 1 to hot-plug a device of the next configuration, as another host's ferryd would, and prints the response.
plug_without_api() { # CALLING-HOST UUID DEVICE
    call_control_proxy 1 "$work/data$1/tls/host.pem" "$work/data$1/tls/host.key" "$2" device.add "{\"id\": \"$3\"}"
}

machine_is() { # NAME STATE [HOST]
    [ "$(machine_field "$1" state "$3")" = "$2" ]
}

# Asks once. Two answers could have the state of the old start, and the host of the new one.
machine_runs_with() { # NAME JQ-CONDITION [HOST]
    [ "$(machine_field "$1" "state == \"running\" and $2" "$3")" = true ]
}

# It runs, and on another host than before.
machine_runs_off() { # NAME HOST-NAME ASKED-HOST
    machine_runs_with "$1" ".host != \"$2\"" "$3"
}

# What the machine's own process on a host says.
process_field() { # UUID HOST FIELD
    on "$2" ps --format json | jq -r ".[] | select(.uuid == \"$1\") | .$3"
}

status_warns() { # WORDS [ASKED-HOST]
    on "${2:-1}" cluster status --format json | jq -r '.warnings[]' | grep -q "$1"
}

leading_host() { # ASKED-HOST
    on "$1" cluster hosts --format json | jq -er '.[] | select(.role == "leader") | .name[1:]'
}

# `ferry cluster store` at the own socket of host $store_host (1). The command has that host's network and certificate, to follow a referral
# to the leader.
host_store() {
    local i="${store_host:-1}"
    local tls="$work/data$i/tls"
    [ ! -e "$tls/host.pem" ] || set -- "$@" --tls-cert "$tls/host.pem" --tls-key "$tls/host.key" --tls-ca "$tls/ca.pem"
    ip netns exec "$net-$i" "$build/ferry" cluster store "$@" --store "unix:$work/run$i/.store.sock"
}

# Asks for the leadership, and succeeds if the host has it. Use it with await.
host_leads() { # I
    host_store move-leader "h$1" --timeout 5s
    [ "$(leading_host 1)" = "$1" ]
}

# Whether no machine ran twice, and no disk had two writers.
check_traces() {
    "$build/tests/cluster/trace_check" "$work"/traces/*.trace >"$work/trace_report" 2>&1 && return
    cat "$work/trace_report"
    invariant_is_broken
    return 1
}

# A script that has failed may not have reached its own check_traces. The runner must not repeat it after an overlap.
check_traces_after_failure() {
    set -- "$work"/traces/*.trace
    passing || [ ! -e "$1" ] || check_traces | sed 's/^/# /'
}
at_exit check_traces_after_failure

# Makes the directory $work/NAME with what a client of the web server needs: ca.pem and token.
web_client() { # NAME ROLE
    mkdir -p "$work/$1" && cp "$work/data1/tls/ca.pem" "$work/$1" &&
        on 1 cluster token create --name "$1" --role "$2" >"$work/$1/token"
}

# The process of a host's web server.
front_pid() { # HOST
    pgrep -P "$(ferryd_pid "$1")" -x ferry-front
}

# Runs a command while a disk's epoch file is hidden, to create a configuration that only 0.4.0 accepted.
unclaimed() { # DISK COMMAND...
    local epoch="$1.epoch" status=0
    shift
    mv "$epoch" "$epoch.hidden" || return
    "$@" || status=$?
    mv "$epoch.hidden" "$epoch" && return $status
}
