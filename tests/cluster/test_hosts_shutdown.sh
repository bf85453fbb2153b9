#!/bin/sh
# test: check kvm namespaces leases
# A host shuts down: its machines migrate first, if --drain-at-shutdown is set, or are stopped and start on other hosts.
# After its next boot it takes machines again.
. tests/lib/hosts.sh
facts 2 --drain-at-shutdown 60s
require "three hosts form a cluster" hosts_start 3
create() { # NAME [OPTION]...
    name=$1
    shift
    quiet on 1 vm create "$name" --kernel "$guest" --append "test=idle" --memory 64M --wait "$@"
}
create web && quiet on 1 vm migrate web --to h2 --wait
create pinned --host h2
console_of() { # HOST NAME
    cat "$work/run$1/$(machine_field "$2" uuid)/console.log"
}
beats=$(console_of 2 web | grep -c "beat=")
check "host 2 prepares for its shutdown" on 2 cluster shutdown
there=$(machine_field web host)
check "its machine has left" test "$there" != h2
check "and runs" machine_is web running
first_beat() { # of what the machine has printed on its new host
    console_of "${there#h}" web | sed -n 's/.*beat=\([0-9]*\).*/\1/p' | head -n 1
}
was_migrated() { [ "$(first_beat)" -ge "$beats" ]; }
check "it was migrated, not started again" await was_migrated
check "one that can't leave is stopped" test -z "$(machine_field pinned host)"
check "and is to run again" test "$(machine_field pinned desired)" = running
power_off 2
host_boot 2
check "after a boot the host takes its machine back" await machine_is pinned running

here=${there#h}
asked=$((here % 3 + 1))
check "another host stops its machines" on "$here" cluster shutdown
check "they start elsewhere" await machine_runs_off web "h$here" "$asked"
quiet on "$asked" cluster drain "h$here"
power_off "$here"
host_boot "$here"
is_back() {
    grep -q "new incarnation 2" "$work/log$here"
}
check "it is back" await is_back
is_drained() {
    [ "$(on "$here" cluster hosts --format json | jq -r ".[] | select(.name == \"h$here\") | .state")" = drained ]
}
check "an operator's drain doesn't end with a boot" await is_drained
for i in 1 2 3; do on "$i" cluster shutdown; done
for i in 1 2 3; do kill "$(ferryd_pid "$i")"; done
for i in 1 2 3; do check "after the whole cluster's shutdown, heartbeat $i ends" await not heartbeat_pid "$i"; done
check "no machine ran twice" check_traces
finish
