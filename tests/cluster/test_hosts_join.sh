#!/bin/sh
# test: check namespaces leases
# A cluster with certificates of its own: created, joined by tokens, and what is tried at its door by
# those who have none, or are killed on the way.
security=
. tests/lib/hosts.sh

is_waiting() {
    grep -qs "waiting for .ferry cluster init" "$work/log$1"
}
members_are() { # COUNT
    [ "$(on 1 cluster status --format json | jq '.members | length')" = "$1" ]
}
mkdir -p "$work/traces"
network_start 4
members=3
for i in 1 2 3; do
    host_boot "$i"
    check "host $i waits for a command" await is_waiting "$i"
done
check "it says so" refuses "isn't in a cluster yet" on 1 cluster status
for signal in HUP USR1 USR2; do
    : >"$work/log1"
    kill -"$signal" "$(ferryd_pid 1)"
    line="ignoring signal"
    [ "$signal" = HUP ] && line="ignoring signal\|configuration reloaded"
    check "SIG$signal leaves a line in its log" await grep -qs "$line" "$work/log1"
done
check "and it runs on" refuses "isn't in a cluster yet" on 1 cluster status
check "times that are unsafe make no cluster" refuses "lease" on 1 cluster init --lease 1s --deadline 2s
check "nor do times with which hosts couldn't confirm each other" refuses "renewal interval to 2466 ms" \
    on 1 cluster init --renew 3s
check "and nothing is left of the try" test ! -e "$work/data1/tls"
# shellcheck disable=SC2086
check "a cluster is created" on 1 cluster init $lease_times
sees() { # WHO HOST...: who lists exactly these hosts, all alive, none as a witness
    asked=$1
    shift
    [ "$(on "$asked" cluster hosts --format json | jq -r '.[] | select(.state == "alive" and .role != "witness" and .memory > 0) | .name' | xargs)" = "$*" ] &&
        [ "$(on "$asked" cluster status --format json | jq .hosts_alive)" = $# ]
}
check "which has its host at once" sees 1 h1
check "once" refuses "already initialized" on 1 cluster init
check "the key is its host's alone" test "$(stat -c %a "$work/data1/tls/host.key")" = 600

token=$(on 1 cluster token --quiet)
wrong=$(echo "$token" | tr 0-9a-f 1-9a-f0)
secret=${token%.*}
# The token has the fingerprint of another CA: the host sends nothing to the member that answers.
check "a token of another cluster goes nowhere" refuses "TLS.*certificate.*untrusted CA" \
    on 2 cluster join "$secret.${wrong#*.}@$(member_address 1)"
for command in release clients "drain h1" "voter add h1"; do
    # shellcheck disable=SC2086
    check "a host of no cluster says so ($command)" refuses "isn't in a cluster yet" on 3 cluster $command
done
check "a wrong token is refused" refuses "token is invalid, expired or already used" \
    on 2 cluster join "${wrong%.*}.${token#*.}@$(member_address 1)"
check "and so is what isn't one" refuses "invalid token 'abc'" on 2 cluster join "abc@$(member_address 1)"
check "nor an address without one" refuses "missing token" on 2 cluster join 127.0.0.1:1
check "or one without an address" refuses "missing address" on 2 cluster join "$token"
check "or one that names no CA" refuses "no CA fingerprint" on 2 cluster join "$secret@$(member_address 1)"
check "an address without a member, as well" refuses "Connection refused" on 2 cluster join "$token@10.77.0.3:7001"
expired=$(on 1 cluster token --quiet --ttl 1s)
sleep 2.1
check "an expired one is refused" refuses "token is invalid, expired or already used" \
    on 2 cluster join "$expired@$(member_address 1)"
check "none of them has become a member" members_are 1

crowd_start "$(member_address 1)" 60 --tls --frame 15000000
check "large frames of unauthenticated peers take no memory" memory_is_below "$(ferryd_pid 1)" 150
check "and the host goes on" on 1 cluster hosts
crowd_end

# Whoever has no certificate gets nothing but that.
if command -v openssl >/dev/null; then
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=other \
        -keyout "$work/other.key" -out "$work/other.pem" 2>/dev/null
    check "a certificate of another CA isn't let in" refuses "permission denied.*requires a certificate" \
        ip netns exec "$net-4" "$ferry" cluster store get a --store "$(member_address 1)" --timeout 3s --tls-cert \
        "$work/other.pem" --tls-key "$work/other.key" --tls-ca "$work/data1/tls/ca.pem"
fi
as_host() {
    ip netns exec "$net-4" "$ferry" cluster store "$@" --store "$(member_address 1)" --timeout 5s --tls-cert \
        "$work/data1/tls/host.pem" --tls-key "$work/data1/tls/host.key" --tls-ca "$work/data1/tls/ca.pem"
}
check "one of the cluster's is" as_host put from-afar yes
hidden() {
    [ "$(as_host get --prefix "" | grep -c 'PRIVATE KEY')" = 0 ]
}
check "which doesn't read the CA's key" hidden
garbage() { # to PORT
    ip netns exec "$net-4" timeout 5 bash -c "exec 3<>/dev/tcp/10.77.0.1/$1; head -c 100000 /dev/urandom >&3" 2>/dev/null
    ip netns exec "$net-4" timeout 5 bash -c \
        "exec 3<>/dev/tcp/10.77.0.1/$1; printf '\\377\\377\\377\\377\\0\\0\\0\\0\\1\\0\\20\\0' >&3; head -c 1 <&3 >/dev/null" 2>/dev/null
    true
}
garbage 7001
garbage 7000
check "garbage at its ports does nothing" on 1 cluster status

echo "$token" >"$work/token"
ferryd_stop 2 # keeps the command waiting
on 2 cluster join "$token@10.77.0.3:7001" >/dev/null 2>&1 &
asking=$!
is_hidden() { ps -eww -o args | grep -q "cluster join [*]" && ! ps -eww -o args | grep -qFf "$work/token"; }
check "the token is hidden from the process list" await is_hidden
ferryd_continue 2
wait $asking
check "a host joins with a token from a file" on 2 cluster join --token-file "$work/token" "$(member_address 1)"
check "and is alive at once" sees 2 h1 h2
check "only once" refuses "already a cluster member" on 2 cluster join "$token@$(member_address 1)"
check "the API command reads a parameter from a file" refuses "missing address" on 3 cluster api cluster.join "token@$work/token"
check "the token is used up" refuses "token is invalid, expired or already used" \
    on 3 cluster join "$token@$(member_address 1)"

# Killed in the middle of joining, at several points: the same token does, and makes one member.
token=$(on 1 cluster token --quiet)
for delay in 0 0.01 0.03 0.08; do
    on 3 cluster join "$token@$(member_address 2)" >/dev/null 2>&1 &
    asking=$!
    sleep "$delay"
    ferryd_kill 3
    kill "$asking" 2>/dev/null
    wait "$asking" 2>/dev/null
    : >"$work/log3"
    ferryd_start 3
    check "after a kill at $delay s it is there again" await grep -q -e "waiting for" -e "member.*: listening for peers" "$work/log3"
done
joined_or_joins() {
    on 3 cluster join "$token@$(member_address 2)" >"$work/output" 2>&1 || grep -q "already a cluster member" "$work/output"
}
check "the same token goes on, by another member's address" joined_or_joins
check "then the host is alive" await hosts_alive 3
check "as one member" members_are 3
three() {
    [ "$(on 3 cluster status --format json | jq .voters)" = 3 ]
}
check "and a voter" await three
check "it got the CA's key" test -s "$work/data3/tls/ca.key"

for i in 1 2 3; do
    power_off "$i"
done
# As if one had been killed between its log and the end of joining.
echo "0000000000000001 left" >"$work/data3/joining"
rm "$work/data3/tls/ca.key"
cp "$work/data1/tls/host.key" "$work/data2/tls/ca.key"
for i in 1 2 3; do
    host_boot "$i"
done
check "all come back by the certificates that they have" await hosts_alive 3
for i in 2 3; do
    check "a voter that lost the CA's key, or has a wrong one, gets it from another" \
        await cmp -s "$work/data1/tls/ca.key" "$work/data$i/tls/ca.key"
done
check "nothing of joining is left" test ! -e "$work/data3/joining"

# All hosts get new addresses at the same time (docs/reference/cluster.md).
members=4
host_boot 4 --join "$(on 1 cluster token --quiet)@$(member_address 1)" --role client
check "a client host joins" await hosts_alive 4
addresses_are() { # SUBNET: of members and hosts, in the store
    [ "$(on 4 cluster status --format json 2>/dev/null | jq "[.members[] | select(.peer | startswith(\"$1.\"))] | length")" = 3 ] &&
        [ "$(on 4 cluster hosts --format json 2>/dev/null |
            jq "[.[] | select(.address | startswith(\"$1.\"))] | length")" = 4 ]
}
check "the store has the addresses of all" await addresses_are 10.77.0
restart_all() { # OPTION... for members
    for i in 1 2 3 4; do
        power_off "$i"
    done
    network_move 10.77.1
    for i in 1 2 3; do
        host_boot "$i" "$@"
    done
    sed -i 's/ 10\.77\.0\./ 10.77.1./' "$work/data4/client-host"
    host_boot 4
}
restart_all --peer 10.77.1.1:7000 --peer 10.77.1.2:7000 --peer 10.77.1.3:7000
check "members find each other at new addresses that they are given, and the store learns them" await addresses_are 10.77.1
are_in_snapshots() { # those of the others: a member that starts knows nothing newer
    for i in 1 2 3; do
        [ "$(cat "$work/data$i"/snap* | grep -aoE '10\.77\.1\.[1-3]:7000' | grep -v "\.$i:" |
            sort -u | wc -l)" = 2 ] || return 1
    done
}
check "each member keeps them" await are_in_snapshots
restart_all
writes() {
    on 1 cluster drain h4 >/dev/null 2>&1
}
check "after that they need no --peer" await writes

check "a host leaves its cluster" await on 3 cluster leave
has_left() { ! ferryd_runs 3 && [ -e "$work/data3/left" ]; }
interrupt_leaving() {
    ferryd_kill 3
    rm -f "$work/data3/left"
    ferryd_start 3
}
interrupt_leaving # most likely before its member is removed
check "it goes on with that after a kill, and its ferryd ends" await has_left
interrupt_leaving
check "also if its member was removed already" await has_left
left_two() { [ "$(on 1 cluster hosts --format json | jq -c '[.[].name]')" = '["h1","h2","h4"]' ]; }
check "the others don't know it any more" await left_two
ferryd_kill 3
: >"$work/log3"
mkdir -p "$work/data3/history" "$work/data3/lost+found"
touch "$work/data3/history/host"
own_files="backup.tmp db.img history/notes lost+found/found snap-shot tls/web.key wal-nut"
(cd "$work/data3" && touch $own_files)
rm "$work/data3/tls/ca.pem" # as after a cluster with --insecure, which must not decide about the next one
ferryd_start 3 --name other
check "it can join a cluster again" await is_waiting 3
files_of_host() { (cd "$work/data3" && find . -type f ! -name '.*' -printf '%P\n' | LC_ALL=C sort | xargs); }
says "and has kept only the operator's files" 0 "$own_files" files_of_host
has_own_files() { (cd "$work/data3" && ls $own_files >/dev/null); }
check "it sets up a new cluster" quiet on 3 cluster init
check "whose store leaves those files alone" has_own_files
finish
