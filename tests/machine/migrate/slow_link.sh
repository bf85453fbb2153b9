#!/bin/sh
# test: soak kvm
# A migration over a link whose queue takes a whole round in one go, and needs longer for it than the limit for silence.
. tests/lib/migration.sh

require "a machine runs" at a run web "pattern size=4M fill=random rate=1" --memory 64M
await grep -q 'pattern ready' "$work/a/web/console.log"
require "it is paused, so that one round is enough" at a ferry pause web
receive b
/usr/bin/python3 -S tests/machine/migrate/long_link.py "${place##*:}" 0 100000 >"$work/proxy" &
at_exit "kill $!"
await [ -s "$work/proxy" ]
check "it migrates" at a ferry migrate web "tcp://127.0.0.1:$(head -1 "$work/proxy")"
check "it is on the target" await is_at b web paused
at b ferry kill web >/dev/null
finish
