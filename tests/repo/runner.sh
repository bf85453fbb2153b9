#!/bin/sh
# test: quick
# The runner and the scripts' library report each kind of failure, and repeat a test only with a measured reason.
. tests/lib/test.sh

# A checkout of its own, with the runner and no tests.
mkdir -p "$work/tests/cluster" "$work/build" "$work/scripts"
cp -r pytest.ini "$work"
cp -r tests/conftest.py tests/lib "$work/tests"
cd "$work" || exit
touch tests/times.tsv tests/quarantine tests/allowed_skips

script() { # NAME HEAD BODY
    printf '#!/bin/sh\n# test: %s\n. tests/lib/test.sh\n%s\n' "$2" "$3" >"tests/$1.sh"
    chmod +x "tests/$1.sh"
}
run_tests() { /usr/bin/python3 -m pytest "$@" >output 2>&1; }
printed() { grep -q -- "$1" output || { cat output && return 1; }; }
fails() { printed "^FAILED tests/$1.sh::.*$2"; }

script passes quick 'check one true; says two 1 "*x*" sh -c "echo x; exit 1"; finish'
script check quick 'check one false; check two true; finish'
script subshell quick '(check one false) >/dev/null; check two true; finish'
script wait quick 'await_seconds=0; check one true; await false; finish'
script hidden_wait quick 'await_seconds=0; hide() { await false; true; }; check one hide; finish'
script early_exit quick 'check one true; exit 0'
script hidden_end quick 'ok one; check two skip_all three "a reason"; finish'
script crash quick 'check one not sh -c "kill -KILL \$\$"; finish'
script no_check quick finish
script typo quick 'chekc one false; check two true; finish'
script hangs "quick limit=1" 'check one true; sleep 600'
script daemon quick "setsid sleep 600 & echo \$! >$work/daemon; check one true; finish"
script variable quick 'check one test -z "$CALLERS_OWN"; finish'
script skips quick 'skip one "no reason"; finish'
script allowed quick 'skip one "a reason"; finish'
script rare quick 'check one false; finish'
script rare_overlap quick 'invariant one false; finish'
echo 'tests/allowed.sh::*: a reason' >tests/allowed_skips
printf 'tests/%s unknown\n' rare.sh::rare rare_overlap.sh::rare_overlap >tests/quarantine

mkdir -m 0 closed
export CALLERS_OWN=yes CI=true PATH="$PATH:$work/closed"
check "a run with failures fails" not run_tests -n 2
for name in check subshell wait hidden_wait early_exit hidden_end crash no_check typo hangs skips rare_overlap; do
    check "$name is a failure" fails $name
done
check "nothing else is, and the last line counts the checks" test "$(tail -n 1 output)" = "10 passed, 12 failed, 3 skipped"
check "a failure in quarantine is named" printed "^QUARANTINED tests/rare.sh"
check "a process that a test leaves is ended" not kill -0 "$(cat daemon)"
says "a script that fails has the status 1" 1 "not ok - one*" tests/check.sh
check "a broken product shortens the waits of the other tests" printed "^4 tests have failed"
script set_up quick 'await_seconds=0; await false; await_seconds=600; await false; check one touch went_on; finish'
says "a script ends after a wait has timed out" 1 "not ok - a wait has timed out*within 0 s: false" tests/set_up.sh
check "before its next check" test ! -e went_on
script impatient quick 'await_seconds=9; await false; finish'
says "when many tests have failed, it waits less" 1 "*within 0 s*" env FERRY_TEST_MANY_FAILED="$work/output" tests/impatient.sh
rm tests/*.sh

# ---- what runs the guests ----

script guests "quick kvm processor" 'check one test "$stand_in" = "$PWD/build/tests/kvm/${STAND_IN:-generic}/stand_in.so"; finish'
script no_guests quick 'check one test -z "$STAND_IN"; finish'
STAND_IN=generic
export STAND_IN
check "a test that depends on the processor runs as each recorded host" run_tests -n 0
check "the summary names a recorded host" printed "^Guests ran on the stand-in as the host 'partial-epyc' in 1 test\.$"
check "and the one that the user has chosen" printed "^Guests ran on the stand-in as the host 'generic' in 1 test\.$"
STAND_IN=mistyped
check "an unknown host fails the run" not run_tests -n 0
check "and the known ones are named" printed "They are: generic, .*partial-epyc"
unset STAND_IN
rm tests/*.sh

# ---- repeats ----

# The first try of such a script stops the runner for longer than a short deadline, and then does this.
stalls() { # NAME NEEDS FAILURE
    script "cluster/$1" "quick $2" "if mkdir $work/$1; then kill -STOP \$PPID; sleep 3; kill -CONT \$PPID; $3; fi; ok two; finish"
}
stalls excused leases 'check one false'
stalls overlap leases 'invariant one false'
stalls wrong_byte leases 'check one cmp pytest.ini tests/conftest.py'
stalls late_overlap leases 'at_exit invariant_is_broken; require one false'
stalls long_deadline '' 'check one false'
script cluster/no_stall "quick leases" "if mkdir $work/no_stall; then check one false; fi; ok two; finish"

# This lab runs its command on this computer.
printf '#!/bin/sh\necho boot >>boots; shift 3; exec env TMPDIR="$PWD" "$@"\n' >scripts/lab
chmod +x scripts/lab
dies='echo "lab: lab1 died"; kill -KILL $PPID'
script lab_first "check in-lab boot=one" 'ok one; finish'
script lab_dies "check in-lab boot=one" "if mkdir $work/lab_dies; then $dies; exit; fi; ok one; finish"
script lab_later "check in-lab boot=one" 'ok one; finish'
script lab_too_late "check in-lab" "if mkdir $work/lab_too_late; then check one false; $dies; fi; ok two; finish"

run_tests -n 4
check "a test is repeated after a stall" printed "^REPEATED tests/cluster/excused.*stalled"
check "but not with a broken invariant" fails cluster/overlap
check "also if only the cleanup finds it" fails cluster/late_overlap
check "nor with a wrong byte" fails cluster/wrong_byte
check "nor if the deadline was longer" fails cluster/long_deadline
check "nor without a stall" fails cluster/no_stall
check "a test is repeated when the lab has died" printed "^REPEATED tests/lab_dies.*the lab died"
check "but not if it had failed before" fails lab_too_late
check "the summary counts the repeats" printed " 2 repeats"
check "the others have passed" test "$(grep -c '^\[.*\] ok ' output)" = 4
check "the summary counts the tests in the lab" printed "^Guests ran in the lab in 4 tests"
check "tests share a boot of the lab" test "$(wc -l <boots)" = 3

echo 'tests/cluster/random_runs.py::random_runs unknown' >tests/quarantine
run_tests -n 0
check "a test that doesn't mark its invariants can't be in quarantine" printed "can't be in tests/quarantine"
: >tests/quarantine

# ---- the runner's own mishaps ----

rm tests/*.sh tests/cluster/*.sh
script passes quick 'ok one; finish'
script long soak 'check one false; finish'
run_tests -n 0 -m soak --cache-clear
run_tests -n 0 --lf
check "--lf runs a test of the tier soak that has failed" fails long

script kills quick "at_exit 'touch $work/cleaned'; kill -KILL \$PPID; await false; finish"
run_tests -n 1 tests/kills.sh
check "a test whose worker dies has failed" fails kills crashed
await_seconds=20
check "and it cleans up" await test -e cleaned

script child none "at_exit 'sleep 0.5; touch $work/child_cleaned'; touch $work/child_runs; await false; finish"
script parent quick "tests/child.sh & await test -e $work/child_runs; kill -TERM \$PPID; wait"
check "an interrupted run fails" not run_tests -n 0 tests/parent.sh
check "and lets a test's child clean up" test -e child_cleaned
rm tests/kills.sh tests/parent.sh

run_tests -n 1 tests/passes.sh tests/mistyped.sh
check "a file that doesn't exist is named" printed "mistyped.sh doesn't exist"

# ---- heads ----

script wrong "quick kmv" finish
echo '#!/bin/sh' >tests/forgotten.sh
check "wrong heads fail the run" not run_tests -n 1
check "an unknown word is named" printed "'kmv' is unknown"
check "and so is a script without a head" printed "forgotten.sh has no line"
check "the last line counts both" test "$(tail -n 1 output)" = "1 passed, 2 failed, 0 skipped"
finish
