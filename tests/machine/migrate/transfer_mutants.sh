#!/bin/sh
# test: soak kvm
# The tests of transfers notice each fault of tests/lib/defects/transfer.edits.
. tests/lib/test.sh

notices() { # MUTANT TEST: a unit test, a script, or a lie
    case $2 in
    test_*) FERRY_MUTANT=$1 "$build/defects/tests/unit/$2" ;;
    incoming_power) FERRY_MUTANT=$1 tests/machine/migrate/incoming_power.sh ;;
    *) FERRY_MUTANT=$1 tests/machine/migrate/lies.sh "$(echo "$2" | tr _ -)" ;;
    esac >"$work/output" 2>&1
    grep -m1 '^not ok' "$work/output" >"$work/found"
}
sed -n 's/^\([A-Z_]*\) (\(.*\)): .*/\1 \2/p' tests/lib/defects/transfer.edits >"$work/mutants"
while read -r mutant test; do
    check "$test notices $mutant" notices "$mutant" "$test" </dev/null
    sed 's/^not ok/# by/' "$work/found"
done <"$work/mutants"
finish
