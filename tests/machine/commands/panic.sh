#!/bin/sh
# test: check kvm
# A command fails with the reason for a kernel panic, even if the guest has no pvpanic driver.
# shellcheck disable=SC2086 # $command_image has several words
. tests/lib/machine.sh
. tests/lib/guest_program.sh
start_guest_programs
relay=$!
cd "$work" || exit
mkfifo input

# The test guest copies everything that the host sends to its console, including the command's input.
start_command() { # NAME
    require "$1 starts" ferry run $command_image --name "$1" -d --no-wait
    require "$1 is ready" ferry wait --ready "$1"
    { ferry exec -i "$1" cat; echo "status $?"; } <input >"$1.out" 2>&1 &
    exec 3>input
    round_trip "$1" hello
}
round_trip() {
    echo "$2" >&3
    await grep -qs "$2" "$1.out"
}
result_of() { await grep -q '^status' "$1.out" && cat "$1.out"; }

start_command healthy
for line in "Kernel panic - not syncing: from an old log" second third; do
    round_trip healthy "$line"
done
ferry reset healthy >/dev/null
says "a panic message is ignored if the guest still responds" 0 "*third*the guest*was reset*status 123" result_of healthy
exec 3>&-

# With the relay stopped, ferry-guest is as unresponsive as it is after a real panic.
panic() { # NAME REASON
    kill -STOP $relay
    echo "Kernel panic - not syncing: $2" >&3
    await grep -q "$2" "$FERRY_RUNTIME_DIR/$1/console.log"
}
at_exit "kill -CONT $relay"
start_command rebooting
panic rebooting "Fatal exception"
ferry reset rebooting >/dev/null
says "a reboot after a panic is explained" 0 "*kernel panic: Fatal exception?status 123" result_of rebooting
exec 3>&-
says "the new boot isn't blamed for that panic" 124 "*timed out*" ferry wait --ready rebooting --timeout 2s
kill -CONT $relay

start_command hanging
panic hanging "System is deadlocked on memory"
says "a new command fails in a guest that hangs after a panic" 123 "*ran out of memory*--memory" ferry exec hanging true
says "and so does the running one" 0 "*ran out of memory*status 123" result_of hanging
finish
