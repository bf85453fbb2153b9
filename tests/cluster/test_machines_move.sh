#!/bin/sh
# test: check kvm namespaces leases
# test[etcd]: soak kvm namespaces leases FERRY_TEST_STORE=etcd
# Machines that the cluster migrates while they run: there and back, with a disk, and with a side that dies.
. tests/lib/hosts.sh

require "three hosts form a cluster" hosts_start 3
# The hosts have the firewall that the documentation recommends, so migrations keep to their ports.
awk '/^```nft/ { inside = 1; next } /^```/ { inside = 0 } inside' docs/reference/ports.md |
    sed "s,10\.0\.0\.0/24,$subnet.0/24," >"$work/nftables.conf"
for i in 1 2 3; do
    check "host $i has its firewall" ip netns exec "$net-$i" nft -f "$work/nftables.conf"
done
truncate -s 8M "$shared/disk.img"
uuid=$(on 1 vm create disk --kernel "$guest" --append "test=blk mode=loop seconds=0" --memory 64M \
    --disk "$shared/disk.img" --restart always --wait)
on 1 vm create idle --kernel "$guest" --append "test=idle" --memory 64M --restart always --wait >/dev/null
check "two machines run" test -n "$uuid"

next_host() { # after the one it is on
    here=$(machine_field "$1" host "${2:-1}" | tr -d h)
    echo $((here % 3 + 1))
}

beat() { # the guest's count of seconds
    grep -ho "beat=[0-9]*" "$work"/run*/"$(machine_field idle uuid)"/console.log | tr -d 'a-z=' | sort -n | tail -1
}

move() { # NAME: to the next host
    to=$(next_host "$1")
    on 1 vm migrate "$1" --to "h$to" --wait >"$work/output" 2>&1 || { sed 's/^/# /' "$work/output"; return 1; }
    machine_is "$1" running && [ "$(machine_field "$1" host)" = "h$to" ]
}

# A guest that writes faster than the link carries. The first migration continues during the next checks.
on 1 vm create writer --kernel "$guest" --append "test=dirty size=2M rate=20 bytes=512 fill=random seconds=0" --memory 64M --wait >/dev/null
there=$(machine_field writer host | tr -d h)
writes() { on "$there" vm logs writer | grep -q 'dirty ms='; }
await writes
move_writer() { on 1 migrate writer "h$(next_host writer)" --timeout 3m "$@" >"$work/writer" 2>&1; }
for option in "--downtime 500us" "--downtime 2m" "--bandwidth 1"; do
    # shellcheck disable=SC2086 # two words
    move_writer $option
    check "$option is refused" grep -q "must be between" "$work/writer"
done
move_writer --bandwidth 3M --downtime 1ms --throttle 0 &
hopeless=$!

sleep 2
before=$(beat) epoch=$(machine_field idle epoch)
on "$(machine_field idle host | tr -d h)" vm logs idle --follow >"$work/followed" 2>&1 &
await grep -q beat= "$work/followed"
check "a machine migrates" move idle
check "ferry logs --follow says where it went" await grep -q "'idle' moved to host '$(machine_field idle host)'" "$work/followed"
check "and on" move idle
check "and back" move idle
counts_on() { [ "$(beat)" -gt "$before" ]; }
check "it counted on, and wasn't started anew" await counts_on
check "in the epochs of its migrations" test "$(machine_field idle epoch)" = $((epoch + 3))
check "a machine with a disk migrates while it writes" move disk
check "and on" move disk
check "a migration to an unknown host is refused" sh -c \
    "! '$ferry' vm migrate idle --to h9 --runtime-dir '$work/run1' 2>/dev/null"

wait "$hopeless"
check "a migration that can't end fails, and says why" \
    grep -qz "'writer' is still running on .*faster than --bandwidth allows.*--downtime" "$work/writer"
throttle() { on "$there" migrate writer --status --format json | jq .throttle; }
check "--throttle 0 has kept the guest's speed" test "$(throttle)" = 0
move_writer --bandwidth 3M --downtime 1ms &
hopeless=$!
is_slowed() { [ "$(throttle)" -gt 0 ]; }
check "without that option, the guest is slowed" await is_slowed
on 1 migrate writer --cancel >/dev/null
wait "$hopeless"
check "it migrates with a longer --downtime" move_writer --bandwidth 3M --downtime 30s --throttle 0
on 1 vm delete writer --wait >/dev/null

# A migration is cancelled: its target's ferryd is stopped, so that it can't begin. That must be done before the target
# is fenced. So it neither leads the store nor manages: its replacement would take most of that time.
manager=$(on 1 cluster status --format json | jq -r .manager)
target=$(on 1 cluster hosts --format json |
    jq -r "[.[] | select(.role != \"leader\" and .name != \"$manager\")][0].name" | tr -d h)
[ "$(machine_field idle host)" != "h$target" ] || move idle
ask=$((target % 3 + 1))
daemons_stop "$target"
on "$ask" vm migrate idle --to "h$target" --wait >"$work/waited" 2>&1 &
waiter=$!
reserved() { [ "$(machine_field idle migration.stage "$ask")" = reserved ]; }
check "a migration waits for its target" await reserved
call_off() { on "$ask" vm migrate idle --cancel >/dev/null; }
check "it can be called off" call_off
called_off() { [ "$(machine_field idle migration.stage "$ask")" = aborted ] && machine_is idle running "$ask"; }
check "and is" await called_off
wait "$waiter"
check "who waits for it gets an error" test $? = 1
check "with the reason" grep -qz "'idle' is still running on .*migration to 'h$target' failed: .*canceled" "$work/waited"
passing || sed 's/^/# /' "$work/waited"
daemons_continue "$target"
await hosts_alive_at "$ask" 3
on "$ask" vm migrate idle --cancel >"$work/output" 2>&1
check "one that isn't migrating gets that error" grep -q "isn't migrating" "$work/output"

# A drained host is empty in the end, and nothing goes there.
drained=$(machine_field disk host)
on 1 cluster drain "$drained"
is_empty() {
    [ "$(on 1 cluster hosts --format json | jq -r ".[] | select(.name == \"$drained\") | .machines")" = 0 ]
}
check "a drained host's machines migrate away" await is_empty
check "and run elsewhere" await machine_is disk running
on 1 vm explain disk >"$work/output"
check "explain says why a host is none to go to" grep -q "^$drained .*drain" "$work/output"
check "a migration there is refused" sh -c \
    "! '$ferry' vm migrate disk --to '$drained' --runtime-dir '$work/run1' 2>/dev/null"
on 1 vm create big --kernel "$guest" --memory 2G >/dev/null
is_pending() {
    machine_is big pending && machine_field big reason | grep -q memory
}
check "a machine that fits nowhere waits, and says why" await is_pending
on 1 vm delete big --wait >/dev/null
on 1 cluster undrain "$drained"

# The target's ferryd dies as the migration begins: it is aborted, or done; the machine runs once.
target=$(next_host idle)
on "$((target % 3 + 1))" vm migrate --no-wait idle --to "h$target" >/dev/null
ferryd_kill "$target"
ferryd_start "$target"
settled() {
    machine_is idle running "$1" &&
        case $(machine_field idle migration.stage "$1") in null | aborted) ;; *) false ;; esac
}
check "it runs although the target's ferryd died" await settled "$((target % 3 + 1))"

# Each host of a migration loses its power during it.
for side in target source; do
    to=$(next_host idle)
    from=$(machine_field idle host | tr -d h)
    [ "$side" = target ] && victim=$to || victim=$from
    ask=$((victim % 3 + 1))
    on "$ask" vm migrate --no-wait idle --to "h$to" >/dev/null
    sleep 0.5
    power_off "$victim"
    check "it runs although the $side lost its power" await settled "$ask"
    host_boot "$victim"
    await hosts_alive 3
done

check "no machine ran twice, no disk had two writers" check_traces
sed 's/^/# /' "$work/trace_report"
finish
