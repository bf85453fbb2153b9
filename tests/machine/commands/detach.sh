#!/bin/sh
# test: quick kvm
# A machine keeps its command's status and output: run -d, logs, wait, ps, rm -f and commit.
. tests/lib/machine.sh
. tests/lib/guest_program.sh
start_guest_programs
mkdir "$work/here" && cd "$work/here" || exit
waits='until [ -e go ]; do sleep 0.05; done; rm go'
go() { : >"$guest_home/go"; }

says "-d prints the name, and holds no pipe" 0 job sh -c 'flock lock "$@" 3>&1 | cat' - \
    ferry run $command_image -d --name job --out result --report run.json sh -c "echo out; $waits; echo error >&2; echo 1 >result; exit 3"
check "nor a lock" flock -n lock true
filters() { sed -n 's/^Seccomp_filters:\s*//p' "/proc/$1/status"; }
has_filter() {
    for pid in $(grep -lsx ferry /proc/[0-9]*/comm | cut -d/ -f3); do
        ! readlink "/proc/$pid/fd/2" | grep -q "^$work/.*command.log" || [ "$(filters "$pid")" -le "$(filters $$)" ] || return 0
    done
    return 1
}
check "the process in the background has a system call filter" has_filter
says "ps shows the command" 0 "*COMMAND*job *running * sh -c echo out*" ferry ps
ferry logs -f job >followed &
await grep -q out followed
go
says "wait has its status" 3 "job: exited 3" ferry wait job
wait $!
says "logs -f has its output and errors" 0 "out?error" cat followed
says "the console has a log of its own" 0 "*agent*" ferry logs --console job
says "other commands agree" 1 "*not running (exited 3)*" ferry why job
says "ps has the status" 0 "exited 3 sh" sh -c 'ferry ps -a --format json | jq -r ".[0] | \"\(.reason) \(.exit_status) \(.command[0])\""'
says "results and the report arrive" 0 "1 3" echo "$(cat result)" "$(jq .exit_status run.json)"
says "the report of wait has the status" 0 3 sh -c 'ferry wait --report waited.json job >/dev/null; jq .exit_status waited.json'
require "a command writes more than the log keeps" ferry run $command_image -d --name long head -c 4300000 /dev/zero
says "its success doesn't hide the other's failure" 3 "job: exited 3?long: exited 0" ferry wait job long
says "logs warns of the gap" 0 "warning: some output is missing*" sh -c 'ferry logs long >/dev/null'

says "commit makes an image" 0 "*mine" ferry commit job mine
check "with the whole disk" cmp "$work/tiny.raw" "$(ferry image inspect mine | jq -r .path)"
says "but not under a distribution's name" 1 "*'debian' is reserved*" ferry commit job debian
require "the hint for export works" sh -c "$(ferry export job 2>&1 | cut -d'`' -f2 | sed 's/NAME/job/; s/FILE/whole.raw/')"
check "and gives the whole disk" cmp "$work/tiny.raw" whole.raw
require "a machine starts from the image, which includes the kernel" ferry run mine --memory 32M --net none --user root --name copy -d --no-wait
check "and its command line" eval 'ferry inspect copy | jq -r .append | grep -w test=program'
check "and gets its own machine ID" grep -aq "prepare_login .* $(ferry inspect copy | jq -r .uuid | tr -d -)" \
    "$(ferry inspect copy | jq -r '.disks[1].path')"
says "a running machine can be committed" 0 "*other" ferry commit copy other
require "its kernel is deleted" eval 'cp "$(ferry inspect copy | jq -r .kernel)" old-kernel && ferry set copy --kernel old-kernel && rm old-kernel && ferry kill copy'
says "commit says how to replace it" 1 "*old-kernel*pass --kernel*" ferry commit copy third

require "the first machine starts again" ferry start job --no-command
says "without its command" 0 null sh -c "ferry ps --format json | jq '.[] | select(.name == \"job\") | .command'"
check "rm -f removes running machines, and ignores missing ones" ferry rm -f job long copy nobody
says "so none is left" 0 "" ferry ps -aq

says "a caller may ignore SIGCHLD" 4 "" env --ignore-signal=CHLD ferry run $command_image --rm sh -c 'exit 4'
says "-d reports a failed start" 125 "*--setup 'false' failed*" ferry run $command_image -d --rm --setup false true
says "and a command that isn't found" 127 "ferry: cannot run 'missing' in the guest: No such file*y" \
    ferry run $command_image -d --name lost --restart always missing
check "whose machine has ended" not is_state lost running
says "or can't be executed" 126 "*Permission denied*" ferry run $command_image -dt --rm /etc
says "-dit keeps a shell waiting" 0 shell ferry run $command_image -dit --name shell -e "ONE=hidden$$" "--env=TWO=hidden$$" sh
check "no process has the values of -e in its arguments" sh -c "! cat /proc/[0-9]*/cmdline 2>/dev/null | grep -aq 'hidde[n]$$'"
check "which gets no end of input" ferry exec shell sleep 0.3
ferry kill shell >/dev/null
says "a killed command has no status of its own" 125 "shell: killed" ferry wait shell

ferry run $command_image -d --rm --name brief sh -c "$waits; exit 7" >/dev/null
ferry wait brief >waited &
has_record_open() { readlink /proc/$1/fd/* | grep -q command.json; }
await has_record_open $!
go
wait $!
says "wait gets the status although --rm removes the machine" 0 "7 brief: exited 7" echo $? "$(cat waited)"
finish
