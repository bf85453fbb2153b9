#!/bin/sh
# The unit tests of the log and the store notice each fault of tests/defects/store.edits.
cd "$(dirname "$0")/../.." || exit 1
programs=${FERRY_BUILD:-build}/defects/tests/unit
sed -n 's/^\([A-Z_]*\) (\(test_[a-z]*\)): .*/\1 \2/p' tests/defects/store.edits | while read -r mutant program; do
    # Only with a plain failure: one that doesn't start, or crashes, proves nothing.
    FERRY_MUTANT=$mutant "$programs/$program" >/dev/null 2>&1
    if [ $? = 1 ]; then
        echo "ok - $program notices $mutant"
    else
        echo "not ok - $program notices $mutant"
    fi
done
for program in test_wal test_store; do
    if "$programs/$program" >/dev/null 2>&1; then
        echo "ok - $program without a mutant"
    else
        echo "not ok - $program without a mutant"
    fi
done
