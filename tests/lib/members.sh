# shellcheck shell=dash
# Real members of the store, each on a host of network.sh. The script's head has to say "namespaces".
#
#   cluster_start N          creates a cluster with member 1, the others join
#   member_start I, member_kill I, member_pid I, member_ferry I ...
#   cut A B                  A no longer hears B (one way); heal: all hear all
#   proxy_start N            members talk through a proxy (proxy.c) from now on; rules FROM TO ... as there
#   network_move SUBNET      all members get new addresses there; start them anew
#   leader                   the number of the leading member, once there is one

. tests/lib/test.sh
. tests/lib/network.sh
ferry=$build/ferry
ferryd=${FERRYD:-$build/ferryd}
subnet=10.77.0
members=0
history_pid=
proxy_pid=

members_end() {
    local i
    kill $history_pid $proxy_pid
    for i in $(seq "$members"); do
        kill -KILL "$(member_pid "$i")"
        ! mountpoint -q "$work/data$i" || umount -l "$work/data$i"
    done
}
at_exit members_end

show_logs() {
    local i
    for i in $(seq "$members"); do
        tail -n 25 "$work/log$i" | sed "s/^/# $i: /"
    done
}
at_exit 'passing || show_logs'

network_start() { # HOSTS
    local i
    hub_start 10.77.0.254 || return
    for i in $(seq "$1"); do
        network_add "$i" || return
    done
}

network_add() {
    hub_plug "$1" "10.77.0.$1" || return
    ip netns exec "$net-$1" nft -f - <<EOF
table inet cut {
    chain in {
        type filter hook input priority 0;
    }
    chain out {
        type filter hook output priority 0;
    }
}
EOF
}

network_move() {
    subnet=$1
    i=1
    while [ "$i" -le "$members" ]; do
        ip netns exec "$net-$i" ip addr flush dev eth0
        ip netns exec "$net-$i" ip addr add "$subnet.$i/24" dev eth0
        i=$((i + 1))
    done
}

member_address() {
    echo "$subnet.$1:7001"
}

addresses() {
    i=1
    list=
    while [ "$i" -le "$members" ]; do
        list=$list${list:+,}$(member_address "$i")
        i=$((i + 1))
    done
    echo "$list"
}

# Starts member $1; further arguments go to ferryd.
member_start() {
    one=$1
    shift
    [ -n "$proxy_pid" ] && set -- --advertise-peer "10.77.0.254:$((7100 + one))" "$@"
    FERRY_TEST_DISK=$work/disk$one ip netns exec "$net-$one" "$ferryd" --store-only \
        --data "$work/data$one" --name "m$one" --listen-peer "10.77.0.$one:7000" \
        --listen-client "$(member_address "$one")" --insecure --heartbeat 50ms \
        --election "${election:-250ms-500ms}" --snapshot-entries 300 --segment 8M "$@" >>"$work/log$one" 2>&1 &
    echo $! >"$work/pid$one"
}

proxy_start() {
    : >"$work/rules"
    ip netns exec "$net-hub" "$build/tests/cluster/proxy" "$work/rules" 10.77.0.254 7100 "$1" 10.77.0. 7000 \
        >"$work/proxy" 2>&1 &
    proxy_pid=$!
    await grep -q ready "$work/proxy"
}

# Replaces all rules: each argument is one.
rules() {
    printf '%s\n' "$@" >"$work/rules.new"
    mv "$work/rules.new" "$work/rules"
}

member_pid() {
    cat "$work/pid$1"
}

member_kill() {
    kill -KILL "$(member_pid "$1")" 2>/dev/null
    wait "$(member_pid "$1")" 2>/dev/null
    : >"$work/pid$1" # another test's process may get the number
}

store() {
    hub "$build/ferry" cluster store "$@" --store "$(addresses)" --timeout "${timeout:-5s}"
}

voters_are() {
    [ "$(store members --format json 2>/dev/null |
        jq '[.[] | select(.role == "voter" or .role == "leader")] | length')" = "$1" ]
}

cluster_start() {
    network_start "$1"
    cluster_found "$1"
}

# In a network that is there.
cluster_found() {
    members=1
    member_start 1 --bootstrap
    await store put ready yes >/dev/null || return 1
    while [ "$members" -lt "$1" ]; do
        cluster_join $((members + 1)) || return 1
    done
    await voters_are "$1"
}

cluster_join() {
    token=$(store members token) || return 1
    where=$(addresses)
    [ "$1" -gt "$members" ] && members=$1
    member_start "$1" --join "$token@$where"
}

leader() {
    name=
    tries=0
    while [ -z "$name" ] && [ "$tries" -lt 100 ]; do
        name=$(store members --format json 2>/dev/null |
            jq -r '.[] | select(.role == "leader") | .name' | sed 's/^m//')
        tries=$((tries + 1))
    done
    echo "$name"
}

# Another member than the leader.
follower() {
    lead=$(leader)
    echo $((lead % members + 1))
}

cut() {
    ip netns exec "$net-$1" nft add rule inet cut in ip saddr "10.77.0.$2" drop
}

lose() { # of what member $1 hears from other members, $2 percent
    ip netns exec "$net-$1" nft add rule inet cut in ip saddr 10.77.0.0/28 \
        numgen random mod 100 \< "$2" drop
}

heal() {
    i=1
    while [ "$i" -le "$members" ]; do
        ip netns exec "$net-$i" nft flush table inet cut
        i=$((i + 1))
    done
}

# Cuts member $1 from all other members, both ways; clients still reach it.
isolate() {
    if [ "$FERRY_TEST_STORE" = etcd ]; then # and from etcd (hosts.sh)
        cut "$1" 254
        ip netns exec "$net-$1" nft add rule inet cut out ip daddr 10.77.0.254 drop
    fi
    i=1
    while [ "$i" -le "$members" ]; do
        if [ "$i" != "$1" ]; then
            cut "$1" "$i"
            cut "$i" "$1"
        fi
        i=$((i + 1))
    done
}

# Unauthenticated connections in the background, until crowd_end: crowd_start ADDRESS COUNT [OPTION...]
crowd_start() {
    mkfifo "$work/crowd"
    hub "$root/tests/cluster/crowd.py" "$@" <"$work/crowd" >"$work/crowd.says" &
    crowd_pid=$!
    exec 9>"$work/crowd"
    await grep -q ready "$work/crowd.says"
}

crowd_end() {
    exec 9>&-
    wait "$crowd_pid"
    rm "$work/crowd" "$work/crowd.says"
}

memory_is_below() { # PID MIB
    [ "$(awk '/^VmRSS/ {print int($2 / 1024)}' "/proc/$1/status")" -lt "$2" ]
}

# Clients at work in the background for $1 seconds; history_end gives their verdict. $2 is a seed, $3 a client's pause in ms.
history_start() {
    # Not by hub: in the background that is a shell more, and the process to kill its child.
    ip netns exec "$net-hub" "$build/tests/cluster/history" "$(addresses)" "$1" 6 "${2:-1}" "${3:-2}" \
        >"$work/history" 2>&1 &
    history_pid=$!
}

history_end() {
    wait "$history_pid"
    local status=$?
    history_pid=
    sed "s/^\(ok\|not ok\) - /&$1: /" "$work/history"
    if grep -q "^not ok" "$work/history"; then
        invariant "$1: the history is right" false
    elif [ $status != 0 ] || ! grep -q "^ok" "$work/history"; then
        not_ok "$1: the clients end with a verdict" "they ended with status $status"
    fi
}

quiet() {
    "$@" >/dev/null
}

refuses() { # WORDS COMMAND...: the command fails, with these words on standard error
    local words="$1"
    shift
    "$@" >/dev/null 2>"$work/output" && return 1
    grep -q "$words" "$work/output" || { cat "$work/output" && return 1; }
}
