#!/bin/sh
# test: quick kvm
# A start keeps the evidence of the run before, and a machine without its runtime directory isn't taken for dead.
. tests/lib/machine.sh
export FERRY_DATA_DIR="$work/machines"
has_printed() { ferry logs "$1" | grep -q "$2"; }

# ---- the previous run ----

require "a guest crashes" run web "crash mode=panic" --disk "$work/disk,size=1M"
await is_state web ended
says "its first run has no previous one" 1 "*no previous logs found for 'web'*" ferry logs --previous web
mv "$work/disk" "$work/aside"
check "a start fails" not ferry start web
says "and leaves the console's log" 0 "*crash mode=panic*" ferry logs web
says "and the reason of the end" 0 "*stopped (crash*" ferry ps -a
mv "$work/aside" "$work/disk"

ferry set web --append test=power >/dev/null
require "the machine starts again" ferry start web
await has_printed web "power ready"
check "with a new log" not has_printed web "crash mode=panic"
says "--previous has the guest's last words" 0 "*crash mode=panic*" ferry logs --previous web
says "and the crash report" 0 "*the guest crashed*" ferry logs --previous --vmm web
says "ferry why names that end" 0 "*previous run ended at *: crash*ferry logs --previous web*" ferry why web --interval 10ms

ferry set web --restart on-failure >/dev/null
require "a restart applies a policy" ferry restart web
await has_printed web "power ready"
kill -KILL "$(ferry ps --format json | jq '.[0].pid')"
await sh -c 'ferry logs --vmm web | grep -q "restarted by the restart policy"'
await is_state web running
says "a process without a report is named, too" 0 "*previous run*died unexpectedly*" ferry why web --interval 10ms
ferry kill web >/dev/null
check "ferry rm removes the machine" ferry rm web
check "with the logs of both runs" [ ! -e "$FERRY_RUNTIME_DIR/web" ]

# ---- a deleted runtime directory ----

require "a machine runs" run db power --restart always
require "and one without a name" ferry run -d --kernel "$GUEST" --append test=power --memory 32M
nameless=$(ferry ps -q | grep -vx db)
at_exit "ferry kill db $nameless >/dev/null"
rm -r "$FERRY_RUNTIME_DIR"
says "ps shows it without its runtime directory" 0 "*db *unreachable (runtime files deleted)*" ferry ps
says "and doesn't call it ended" 0 unreachable state db
for command in start restart stop rm; do
    says "$command refuses" 1 "*'db' *running*ferry kill db*" ferry $command db
done
check "ferry kill ends it" ferry kill db
check "also the one without a name" ferry kill "$nameless"
says "so none is left" 0 "" ferry ps -q
require "it starts again" ferry start db
rm -r "$FERRY_RUNTIME_DIR/db"
says "ps also notices the loss of one machine's files" 0 unreachable state db
check "rm -f ends and removes it" ferry rm -f db
says "for good" 0 "" ferry ps -aq
finish
