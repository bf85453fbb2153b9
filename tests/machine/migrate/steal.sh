#!/bin/sh
# test: check kvm
# The steal time that a guest reads from KVM's record and from ferry's page, while it is paused, in a snapshot, and after a
# migration. It never decreases, and has no time in which the guest was not to run. It is at most the sum of what ferry and
# the host's scheduler caused.
. tests/lib/migration.sh
SLACK_MS=100 # the guest's reports and ferry's numbers aren't read at the same moment

spin() { at "$1" run "$2" "spin seconds=0" --cpu-affinity 0 --cpu-backend own >/dev/null; }
stat_of() { at "$1" ferry stats "$2" --format json | jq ".vcpus[0].$3"; }
ferry_steal() { stat_of "$1" m ferry_steal_ns; }
delayed() { stat_of "$1" m run_delay_ns; }
reports() { grep -c 'steal_ms=' "$work/$1/m/console.log"; }
has_reported() { [ "$(reports "$1")" -gt "$2" ]; }
# Waits for N reports that begin from now on.
hear() { await has_reported "$1" "$(($(reports "$1") + $2))"; }
value_of() { sed -n "s/.* $2=\([0-9a-z]*\).*/\1/p" "$work/$1/m/console.log" | tail -n 1; }
has_worked() { [ "$(stat_of "$1" "$2" cpu_ns)" -gt "$3" ]; }
# A while of HOST's other machine: 500 ms of its CPU time.
a_while() { await has_worked "$1" "$2" "$(($(stat_of "$1" "$2" cpu_ns) + 500000000))"; }

# between LOW VALUE HIGH
between() {
    [ "$2" -ge "$1" ] && [ "$2" -le "$3" ] && return
    echo "$2 is not from $1 to $3"
    return 1
}
# begin HOST, end HOST TEST [DELAYED]: the steal time that the guest has read since then is what ferry and the host caused.
# DELAYED ns of it were caused by the host and belong to a process that has exited.
begin() {
    from_ferry=$(ferry_steal "$1") from_delayed=$(delayed "$1")
    hear "$1" 1
    from_steal=$(value_of "$1" steal_ms) from_page=$(value_of "$1" ferry_steal_ms)
}
end() {
    hear "$1" 2
    end_page=$(value_of "$1" ferry_steal_ms) end_steal=$(value_of "$1" steal_ms)
    end_ferry=$((($(ferry_steal "$1") - from_ferry) / 1000000))
    end_delayed=$((($(delayed "$1") - ${3:-$from_delayed}) / 1000000))
    check "$2: the page" between "$from_page" "$end_page" $((from_page + end_ferry + SLACK_MS))
    if [ "$end_steal" = none ]; then
        skip "$2: steal time" "this KVM has none"
    else
        check "$2: steal time" between "$from_steal" "$end_steal" $((from_steal + end_ferry + end_delayed + SLACK_MS))
    fi
}

check "two machines on one CPU" spin a m
check "of which one keeps the other waiting" spin a other
hear a 2
check "ferry causes steal time" [ "$(ferry_steal a)" -gt 0 ]

begin a
at a ferry pause m >/dev/null
paused=$(ferry_steal a)
a_while a other
check "a paused machine has no steal time" [ "$(ferry_steal a)" = "$paused" ]
at a ferry resume m >/dev/null
end a "over a pause"

# Paused, so that the sum no longer changes.
begin a
at a ferry pause m >/dev/null
paused=$(ferry_steal a) delay=$(($(delayed a) - from_delayed))
at a ferry snapshot m "$work/snap" >/dev/null
at a ferry kill m >/dev/null
a_while a other
at a ferry restore --detach "$work/snap" >/dev/null
check "a restored machine goes on from the same sum" [ "$(ferry_steal a)" = "$paused" ]
at a ferry resume m >/dev/null
end a "over a snapshot" $((-delay))

spin b third
begin a
at a ferry pause m >/dev/null
paused=$(ferry_steal a) delay=$(($(delayed a) - from_delayed))
receive b
at a ferry migrate m "$place" --downtime 10s --timeout 2m >/dev/null 2>&1
check "a migrated machine continues with the same sum" [ "$(ferry_steal b)" = "$paused" ]
at b ferry resume m >/dev/null
end b "over a migration" $((-delay))
for host in a b; do
    for name in m other third; do at $host ferry kill $name >/dev/null 2>&1; done
done
finish
