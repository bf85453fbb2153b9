#!/bin/sh
# test: soak lab
# The lab itself, from the host: status, streams, collecting, timeouts, several hosts, nothing left behind.
. tests/lib/test.sh
results=build/lab/test-results
at_exit 'rm -rf "$results"'

same() {
    [ "$1" = "$2" ] || { printf 'expected: %s\nfound: %s\n' "$2" "$1" && return 1; }
}
contains() {
    grep -q -- "$2" "$1" || { echo "no line matches '$2' in:" && cat "$1" && return 1; }
}
# emulator PID: the process id of the QEMU that the lab process PID started.
emulator() {
    tr ' ' '\n' <"/proc/$1/task/$1/children" | sed -n '/./p' | tail -n 1
}

# What it says when it makes the images anew is not what is tested here.
scripts/linux-guest >"$work/out" 2>&1
check "the stock guest's images can be made" same $? 0

# --- one run that shows most of it
rm -rf "$results"
scripts/lab --collect "$results" --env LAB_TEST_VALUE='a  b' -- sh -c '
    printf "%s\n" "$@"
    echo "value=$LAB_TEST_VALUE"
    pwd
    sha256sum scripts/lab
    build/tests/linux/lab/kvm_smoke
    rtc=/sys/class/rtc/rtc0/since_epoch
    echo "clocks $(cat $rtc) $(date +%s) $(cat $rtc)"
    echo "to stderr" >/dev/stderr
    mkdir "$1/deep"
    head -c 300000 /dev/urandom >"$1/deep/random"
    sha256sum <"$1/deep/random"
    head -c 1000000 /dev/zero | tr "\0" x
    sleep 1000 &
    exit 7' -- "$results" "two words" "it's" '$HOME' >"$work/out" 2>"$work/err"
check "the exit status is the command's" same $? 7
check "arguments arrive unchanged" same "$(sed -n '1,4p' "$work/out")" "$results
two words
it's
\$HOME"
check "--env passes a variable" contains "$work/out" '^value=a  b$'
check "the current directory is the checkout's" contains "$work/out" "^$PWD\$"
check "the checkout's files are there" contains "$work/out" "$(sha256sum <scripts/lab | cut -d' ' -f1)"
check "/dev/kvm runs a guest" contains "$work/out" '^ok 1 - /dev/kvm runs a real-mode guest$'
check "whatever the other CPU does meanwhile" contains "$work/out" '^ok 2 - '
# The real-time clock is of QEMU's making; the kernel's own clock counts TSC cycles since the boot.
check "the clock has the right rate" awk '
    /^clocks / { found = 1; bad = $3 < $2 - 2 || $3 > $4 + 2; print }
    END { exit bad || !found }' "$work/out"
check "stderr stays apart" same "$(cat "$work/err")" "to stderr"
check "output is complete when the command ends" same "$(tail -n 1 "$work/out" | tr -d '\n' | wc -c)" 1000000
check "--collect brings files back" contains "$work/out" \
    "^$(sha256sum <"$results/deep/random" | cut -d' ' -f1) "

# --- three concurrently: one ended by TERM, one by KILL, one by its timeout
mkfifo "$work/term.out" "$work/kill.out"
scripts/lab --cpus 1 -- sh -c 'echo running; sleep 1000' >"$work/term.out" 2>&1 &
term=$!
scripts/lab --cpus 1 -- sh -c 'echo running; sleep 1000' >"$work/kill.out" 2>&1 &
kill=$!
scripts/lab --cpus 1 --timeout 1 -- sleep 1000 >"$work/timeout.out" 2>&1
check "--timeout ends it with 124, even while it boots" same $? 124
read -r line <"$work/term.out"
check "output comes while the command runs" same "$line" running
term_emulator=$(emulator $term)
kill -TERM $term
wait $term
check "TERM ends it with 143" same $? 143
check "TERM leaves no emulator" await gone "$term_emulator"
read -r line <"$work/kill.out"
check "two runs at once don't disturb each other" same "$line" running
kill_emulator=$(emulator $kill)
kill -KILL $kill
wait $kill 2>/dev/null
check "KILL leaves no emulator" await gone "$kill_emulator"

# --- failures of the lab itself
scripts/lab --cpus 1 -- sh -c 'echo c >/proc/sysrq-trigger; sleep 1000' >"$work/out" 2>&1
check "a crash of the lab is status 125" same $? 125
check "a crash shows the console" contains "$work/out" 'console: .*Kernel panic'
scripts/lab --file /nonexistent -- true >"$work/out" 2>&1
check "a missing --file is status 125" same $? 125
check "a missing --file is named" contains "$work/out" '/nonexistent: no such file'

# --- three hosts
scripts/lab --cpus 1 --hosts 3 --on 2 'echo "I am $LAB_HOST"; exit 0' -- sh -c '
    next=lab$((LAB_INDEX % LAB_HOSTS + 1))
    ping -c 3 -W 30 -s 4000 $next | grep -q "3 packets received" && echo "reached $next"
    lab-exec $next "printf \"this is %s\n\" \$LAB_HOST; exit 40"
    echo "status $?"' >"$work/out" 2>&1
check "several hosts end with 0 when all did" same $? 0
check "--on gives a host its own command" contains "$work/out" '^lab2| I am lab2$'
check "host 1 reaches host 2" contains "$work/out" '^lab1| reached lab2$'
check "host 3 reaches host 1" contains "$work/out" '^lab3| reached lab1$'
check "lab-exec runs on the other host" contains "$work/out" '^lab3| this is lab1$'
check "lab-exec returns the status" contains "$work/out" '^lab3| status 40$'
scripts/lab --cpus 1 --hosts 2 --on 1 'exit 3' --on 2 'sleep 1000' >"$work/out" 2>&1
check "a failed host ends the others, and its status is returned" same $? 3

finish
