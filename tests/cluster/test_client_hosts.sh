#!/bin/sh
# test: check kvm namespaces leases
# Client hosts: no log, no store, machines like on others. They migrate between two of them, survive the member
# that their host talks to, stop when their host is cut off, and what such a host may not do is refused.
security=
. tests/lib/hosts.sh
lease_times="--lease 5s --deadline 3800ms --stop 500ms --renew 400ms"

mkdir -p "$work/traces"
for i in 1 2 3 4 5; do # other hosts don't trust the users of a client host
    facts "$i" --host-dir "operator=$(dirname "$guest")"
done
network_start 5
members=1
host_boot 1 --bootstrap
# shellcheck disable=SC2086
await on 1 cluster init $lease_times >/dev/null 2>&1
join() { # HOST ROLE [ASKED]
    members=$1
    host_boot "$1" --join "$(on 1 cluster token --quiet)@$(member_address "${3:-1}")" --role "$2"
    check "host $1 joins as $2" await hosts_alive "$1"
}
join 2 member
check "the join token is hidden from the process list" grep -aqzx '[*]\{20,\}' "/proc/$(ferryd_pid 2)/cmdline"
join 3 auto
join 4 client 2
members=5
host_boot 5
check "a host waits" await grep -qs "waiting for" "$work/log5"
token=$(on 1 cluster token --quiet)
check "there is no other role than those that are" refuses "invalid role 'server'" \
    on 5 cluster join "$token@$(member_address 4)" --role server
false_name() {
    ip netns exec "$net-5" timeout 30 "$ferryd" --data "$work/false" --name h1 --runtime-dir "$work/false-run" \
        --listen-client 10.77.0.5:7002 --join "$token@$(member_address 1)"
}
check "no client host can have the name of another host" refuses "host with the same name" false_name
# By the address of a client host, which says where the store is.
check "it joins as a client" quiet on 5 cluster join "$token@$(member_address 4)" --role client
check "and is there" await hosts_alive 5

role() { # HOST [ASKED]
    on "${2:-1}" cluster hosts --format json | jq -r ".[] | select(.name == \"h$1\") | .role"
}
check "they are client hosts" test "$(role 4) $(role 5 4)" = "client client"
three_voters() {
    on 4 cluster status >"$work/status" 2>&1 && grep -q "3 voters (h.*): tolerates 1 failure" "$work/status" &&
        grep -q "2 client hosts" "$work/status"
}
check "three others are voters, as a client host's status says" await three_voters
nothing_stored() {
    [ ! -e "$work/data4/tls/ca.key" ] && ! ls "$work/data4" | grep -q '^wal-'
}
check "a client host has no log and no CA's key" nothing_stored

passing || finish

# Machines.
create() { # NAME ASKED
    on "$2" vm create "$1" --kernel "$guest" --append "test=idle" --memory 64M --restart always >"$work/output" 2>&1 ||
        { sed 's/^/# /' "$work/output"; return 1; }
    await machine_is "$1" running "$2"
}
migrates() { # NAME TO
    [ "$(machine_field "$1" host "$2")" = "h$2" ] && return 0
    on "$2" vm migrate "$1" --to "h$2" --wait >"$work/output" 2>&1 || { sed 's/^/# /' "$work/output"; return 1; }
    machine_is "$1" running "$2" && [ "$(machine_field "$1" host "$2")" = "h$2" ]
}
check "a machine is made on a client host" create one 4
check "it runs on one" await migrates one 5
check "migrates to another" await migrates one 4
check "to a member" await migrates one 1
check "and back" await migrates one 4
console_says() { # by the ferryd of a host that hasn't it
    on "$1" vm logs one 2>/dev/null | grep -q beat=
}
check "another client host shows its log" await console_says 5
check "a member too" await console_says 2

# The leader is lost, with which client hosts speak.
lead=$(on 1 cluster status --format json | jq -r '.members[] | select(.role == "leader") | .name' | tr -d h)
starts() { # of the first machine, on all hosts
    cat "$work"/log[1-5] | grep -c "machine one .*: starting"
}
before=$(starts)
power_off "$lead"
state_of() { # HOST ASKED
    on "$2" cluster hosts --format json 2>/dev/null | jq -r ".[] | select(.name == \"h$1\") | .state"
}
goes_on() {
    [ "$(state_of "$lead" 4)" = dead ] && machine_is one running 4
}
check "the member that leads is lost, which a client host sees" await goes_on
as_before() {
    [ "$(starts) $(machine_field one host 4)" = "$before h4" ]
}
check "its machine goes on, and isn't started anew" as_before
check "and others are made there" create two 4
check "on one or another" await migrates two 5
host_boot "$lead"
check "the member comes back" await hosts_alive_at 4 5

# A ferryd that is started again remembers whom to ask.
ferryd_kill 4
ferryd_start 4
runs_again() {
    machine_is one running 4
}
check "a client host's ferryd that was killed finds its machine" await runs_again
check "which wasn't started anew" as_before

# What a client host may not do, in spite of its certificate.
store_as() { # HOST ARGUMENT...
    tls=$work/data$1/tls
    shift
    hub "$ferry" cluster store "$@" --store "$(addresses)" --timeout 5s --tls-cert "$tls/host.pem" --tls-key "$tls/host.key" \
        --tls-ca "$tls/ca.pem"
}
host4() {
    store_as 4 "$@"
}
check "it reads the records" quiet host4 get ferry/settings
check "and no others" refuses "permission denied" host4 get secret
check "not all keys" refuses "permission denied" host4 get --prefix ""
check "it changes no settings" refuses "permission denied" host4 put ferry/settings x
check "and no other host's lease" refuses "permission denied" host4 del ferry/renewals/h1
own_host=$(host4 get ferry/hosts/h4)
of_h1=".certificate = \"$(host4 get ferry/hosts/h1 | jq -r .certificate)\""
# Others would take it for a member, and its removal would remove that one.
for change in '.client = false' 'del(.client)' "$of_h1" '.certificate = ""'; do
    check "its host record can't say $change" refuses "permission denied" host4 put ferry/hosts/h4 "$(echo "$own_host" | jq -c "$change")"
done
check "nor spell it otherwise" refuses "permission denied" host4 put ferry/hosts/h4 "$(echo "$own_host" | sed 's/"client":/& /')"
check "and it can't delete the record" refuses "permission denied" host4 del ferry/hosts/h4
check "it gets no token" refuses "permission denied" host4 members token
own_record() { # ORIGINS: a record as that of a machine which a user of a member has described
    echo "{\"v\":1,\"name\":\"spy\",\"wish\":\"running\",\"restart\":\"never\",\"cpus\":1,\"memory\":33554432,
        \"wish_number\":1,\"description\":{\"kernel\":\"/etc/shadow\"}$1}"
}
spy=ferry/machines/11111111-2222-4333-8444-555555555555
check "describes no machine as a user of another host" refuses "permission denied" \
    host4 put "$spy" "$(own_record ',"origins":{"read /etc/shadow":"local"}')"
check "nor as an old host does" refuses "permission denied" host4 put "$spy" "$(own_record "")"
check "but as an operator" quiet host4 put "$spy" "$(own_record ',"origins":{}')"
quiet host4 del "$spy"
for kind in owners tombstones; do
    check "pads no $kind" refuses "permission denied" host4 put "ferry/$kind/${spy##*/}" \
        "$(printf '{"v":1,"name":"spy","stage":"none","host":"","incarnation":0,"epoch":1%21000s}' '')"
done
for key in "owners/${spy##*/}" "states/${spy##*/}" "tombstones/${spy##*/}" requests/x lives/h4 renewals/h4; do
    check "claims no newer format in ${key%/*}" refuses "permission denied" host4 put "ferry/$key" '{"v":99}'
done
quiet store_as 1 put "$spy" '{"v":99}'
quiet store_as 1 put ferry/hosts/future '{"v":99}'
shows() { pattern=$1 && shift && "$@" 2>&1 | grep "$pattern"; }
check "such a record of a member is one row among the machines" shows "${spy##*/} .*unreadable" on 1 vm ls
check "or the hosts" shows "^future .*unreadable" on 1 cluster hosts
check "and no decision takes it for a missing one" refuses "unsupported record format" on 1 cluster remove future
quiet store_as 1 del "$spy"
quiet store_as 1 del ferry/hosts/future
check "has no snapshot" refuses "permission denied" host4 snapshot "$work/snapshot"
check "removes no member" refuses "permission denied" host4 members remove h1
said_where() {
    refuses "is a client host.*on a member host" on 4 cluster "$@"
}
check "what members do is refused there" said_where token
check "or from where the store lets it" refuses "requires a certificate.*member hosts" on 4 cluster backup "$work/saved"
check "the refusal doesn't advise that a member leaves" refuses "cluster remove h4" on 4 cluster leave
check "also to drain others" said_where drain h1
check "itself it may drain" quiet on 4 cluster drain h4
drained() {
    machine_runs_off one h4 4
}
check "then its machine leaves" await drained
quiet on 4 cluster undrain h4
check "it can't be made a voter, and the error says how it could be" refuses "joined as a client.*drain" on 1 cluster voter add h4
lines() { # what its certificate allows at a member's port for clients
    cp "$work/data4/tls/host.pem" "$work/data4/tls/cert.pem"
    cp "$work/data4/tls/host.key" "$work/data4/tls/key.pem"
    hub "tests/cluster/tls_lines.py" "$(member_address 1)" ferry-control/1 "$work/data4/tls" --lines 1 </dev/null
}
no_lines() {
    lines | grep -q '"refused".*can only access the store'
}
check "it is no client of the client protocol" no_lines

# Cut off, its machine stops, and runs elsewhere.
check "the machine is on a client host again" await migrates one 4
isolate 4
elsewhere() {
    machine_runs_off one h4 1
}
check "a client host is cut off: its machine runs elsewhere" await elsewhere
heal
check "it comes back" await hosts_alive_at 4 5

# Removed, it stops, and its certificate is worth nothing.
check "its machines leave it" quiet on 4 cluster drain h4 --wait
cp -r "$work/data4/tls" "$work/stolen"
power_off 4
# In the failsafe mode, all hosts would wait for the answer of one that has a lease and no client host's record.
is_marked_by() { # KEY
    quiet host4 put "$1" "$(host4 get "$1")" && host4 get ferry/hosts/h4 | jq -e .client >/dev/null
}
quiet store_as 2 del ferry/hosts/h4
check "it can't register without a host record that marks it" is_marked_by ferry/lives/h4
check "the mark names its certificate" test "$(host4 get ferry/hosts/h4 | jq .certificate)" = "$(echo "$own_host" | jq .certificate)"
quiet store_as 2 put ferry/hosts/h4 "$(echo "$own_host" | jq -c 'del(.client) | .draining = true')"
renewal_marks_nothing() {
    quiet host4 put ferry/renewals/h4 "$(host4 get ferry/renewals/h4)" && ! host4 get ferry/hosts/h4 | jq -e .client >/dev/null
}
check "its renewal doesn't mark a member that has its name" renewal_marks_nothing
check "it can't register under the record of an earlier member" is_marked_by ferry/lives/h4
check "and stays drained as that one was" test "$(host4 get ferry/hosts/h4 | jq .draining)" = true
# Members refuse to write that for it, but the store may have such a record from the past.
check "its record names another host's certificate" \
    quiet store_as 2 put ferry/hosts/h4 "$(store_as 2 get ferry/hosts/h4 | jq -c "$of_h1")"
removed() {
    on 1 cluster remove h4 2>/dev/null
}
check "a client host is removed" await removed
worthless() {
    refuses "permission denied" hub "$ferry" cluster store get ferry/settings --store "$(addresses)" --timeout 5s --tls-cert \
        "$work/stolen/host.pem" --tls-key "$work/stolen/host.key" --tls-ca "$work/stolen/ca.pem"
}
check "then its certificate is worth nothing" worthless
still_member() {
    store_as 2 members --format json | jq -e 'any(.[]; .name == "h1")' >/dev/null
}
check "and the other host is still a member" still_member
host_boot 4
says_removed() {
    grep -q "this host was removed from the cluster" "$work/log4"
}
check "its ferryd says that it was removed, and ends" await says_removed
turned_away() { # a client host's own port
    cp "$work/stolen/host.pem" "$work/stolen/cert.pem"
    cp "$work/stolen/host.key" "$work/stolen/key.pem"
    hub "tests/cluster/tls_lines.py" "$(member_address 5)" ferry-stream/1 "$work/stolen" --lines 1 </dev/null |
        grep -q "its host was removed"
}
check "other client hosts turn it away as well" await turned_away
keeps_token() {
    token=$(on 1 cluster token --quiet)
    lead=$(on 1 cluster status --format json | jq -r '.members[] | select(.role == "leader") | .name' | tr -d h)
    statuses=$(hub python3 "$root/tests/cluster/store_requests.py" foreign_poll "$(member_address "$lead")" \
        "${token%.*}" "$work/data1/tls" "$work/data5/tls" | xargs)
    [ "$statuses" = "done done done" ] || { echo "# $statuses" && false; }
}
check "a client host's poll doesn't end another host's token" keeps_token
# In the failsafe mode, hosts don't ask one that is marked as a client host. So a member must never be registered under that mark.
quiet store_as 2 put ferry/hosts/h6 "$own_host"
members=6
network_add 6
host_boot 6 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
was_never_marked() {
    registered=$(store_as 2 get ferry/lives/h6 --format json | jq -e '.. | .create_revision? // empty') &&
        store_as 2 get ferry/hosts/h6 --revision "$registered" | jq -e '.client | not' >/dev/null
}
check "a member that takes the name of a client host removes the mark with its registration" await was_never_marked
check "no machine ran twice" check_traces
finish
