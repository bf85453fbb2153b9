#!/bin/sh
# test: quick kvm
# A migration over a link with a long round trip, behind a proxy that hides it from the kernel, as ssh does.
. tests/lib/migration.sh

# far_place: like `receive b`, but $place is 100 ms away in each direction.
far_place() {
    receive b
    : >"$work/proxy"
    /usr/bin/python3 -S tests/machine/migrate/long_link.py "${place##*:}" 0.1 >>"$work/proxy" &
    at_exit "kill $!"
    await [ -s "$work/proxy" ]
    place=tcp://127.0.0.1:$(head -1 "$work/proxy")
}

require "a machine runs" at a run web idle
far_place
says "a limit that the round trips exceed is refused" 1 "*round-trip time*--downtime*" \
    at a ferry migrate web "$place" --downtime 250ms
says "before any memory is sent" 0 0 eval 'at a ferry migrate web --status --format json | jq .bytes'
await gone "$receiver"

far_place
require "it migrates with a longer one" at a ferry migrate web "$place" --downtime 10s
check "the estimate has counted the round trips" eval \
    'at a ferry migrate web --status --format json | jq -e ".expected_downtime_us >= 300000"'
says "the state hasn't waited for the last round's confirmation" 0 "*PAUSED STATE ROUND_DONE LOADED*" xargs -a "$work/proxy"
at b ferry kill web >/dev/null
finish
