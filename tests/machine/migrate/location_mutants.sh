#!/bin/sh
# test: soak kvm namespaces cpu limit=3600
# The randomized migration test finds each defect in tests/lib/defects/location.edits.
. tests/lib/test.sh

finds() { # MUTANT PATTERN: the first fault that the test reports matches the pattern
    tests/machine/migrate/random_migrations.py --mutant "$1" --runs 100 --steps 30 --shrink 0 >"$work/output" 2>&1
    grep -E "^# WRONG: .*($2)" "$work/output"
}
check "a failed forced start that unlocks the old copy" finds HERE_BEFORE_START "as here instead of"
check "a signal during the switchover that unlocks the old copy" finds HERE_BY_EXIT_REASON "two hosts would start"
check "a crash during the copy that leaves doubt" finds DOUBT_DURING_COPY "as in-doubt instead of"
finish
