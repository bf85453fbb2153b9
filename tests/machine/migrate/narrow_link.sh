#!/bin/sh
# test: quick kvm
# A migration through a port mapping that limits each connection uses several of them, without an option.
. tests/lib/migration.sh

require "a machine runs" at a run web "pattern size=48M fill=random rate=1" --memory 64M
find_parts a web
receive b
/usr/bin/python3 -S tests/machine/migrate/narrow_link.py "${place##*:}" 4000000 >"$work/proxy" &
at_exit "kill $!"
await [ -s "$work/proxy" ]
require "it migrates" at a ferry migrate web "tcp://127.0.0.1:$(head -1 "$work/proxy")" --downtime 10s
check "several connections have carried its data through the mapping" [ "$(grep -c used "$work/proxy")" -ge 2 ]
at b ferry pause web >/dev/null
check "no page is lost" pattern_holds b web
at b ferry kill web >/dev/null
finish
