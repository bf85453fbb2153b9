# shellcheck shell=dash
# What all test scripts share: checks that print TAP, waits, a work directory, and the cleanup. Scripts run in the root
# of the checkout, and source this file or another one of this folder. docs/internals/testing.md describes the line
# "# test:" in a script's head.
#
#   check NAME COMMAND...                  the command succeeds
#   require NAME COMMAND...                the same, and the script ends if the command fails
#   invariant NAME COMMAND...              the same as check, for what no slow computer can excuse
#   says NAME STATUS PATTERN COMMAND...    the command ends with this status, and its output matches the shell pattern
#   subtests COMMAND...                    the command, which prints TAP itself, succeeds
#   await COMMAND...                       repeats the command until it succeeds. A timeout ends the script
#   ok NAME, not_ok NAME [DETAIL]..., skip NAME REASON, skip_all NAME REASON
#   not COMMAND...                         the command fails
#   passing                                whether nothing has failed so far
#   at_exit CODE                           runs the code at the script's end, before the code that was registered earlier
#   finish                                 ends the script. A script that ends in another way has failed

# Whether the script's head has this word.
test_needs() { grep -qsE "^# test(\[[^]]*\])?:.* $1( |\$)" "$0"; }

# Starts the script again in the namespaces that it needs. Other users than root get a user namespace, too.
if [ -z "${FERRY_TEST_UNSHARED:-}" ]; then
    # An empty network namespace can't download anything. The test itself reports a failure.
    ! test_needs debian || [ "$(id -u)" != 0 ] || LD_PRELOAD='' scripts/debian-host "${SUITE:-bookworm}" >/dev/null
    test_namespaces=
    ! test_needs network || test_namespaces="--net --mount"
    if [ "$(id -u)" != 0 ] && { test_needs network || test_needs namespaces; }; then
        test_namespaces="--user --map-root-user --mount $test_namespaces"
    fi
    if [ -n "$test_namespaces" ]; then
        # shellcheck disable=SC2086 # several options
        exec tests/lib/unshared "$test_namespaces" "$0" "$@"
    fi
fi

unset FERRY_RUNTIME_DIR FERRY_DATA_DIR FERRY_CLUSTER FERRY_CERTIFICATES FERRY_FAILURE_POINT
root=$PWD
build=${FERRY_BUILD:-$root/build}
# The tests' jq is gojq. Debian 12's jq 1.6 takes ten times as long to start, and its -e succeeds without input, so that
# `ferry ... | jq -e` would pass when ferry fails. gojq sorts the keys of objects.
PATH=$build:$root/tests/lib/bin:$PATH:/usr/sbin:/sbin
work=$(mktemp -d "${TMPDIR:-/tmp}/ferry-test.XXXXXX") || exit 1
export FERRY_IMAGE_DIR="$work/images" XDG_CONFIG_HOME="$work/config" XDG_DATA_HOME="$work/data"
export FERRY_LOGOUT_CHECK=off # on a desktop, each start would print a warning
# The library of the stand-in for KVM, if this computer needs it, or if STAND_IN names a recorded host.
stand_in=$root/build/tests/kvm/${STAND_IN:-generic}/stand_in.so
if [ -z "${STAND_IN:-}" ] && [ -r /dev/kvm ] && [ -w /dev/kvm ]; then
    stand_in=
fi
if [ -n "${STAND_IN:-}" ] && [ ! -e "$root/tests/lib/kvm/hosts/$STAND_IN.txt" ]; then
    echo "STAND_IN=$STAND_IN is no recorded host: they are in tests/lib/kvm/hosts" >&2
    rmdir "$work"
    exit 2
fi

# Failures are kept in files, so that those in subshells count, too.
test_state=$(mktemp -d "$work-state.XXXXXX") || exit 1
test_count=0
test_finished=
test_is_ending=
test_cleanup=

# ---- results ----

ok() { echo "ok - $1"; }
skip() { echo "ok - $1 # SKIP $2"; }

not_ok() {
    local detail
    echo "not ok - $1"
    echo "$1" >>"$test_state/failed"
    shift
    for detail in "$@"; do
        [ -z "$detail" ] || printf '%s\n' "$detail" | tail -n 40 | sed 's/^/# /'
    done
}

passing() { [ ! -e "$test_state/failed" ] && [ ! -e "$test_state/timeouts" ]; }

# Tells the runner that the script must not be repeated, even if the computer has stalled.
invariant_is_broken() { : >"$test_state/invariant"; }

# Prints the waits that have timed out since the last call. Fails if there are none.
test_take_timeouts() {
    [ -e "$test_state/timeouts" ] || return 1
    cat "$test_state/timeouts"
    rm "$test_state/timeouts"
}

test_has_timed_out() { [ -e "$test_state/has_timed_out" ]; }

test_report_timeouts() {
    [ ! -e "$test_state/timeouts" ] || not_ok "a wait has timed out" "$(test_take_timeouts)"
}

# What follows a wait builds on it. So a script ends at the first check after a timeout.
test_begin_check() {
    test_report_timeouts
    ! test_has_timed_out || [ -n "$test_is_ending" ] || exit 1
}

# ---- checks ----

# The command runs in the script's own shell, so it can set variables and start background jobs.
check() {
    local check_name="$1" check_status=0 check_output
    shift
    test_begin_check
    test_count=$((test_count + 1))
    check_output=$test_state/output$test_count
    "$@" >"$check_output" 2>&1 || check_status=$?
    if [ $check_status = 0 ] && [ ! -e "$test_state/timeouts" ]; then
        ok "$check_name"
        return 0
    fi
    case "$*" in
    "cmp "* | "await cmp "*) invariant_is_broken ;; # a wrong byte
    esac
    not_ok "$check_name" "$* ended with status $check_status" "$(cat "$check_output")" "$(test_take_timeouts)"
    return 1
}

# A command that is missing or crashes is no success.
not() {
    local not_status=0
    "$@" || not_status=$?
    [ $not_status -gt 0 ] && [ $not_status -lt 126 ]
}

require() { check "$@" || finish; }

invariant() { check "$@" || { invariant_is_broken && return 1; }; }

# For a command that prints TAP itself.
subtests() { "$@" || not_ok "$1 succeeds" "$* ended with status $?"; }

# The output is that of both streams. It stays in says_output.
says() {
    local says_name="$1" says_wanted="$2" says_pattern="$3" says_status=0
    shift 3
    test_begin_check
    says_output=$("$@" 2>&1 </dev/null) || says_status=$?
    # shellcheck disable=SC2254 # the pattern is meant as one
    case $says_output in
    $says_pattern)
        if [ "$says_status" = "$says_wanted" ] && [ ! -e "$test_state/timeouts" ]; then
            ok "$says_name"
            return 0
        fi
        ;;
    esac
    not_ok "$says_name" "$* ended with status $says_status; expected were $says_wanted and the output $says_pattern" \
        "$says_output" "$(test_take_timeouts)"
    return 1
}

# ---- waits ----

# How long await waits, in seconds. A script may raise the limit.
await_seconds=120
[ -z "${LAB_HOST:-}" ] || await_seconds=300

# Sets test_now to the seconds since the computer's boot.
test_read_clock() { IFS=. read -r test_now _ </proc/uptime; }

await() {
    local await_limit="$await_seconds" await_start await_output await_pause=0.03
    test_count=$((test_count + 1))
    await_output=$test_state/output$test_count
    test_read_clock
    await_start=$test_now
    until "$@" >"$await_output" 2>&1; do
        ! test_has_timed_out || [ -n "$test_is_ending" ] || return 1
        # After a failure of this script, or of several tests of the run, waits usually fail. They shouldn't take long.
        { passing && [ ! -e "${FERRY_TEST_MANY_FAILED:-}" ]; } || await_limit=$((await_seconds / 10))
        test_read_clock
        if [ $((test_now - await_start)) -ge "$await_limit" ]; then
            { echo "not so within $await_limit s: $*" && tail -n 10 "$await_output"; } >>"$test_state/timeouts"
            : >"$test_state/has_timed_out"
            return 1
        fi
        sleep $await_pause
        case $await_pause in
        0.03) await_pause=0.1 ;;
        0.1) await_pause=0.2 ;;
        *) await_pause=0.3 ;;
        esac
    done
}

# A dying process keeps its files and their locks until the last of its threads has exited.
gone() { ! grep -qs '^State:.[^ZX]' "/proc/$1"/task/*/status; }
# kill_and_await PID: use this instead of `kill -KILL` if the next step needs the process's locks or ports.
kill_and_await() { kill -KILL "$1" && await gone "$1"; }

# ---- the end ----

at_exit() { test_cleanup="$1
$test_cleanup"; }

finish() {
    # A check hides its command's output, so the rest of the script would be lost without a message.
    [ -z "${check_name:-}" ] || not_ok "the script ends outside of a check"
    test_finished=yes
    exit 0
}

skip_all() {
    skip "$1" "$2"
    finish
}

# Without udev, only root may open the device.
skip_all_without_taps() { [ -w /dev/net/tun ] || skip_all "machines with taps" "no right to open /dev/net/tun"; }

# KEEP=yes keeps the work directory.
test_end() {
    local end_status=$?
    trap '' INT TERM HUP
    test_is_ending=yes
    test_report_timeouts
    [ -n "$test_finished" ] || test_has_timed_out || not_ok "the script reaches its end" "it ended with status $end_status"
    end_status=0
    passing || end_status=1
    eval "$test_cleanup" 2>/dev/null
    [ ! -e "$test_state/invariant" ] || echo "# an invariant is broken"
    rm -rf "$test_state"
    [ -n "${KEEP:-}" ] || rm -rf "$work"
    exit $end_status
}
trap test_end EXIT
trap 'exit 1' INT TERM HUP
