#!/bin/sh
# test: check kvm namespaces
# Machines migrate between two clusters, with their disks: berlin is host 1, and paris is host 2. Only the ports for
# clients are open between them.
security=
. tests/lib/hosts.sh

ferryd=${FERRYD:-$build/defects/ferryd}
lease_times="--lease 50s --deadline 45s --stop 1s --renew 1s" # nothing here waits for the end of a lease
mkdir "$work/pool1" "$work/pool2"
facts 1 --host-pool "near=$work/pool1,local" --host-dir "operator=$shared,ro"
facts 2 --host-pool "far=$work/pool2,local" --host-dir "operator=$shared,ro"
paris_starts() {
    network_add 2
    members=2
    host_boot 2 --bootstrap
    await on 2 cluster init $lease_times && await hosts_alive_at 2 1
}
both_start() { hosts_start 1 && paris_starts; }
require "two clusters start" both_start
open_one_port() {
    heal
    for one in 1 2; do
        ip netns exec "$net-$one" nft add rule inet cut in iif eth0 tcp flags == syn tcp dport != 7001 drop
    done
}
open_one_port

create() { # NAME [OPTION]...
    new_name=$1
    shift
    on 1 vm create "$new_name" --wait --kernel "$guest" --append "test=blk mode=loop size=1M seconds=0" --memory 64M \
        --disk near:16M "$@" >"$work/output" 2>&1 && await works "$new_name" 1
}
console() { echo "$work/run$2/$(machine_field "$1" uuid "$2")/console.log"; }
requests() { grep -sc 'blk loop requests=' "$(console "$@")"; }
has_more_requests() { [ "$(requests "$1" "$2")" -gt "${3:-0}" ] 2>/dev/null; }
# The guest compares all that it has written.
works() { # NAME CLUSTER
    machine_is "$1" running "$2" && await has_more_requests "$1" "$2" "$(requests "$@")" &&
        ! grep 'result=fail\|error' "$(console "$@")"
}
migrates() { on "$2" vm migrate "$1" --to "$3" --wait >"$work/output" 2>&1; }
is_refused() { refuses "$1" on 1 vm migrate "${2:-shop}" --to paris: --wait; }
is_empty() { # CLUSTER
    [ "$(on "$1" vm ls --all --format json | jq length)" = 0 ] && [ -z "$(ls "$work/pool$1")" ]
}
starts() { grep -hv 'machine shy ' "$work/log1" "$work/log2" | grep -c ': starting, epoch'; }
# The administrator of a cluster makes a certificate, and that of the other one puts it on its hosts.
introduce() { # TARGET-CLUSTER ITS-NAME SOURCE-CLUSTER ITS-NAME
    mkdir -p "$work/data$3/clusters"
    on "$1" cluster tenant set "$4" >/dev/null &&
        on "$1" cluster client-certificate "$4" --tenant "$4" --read-only --out "$work/data$3/clusters/$2" >/dev/null
}
agree() { on "$1" cluster tenant set "$2" --accept-from "$2" --accept-pool "$3" --accept-kernels "$shared" >/dev/null; }
in_berlin() { ip netns exec "$net-1" "$ferry" "$@" --cluster "$work/data1/clusters/paris"; }

# ---- agreements ----

head -c 64K /dev/urandom >"$work/seed"
check "a machine runs in berlin, with three disks" create shop --disk near:1M --disk "$work/seed,ro"
check "it doesn't migrate to a cluster that its host doesn't know" is_refused "cluster isn't configured"
introduce 2 paris 1 berlin
check "nor to one that hasn't agreed" is_refused "doesn't accept machines"
check "which has that in its audit" sh -c "'$ferry' cluster audit --runtime-dir '$work/run2' | grep -q 'berlin.*arrival.offer.*refused'"
agree 2 berlin far
on 2 cluster tenant set berlin --disk 8M >/dev/null
check "nor beyond the limits of its tenant there" is_refused "tenant 'berlin' would exceed its disk quota"
on 2 cluster tenant set berlin --disk 1G --accept-pool other >/dev/null
check "nor to a pool that no host has" is_refused "no host in the destination cluster"
agree 2 berlin far
check "it has run all the time" works shop 1
check "and paris has nothing of it" is_empty 2

offer() { # MEMBERS of a description [UUID]
    in_berlin cluster api arrival.offer name=evil "uuid=${2:-00000000-0000-4000-8000-000000000001}" epoch=1 order=1 restart=never \
        migration=00000000-0000-4000-8000-000000000002 "description={\"cpus\":1,\"memory\":67108864,$1}"
}
check "berlin can't name a tap of paris" refuses "networks other than" offer '"nets":[{"kind":"tap","interface":"eth0"}]'
taken=00000000-0000-4000-8000-000000000003
deleted_by() {
    store_host=2 host_store put "ferry/backups/$taken" "$(jq -nc --arg tenant "$1" '{v: 1, job: "", host: "", repository: "", failure: "",
        begun_ms: (now * 1000 | floor), deleted_epoch: 9, deleted_tenant: $tenant, deleted_ms: 1, restores: 0, restored_ms: 0}')"
}
quiet deleted_by other
check "nor the UUID of another tenant's backups" refuses "backups of a deleted machine" offer '"debug_exit":true' $taken
quiet deleted_by berlin
check "which its own tenant may use again" refuses "debug-exit" offer '"debug_exit":true' $taken
check "nor a test device" refuses "debug-exit" offer '"debug_exit":true'
check "nor nesting without permission" refuses "nested allow" offer '"kernel":"/guest","cpu":"host,+nested"'
check "even as a vendor's CPU flag" refuses "nested allow" offer '"kernel":"/guest","cpu":"host,+vmx"'
check "nor a socket" refuses "vsock" offer '"vsock":{"cid":3,"socket":"/run/x"}'
check "nor a directory above that of the kernels" refuses "special characters" offer '"kernel":"/boot/.."'
on 2 vm create shy --tenant berlin --kernel "$guest" --append test=idle --memory 64M --away machine:evil --wait >/dev/null
check "rules of machines in paris bind one that arrives" refuses "no host in the destination cluster" offer '"kernel":"/guest"'
check "the UUID of a machine in paris is refused" refuses "same UUID already exists" offer '"kernel":"/guest"' "$(machine_field berlin/shy uuid 2)"
on 2 vm create former --kernel /dev/null --stopped >/dev/null
former=$(machine_field former uuid 2)
on 2 vm delete berlin/shy former --wait >/dev/null
on 2 cluster tenant set berlin --accept-kernels /kernels >/dev/null # which no host offers, so no receiver waits
offer '"kernel":"/etc/shadow","disks":[{"path":"/etc/passwd","base":"/etc/shadow","size":512}]' "$former" >"$work/output" 2>&1
in_berlin cluster api event.list since_ms=1 --format json >"$work/events"
check "the UUID of a deleted machine doesn't give its events" \
    jq -e "[.events[] | select(.uuid == \"$former\") | .event] | index(\"desired\") and (index(\"gone\") | not)" "$work/events"
paths_are_own() {
    on 2 vm show berlin/evil --format json | jq -e \
        '.description | .kernel == "/kernels/shadow" and (.disks[0] | (.path | test("^far:evil-.{8}/disk$")) and .base == null)' >/dev/null
}
check "paris chooses all paths itself" paths_are_own
check "a decision needs the ticket" refuses "no matching incoming migration" in_berlin cluster api arrival.commit name=evil ticket=guess
check "berlin's certificate changes nothing else" refuses "is not allowed to call" in_berlin vm delete evil
check "berlin withdraws its offer" quiet in_berlin cluster api arrival.withdraw name=evil migration=00000000-0000-4000-8000-000000000002
check "which leaves nothing" await is_empty 2
agree 2 berlin far

# ---- there and back ----

on 1 snapshot shop first --disks-only >/dev/null
on 1 disk export shop/disk0 "$work/before" --snapshot first >/dev/null
on 2 cluster tenant set berlin --disk 17M >/dev/null
check "its snapshots must fit into what its disks leave of the limit" is_refused "the tenant's --disk"
check "paris keeps nothing of them" await is_empty 2
on 2 cluster tenant set berlin --disk 1G >/dev/null
check "the machine migrates to paris" migrates shop 1 paris:
check "where it finds all that it has written" await works berlin/shop 2
check "and its read-only disk" cmp -s "$work/seed" "$work"/pool2/shop-*/seed.iso
on 2 disk export berlin/shop/disk0 "$work/after" --snapshot first >/dev/null
check "and its snapshot" cmp -s "$work/before" "$work/after"
check "berlin has nothing of it any more" await is_empty 1
introduce 1 berlin 2 paris
agree 1 paris near
check "it migrates back" migrates berlin/shop 2 berlin:
check "and works" await works paris/shop 1
check "paris has nothing of it any more" await is_empty 2
check "it was started only once" test "$(starts)" = 1
on 1 vm restart paris/shop --wait >"$work/output" 2>&1
check "it can start again, from its copied disks" await works paris/shop 1
check "its snapshot is restored" quiet on 1 restore paris/shop first --yes
check "and it starts from that" quiet on 1 start paris/shop
on 1 vm delete paris/shop --wait >"$work/output" 2>&1
check "and its deletion removes them" await is_empty 1

# ---- the link is cut at the switch ----

# New machines stop their process when all is copied, just before they ask who has the machine.
ferryd_kill 1
FERRY_FAILURE_POINT=source-before-ask:stop ferryd_start 1
await hosts_alive 1
starts_before=$(starts)
create goes && create stays && create forced
stopped_processes() { ps -eo pid=,stat=,args= | awk -v run="$work/run1" '$2 ~ /^T/ && index($0, run) {print $1}'; }
all_are_stopped() { [ "$(stopped_processes | wc -l)" = 3 ]; }
for name in goes stays forced; do
    on 1 vm migrate --no-wait "$name" --to paris: >/dev/null
done
check "three machines are copied" await all_are_stopped
cut 1 2
cut 2 1
# shellcheck disable=SC2046 # several numbers
kill -CONT $(stopped_processes)
owners_are() { [ "$(machine_field "$1" host 1) $(machine_field "berlin/$1" host 2)" = "$2" ]; }
check "without the link, each cluster leaves a machine to the other" await owners_are goes "paris: berlin:"
check "and the second one" await owners_are stays "paris: berlin:"
check "and the third" await owners_are forced "paris: berlin:"
check "berlin doesn't take it back by itself" refuses "cluster 'paris:' .* may already be running" on 1 vm migrate goes --cancel
on 2 vm delete --no-wait berlin/forced >/dev/null
check "but an operator can" quiet on 1 vm migrate forced --cancel --force
on 2 vm stop --no-wait berlin/stays >/dev/null
ferryd_kill 1
ferryd_start 1
open_one_port
check "with the link, and after a restart of ferryd, paris takes one machine" await works berlin/goes 2
check "and refuses the one that was stopped there, which continues in berlin" await works stays 1
check "as does the one that the operator has taken back" await works forced 1
on 1 vm delete --no-wait forced >/dev/null
has_only() { [ "$(on "$1" vm ls --all --format json | jq -r '.[].name')" = "$2" ] && [ "$(ls "$work/pool$1" | grep -vc "^$2-")" = 0 ]; }
check "berlin has only that one" await has_only 1 stays
check "and paris only the other" await has_only 2 goes
check "all have kept their memory" test "$(starts)" = $((starts_before + 3))

# ---- what doesn't migrate ----

create lean --disk near:1M
detached=$(on 1 vm show lean --format json | jq -r '.description.disks[1].path')
on 1 kill lean >/dev/null
on 1 vm stop lean --wait >/dev/null
on 1 vm set lean --remove disk1 >/dev/null
on 1 vm start lean --wait >/dev/null
on 1 snapshot lean first --disks-only >/dev/null
check "a machine with a detached disk migrates" quiet on 1 vm migrate lean --to paris: --no-snapshots --wait
check "berlin deletes the machine" await not quiet on 1 vm show lean
check "and keeps that disk until an operator deletes it" quiet on 1 disk rm "$detached" --host h1
left=$(on 1 disk ls --host h1 --format json | jq -r '.[] | select(.snapshots == ["first"]).path')
check "and so the snapshot that has stayed behind" await quiet on 1 disk rm "$left" --host h1
check "then nothing is left" await has_only 1 stays

# ---- a resized machine ----

quiet on 1 vm create grown --wait --kernel "$guest" --append test=cpus --memory 32M --max-cpus 4
await grep -qs online=1 "$(console grown 1)"
quiet on 1 set grown --cpus 3
check "a resized machine migrates" migrates grown 1 paris:
says "with its reservation" 0 3 machine_field berlin/grown cpus 2
says "and can be resized again" 0 "*effective now*" on 2 set berlin/grown --cpus 2

check "no machine ran twice" check_traces
passing || sed 's/^/# /' "$work/output" "$work/trace_report"
finish
