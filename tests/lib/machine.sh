# shellcheck shell=dash
# For tests of machines on one host. They have a runtime directory of their own, and are killed at the script's end.
#
# GUEST is the test guest; `run NAME TEST [OPTION]...` starts it detached, after removing any stopped machine with that name.
. tests/lib/test.sh
# Its ferry has the failure points (docs/internals/testing.md).
DEFECTS=$build/defects
GUEST=build/guest/testguest.elf
export FERRY_RUNTIME_DIR="$work/run"
[ -z "$stand_in" ] || ! test_needs kvm || export LD_PRELOAD="$stand_in"

# In all runtime directories: some tests have several.
kill_machines() {
    local lock machine
    for lock in "$work"/*/*/lock; do
        [ -e "$lock" ] || continue
        machine=${lock%/lock}
        command ferry kill --runtime-dir "${machine%/*}" "${machine##*/}" >/dev/null 2>&1
    done
}
at_exit kill_machines

# on_terminal_of COLUMNS COMMAND...: prints what the command writes to a terminal of this width.
on_terminal_of() {
    terminal_width=$1
    shift
    {
        echo "stty cols $terminal_width <&1"
        printf "'%s' " "$@"
    } >"$work/terminal.sh"
    TERM=xterm socat -lf /dev/null -u "EXEC:sh $work/terminal.sh,pty,setsid,ctty,stderr" STDOUT | tr -d '\r'
}

# free_name NAME: removes a stopped machine with this name, if there is one, so that `ferry run` accepts the name again.
free_name() {
    [ -e "$FERRY_RUNTIME_DIR/.machines/$1/description.json" ] || [ -e "${FERRY_DATA_DIR:-}/machines/$1/description.json" ] || return 0
    ferry rm --cluster none "$1" >/dev/null 2>&1 </dev/null || true
}

run() {
    run_name=$1 run_test=$2
    shift 2
    free_name "$run_name"
    ferry run --name "$run_name" --detach --kernel "$GUEST" --append "test=$run_test" --memory 32M "$@"
}

# live_change NAME --disk DISK|--net NIC|--remove ID: changes a running machine without saving the change, as libvirt can.
live_change() { "$root/build/tests/machine/devices/live_change" "$@"; }

# One request to a machine's control socket: prints the answer without the hello before it.
ask() { printf '%s\n' "$2" | socat -t 20 - "UNIX-CONNECT:$FERRY_RUNTIME_DIR/$1/control.sock" | tail -n +2; }
state() { ferry ps -a --format json | jq -r --arg name "$1" '.[] | select(.name == $name) | .state'; }
is_state() { [ "$(state "$1")" = "$2" ]; }

# templates FILTER: applies a jq filter to the templates in `ferry disk ls`, with one entry for each template.
templates() {
    ferry disk ls --format json |
        jq -r "map(select(.template)) | group_by(.template) | map(.[0] + {stored_bytes: map(.stored_bytes) | add}) | $1"
}
# has_unnamed_file PID DIRECTORY: whether the process has an O_TMPFILE file open in the directory.
has_unnamed_file() { [ -n "$(find "/proc/$1/fd" -lname "$2/#*" 2>/dev/null)" ]; }
