#!/bin/sh
# test: check kvm
# 50 machines started and ended in parallel: nothing is left of them.
. tests/lib/machine.sh
count=50

# Only this test's: other tests start machines at the same time.
processes() {
    grep -lzx "FERRY_RUNTIME_DIR=$FERRY_RUNTIME_DIR" /proc/[0-9]*/environ 2>/dev/null | sed 's/environ$/exe/' |
        xargs -r readlink | grep -cE '/ferry(-machine)?$'
}
numbers=$(i=1; while [ $i -le $count ]; do echo $i; i=$((i + 1)); done)

starts=
for i in $numbers; do
    run "m$i" idle --memory 16M >"$work/start$i" 2>&1 &
    starts="$starts $!"
done
failed=
for pid in $starts; do wait "$pid" || failed="$failed $pid"; done
[ -z "$failed" ] && ok "$count machines started side by side" || not_ok "$count machines started side by side" "$(cat "$work"/start*)"
all_run() { [ "$(ferry ps --format json | jq '[.[] | select(.state == "running")] | length')" = $count ]; }
await all_run && ok "all of them run" || not_ok "all of them run" "$(ferry ps -a)"
check "each has a process" [ "$(processes)" -ge $count ]

# A third each by kill, by kill -9, by stop.
pids=$(ferry ps --format json | jq -r '.[] | select((.name | ltrimstr("m") | tonumber) % 3 == 0) | .pid')
ends=
for i in $numbers; do
    case $((i % 3)) in
    1) ferry kill "m$i" ;;
    2) ferry stop --timeout 100ms "m$i" ;;
    esac >"$work/end$i" 2>&1 &
    ends="$ends $!"
done
# shellcheck disable=SC2086 # a list of process ids
kill -9 $pids
failed=
for pid in $ends; do wait "$pid" || failed="$failed $pid"; done
[ -z "$failed" ] && ok "all of them ended" || not_ok "all of them ended" "$(cat "$work"/end*)"
none_runs() { [ "$(ferry ps --format json | jq length)" = 0 ]; }
await none_runs && ok "none runs any more" || not_ok "none runs any more" "$(ferry ps -a)"
none_is_left() { [ "$(processes)" = 0 ]; }
check "no process is left" await none_is_left

# The names of those that were killed hard can be used immediately, by one of two that try.
i=3 winners=0
while [ $i -le 30 ]; do
    run "m$i" idle --memory 16M >/dev/null 2>&1 &
    first=$!
    run "m$i" idle --memory 16M >/dev/null 2>&1 &
    second=$!
    wait $first && winners=$((winners + 1))
    wait $second && winners=$((winners + 1))
    i=$((i + 3))
done
[ $winners = 10 ] && ok "of two starts of one name exactly one succeeds" || not_ok "of two starts of one name exactly one succeeds" "$winners of 10"
for i in 3 6 9 12 15 18 21 24 27 30; do ferry kill "m$i"; done >/dev/null
check "rm --all" ferry rm --all
left=$(find "$FERRY_RUNTIME_DIR" -mindepth 1 ! -name '.lock' ! -name '.fact-*' ! -name '.machines' ! -name '.machines.resolved')
[ -z "$left" ] && ok "no file is left" || not_ok "no file is left" "$left"
finish
