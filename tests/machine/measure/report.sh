#!/bin/sh
# test: quick kvm
# --report without a command, and counters that outlast a migration and the machine's end.
. tests/lib/migration.sh
use_fake_ssh
FERRY_RUNTIME_DIR=$work/a
report=$work/report.json
has() { jq -e "$1" "$report" >/dev/null || { cat "$report" && false; }; }
foreground() { ferry run "$GUEST" --memory 32M --report "$report" "$@" </dev/null; }

check "a machine that ends at once" foreground --rm --append "test=hello exit=s5"
check "has a report when the command returns" has '.complete and .exit_status == 0 and .end.reason == "power-off"'
check "with its settings and the kernel's digest" has ".machine.memory == 33554432 and .machine.name == .end.name and
    .digests.kernel == \"$(sha256sum <"$GUEST" | cut -c 1-64)\""
check "the host" has ".host.kernel == \"$(uname -r)\" and .host.processor and .samples[0].host.busy_s > 0"
check "times and counters" has '.elapsed_s > 0 and .started < .ended and (.totals | .vcpu_ns > 0 and .ferry_ns > 0 and .userspace_exits > 0)'
says "a crash keeps its status" 4 "*crashed*" foreground --append "test=crash mode=panic"
check "and is reported" has '.exit_status == 4 and .end.reason == "crash"'

echo precious >"$work/other"
ln -s report.json "$work/link"
for path in other link missing/report.json; do
    says "$path is refused before the start" 1 "*--report*" run web idle --report "$work/$path"
done
mkdir "$work/gone"
run lost idle --report "$work/gone/report.json" >/dev/null
rmdir "$work/gone"
ferry kill lost >/dev/null
says "a report that can't be written is logged" 0 "*--report*" ferry logs --vmm lost

rm "$report"
run shot idle --report "$report" >/dev/null
kill -KILL "$(ferry ps --format json | jq '.[0].pid')"
await test -e "$report"
check "the report of a killed process says that it is incomplete" has '.complete == false'

require "a machine writes to its disk" run web "blk mode=loop" --disk "$work/disk,size=1M,iops=500" --report "$report"
await grep -q "blk loop" "$work/a/web/console.log"
check "it migrates" ferry migrate web b --downtime 5s
check "the source's report ends there" has '.end.reason == "migrated" and .totals.disk_writes > 0 and .totals.migrations == 0'
before=$(jq -c .totals "$report")
at b ferry kill web >/dev/null
says "an ended machine has its counters" 0 "*stopped*disk0*requests*" at b ferry stats web
says "ferry wait writes a report afterwards" 1 "web: killed" at b ferry wait web --report "$report"
check "which covers both hosts" has ".complete and .machine.name == \"web\" and
    (.totals | .migrations == 1 and .disk_writes >= $before.disk_writes and .userspace_exits >= $before.userspace_exits)"
finish
