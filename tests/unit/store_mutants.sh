#!/bin/sh
# test: check
# The unit tests of the log and the store notice each fault of tests/lib/defects/store.edits.
. tests/lib/test.sh
programs=$build/defects/tests/unit

# Only a plain failure counts: a program that doesn't start, or crashes, proves nothing.
notices() { # PROGRAM MUTANT
    FERRY_MUTANT=$2 "$programs/$1"
    [ $? = 1 ]
}
sed -n 's/^\([A-Z_]*\) (\(test_[a-z]*\)): .*/\1 \2/p' tests/lib/defects/store.edits >"$work/mutants"
while read -r mutant program; do
    check "$program notices $mutant" notices "$program" "$mutant" </dev/null
done <"$work/mutants"
for program in test_wal test_store; do
    check "$program without a mutant" "$programs/$program"
done
finish
