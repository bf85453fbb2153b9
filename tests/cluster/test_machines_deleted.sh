#!/bin/sh
# test: check kvm namespaces leases
# Machines that are deleted while a host with their memory is lost: the name is free immediately, and the
# tombstone stays until that host has stopped what it had, or was removed from the cluster.
. tests/lib/hosts.sh

require "three hosts form a cluster" hosts_start 3

create() { # NAME: its UUID is in $uuid
    uuid=$(on "${ask:-1}" vm create "$1" --wait --kernel "$guest" --append "test=idle" --memory 64M --restart always)
}

find_home() { # NAME ASKED-HOST: where it is, and another host to ask
    home=$(machine_field "$1" host "$2" | tr -d h)
    ask=$((home % 3 + 1))
}

has_process() { # HOST
    [ -n "$(on "$1" ps --format json | jq -r ".. | objects | select(.name? == \"$uuid\") | .name")" ]
}

has_none() { # HOST
    ! has_process "$1"
}

is_unknown() { # NAME-OR-UUID
    refuses "machine '.*' not found" on "$ask" vm show "$1"
}

waits_for() { # UUID HOST-NAME: the list of all says so
    on "$ask" vm ls --all --format json >"$work/output" 2>&1 &&
        [ "$(jq -r ".[] | select(.uuid == \"$1\") | .state + \" \" + (.pending_cleanup | join(\" \"))" "$work/output")" = "deleted $2" ]
}

tells() { # WORDS: of what has happened to that machine since $since
    on "$ask" vm events "$uuid" --once --since "$since" >"$work/output" 2>&1
    grep -q "$1" "$work/output"
}

create d
find_home d 1
first=$uuid lost=$home
since=$(on "$ask" cluster status --format json | jq .revision)
isolate "$lost"
check "a machine whose host is cut off is deleted" sh -c \
    "'$ferry' vm delete d --wait --runtime-dir '$work/run$ask' >/dev/null"
check "it is a machine no more" await is_unknown d
check "its tombstone waits for the host" await waits_for "$first" "h$lost"
on "$ask" vm ls --all >"$work/output"
check "the list of all says so to people" grep -q "^d .*deleted.*for host 'h$lost' to confirm" "$work/output"
check "the usual list doesn't have it" test "$(on "$ask" vm ls --format json | jq length)" = 0
check "what is left of it can be looked at by its UUID" test "$(machine_field "$first" pending_cleanup[0] "$ask")" = "h$lost"
check "the status counts it" test "$(on "$ask" cluster status --format json | jq -r '"\(.machines) \(.machines_deleted)"')" = "0 1"
check "its process is still there" await has_process "$lost"
create d
check "its name is another one's at once" test "$uuid" != "$first"
check "which runs" await machine_is d running "$ask"
uuid=$first
heal
check "when the host is back it ends what it had" await has_none "$lost"
check "and the tombstone goes" await is_unknown "$first"
check "with an event" await tells "cleaned up on all hosts"
check "the host knew what it was" test "$(grep -c "has no record" "$work/log$lost")" = 0
check "the new machine of that name runs on" await machine_is d running "$ask"
check "all hosts are alive" await hosts_alive_at "$ask" 3
on "$ask" vm delete d --wait >/dev/null

# Its disk is free for another machine, and its logs stay until then.
create_with_disk() {
    on "$ask" vm create "$1" --wait --timeout 30s --kernel "$guest" --append "test=idle" --memory 64M --restart always \
        --disk "$shared/disk.img,size=1M" >/dev/null
}
check "a machine has a disk" create_with_disk f
find_home f "$ask"
on "$ask" vm stop f --wait >/dev/null
on "$home" rm --all >/dev/null
check "ferry rm --all keeps its logs" test -s "$work/run$home/$(machine_field f uuid "$ask")/log"
on "$ask" vm delete f --wait >/dev/null
check "when it is deleted, another one can have the disk" create_with_disk g
on "$ask" vm delete g --wait >/dev/null

# A former host isn't asked to clean up, but it still has the machine's logs.
lists() { on "$1" ps --all --format json | grep -q "$uuid"; }
for name in m10 m9 m2 m1; do create $name; done
says "vm ls sorts by name" 0 "m1?m2?m9?m10" on "$ask" vm ls -q
find_home m1 "$ask"
quiet on "$ask" vm stop m1 --wait
quiet on "$ask" vm set m1 --host "h$ask"
check "a stopped machine starts on another host" quiet on "$ask" vm start m1 --wait
check "its former host still lists it" lists "$home"
for name in m1 m2 m9 m10; do quiet on "$ask" vm delete $name --wait; done
check "until it's deleted" await eval '! lists "$home"'

# Taken elsewhere before it was deleted; and its first host never comes back.
create e
find_home e "$ask"
lost=$home
since=$(on "$ask" cluster status --format json | jq .revision)
power_off "$lost"
check "a machine runs elsewhere when its host is lost" await machine_runs_off e "h$lost" "$ask"
on "$ask" vm delete e --wait >/dev/null
check "deleted there, it waits for its first host" await waits_for "$uuid" "h$lost"
check "that host is removed" await on "$ask" cluster remove "h$lost"
check "then nothing is waited for" await is_unknown "$uuid"
check "with an event that says why" await tells "host 'h$lost' was removed from the cluster"

check "no machine ran twice" check_traces
passing || sed 's/^/# /' "$work/trace_report" "$work/output"
finish
