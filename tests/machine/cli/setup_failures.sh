#!/bin/sh
# test: quick kvm
# Each step of a machine's start fails once: by a system call that fails, and by too few open files. The machine then runs
# all the same, or `ferry run` says what went wrong, leaves nothing behind and never crashes.
. tests/lib/machine.sh

truncate -s 1M "$work/disk"
start() { # PRELOADED VARIABLE...: what ferry is given
    preloaded="$1 $LD_PRELOAD"
    shift
    timeout 60 env "$@" LD_PRELOAD="$preloaded" ferry run --name broken --kernel "$GUEST" --memory 32M --cpus 2 --disk "$work/disk" --vsock cid=7,socket="$work/vsock" \
        --debug-exit --append test=hello </dev/null >"$work/out" 2>&1
}

# judge STATUS WHAT: complains about that end of a start.
judge() {
    problem=
    # 1: the test guest's way to say that it passed; 2: a failure, as --debug-exit has it.
    [ "$1" = 1 ] || [ "$1" = 2 ] || problem="status $1"
    grep -aq "result=pass" "$work/out" || grep -q "^ferry run: ..........*" "$work/out" || problem="$problem, no sentence"
    grep -aq "result=pass" "$work/out" || [ ! -e "$FERRY_RUNTIME_DIR/broken/control.sock" ] || problem="$problem, a socket is left"
    ! grep -qs "this process ends here" "$FERRY_RUNTIME_DIR/broken/log" || problem="$problem, a crash"
    [ -z "$VERBOSE" ] || printf '# %s: %s\n' "$2" "$(head -c 300 "$work/out" | head -n 1)"
    [ -z "$problem" ] || printf '%s: %s\n%s\n' "$2" "${problem#, }" "$(head -c 600 "$work/out" | tr -d '\r')" >>"$work/problems"
    ferry rm broken >/dev/null 2>&1
    rm -f "$work/vsock"
}
no_problems() {
    [ ! -s "$work/problems" ] && return 0
    cat "$work/problems"
    rm "$work/problems"
    return 1
}

site=0
while :; do
    : >"$work/site"
    start "$PWD/build/tests/machine/cli/fail_call.so" FERRY_DEBUG_FAIL_SITE=$site FERRY_DEBUG_FAIL_LOG="$work/site"
    status=$?
    [ -s "$work/site" ] || break
    judge $status "$site: $(cat "$work/site")"
    site=$((site + 1))
done
check "no failed call breaks a start ($site places)" no_problems
check "there are many places" [ $site -gt 50 ]

files=20 # the shell itself needs some
while [ $files -lt 75 ]; do
    (ulimit -n $files && start "")
    judge $? "$files open files"
    files=$((files + 10))
done
check "nor do too few open files" no_problems
finish
