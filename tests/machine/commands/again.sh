#!/bin/sh
# test: quick kvm
# The command of `ferry run -d` runs again at each start of its machine.
. tests/lib/machine.sh
. tests/lib/guest_program.sh
start_guest_programs
mkdir "$work/here" && cd "$work/here" || exit
has_printed() { ferry logs "$1" | grep -q "$2"; }
command_of() { ferry ps -a --format json | jq -c --arg name "$1" '.[] | select(.name == $name) | .command'; }
counts='echo >>"$0"; n=$(wc -l <"$0")'

# A value with a newline, and one that isn't UTF-8.
SECRET=$(printf 'hush\nhush') BYTE=$(printf '\377')
export SECRET BYTE
require "a server runs" ferry run $command_image -d --name web -e SECRET -e BYTE -w /root/site \
    sh -c "$counts"'; echo run $n $SECRET $PWD $(printf %s "$BYTE" | od -An -tx1); exec sleep 900.$1' /root/web $$
unset SECRET BYTE
await has_printed web "run 1"
require "it restarts" ferry restart web --timeout 10ms
check "with its command, variables and directory" await has_printed web "run 2 hush hush /root/site ff"
says "the output of the run before is kept" 0 "run 1 *" ferry logs --previous web
check "inspect has no variable" sh -c '! ferry inspect web | grep hush'
says "which only a private file has" 0 600 sh -c 'grep -rlD skip SECRET= "$FERRY_RUNTIME_DIR"/.[a-z]* | xargs stat -c %a'

require "a restart can leave the command out" ferry restart web --timeout 10ms --no-command
says "then there is none" 0 null command_of web
ferry snapshot web repairs >/dev/null
require "a clone starts" ferry clone web --name twin
ferry kill web twin >/dev/null
require "and starts again" ferry start twin
says "without the command" 0 null command_of twin
require "the original starts" ferry start web
check "with it" await has_printed web "run 3"
ferry snapshot web saved >/dev/null
require "memory from a run without the command is restored" ferry restore web repairs --yes
says "without the command" 0 null command_of web
says "other memory with it" 0 "*restarting the machine's command*" ferry restore web saved --yes
check "which runs" await has_printed web "run 4"
has_one_server() { [ "$(pgrep -fc "^sleep 900\\.$$\$")" = 1 ]; }
check "in the place of the old one" await has_one_server
ferry set web --agent off >/dev/null
says "the command needs the agent" 1 "*needs the guest agent*" ferry restart web --timeout 10ms
check "so the machine runs on" is_state web running
ferry set web --agent auto >/dev/null
require "until the agent is back" ferry restart web --timeout 10ms
check "and the command with it" await has_printed web "run 5"
truncate -s 30 "$FERRY_RUNTIME_DIR/.machines/web/command"
says "a damaged command is refused" 1 "*is corrupt*--no-command*" ferry restart web
check "before the stop" is_state web running
says "but doesn't prevent a restore" 0 "*resuming 'web' without its command*is corrupt*" ferry restore web saved --yes
check "the machines can be removed" ferry rm -f --yes twin web

require "a job fails twice" ferry run $command_image -d --name job --restart on-failure sh -c "$counts"'; echo try $n; [ $n = 3 ]' /root/job
check "--restart repeats it" await has_printed job "try 3"
says "until it succeeds" 0 "job: exited 0" ferry wait job
has_supervisor() { pgrep -f "^$build/ferry-machine job" >/dev/null; }
await not has_supervisor
says "and no longer" 0 "ended try 3" echo "$(state job)" "$(ferry logs job)"
require "ferry start runs it once more" sh -c 'ferry set job --restart no && ferry start job'
says "and ferry wait has the new status" 1 "job: exited 1" ferry wait job
says "with --attach, ferry start has the output and the status" 1 "try 5" ferry start --attach job
says "which the machine keeps" 1 "job: exited 1" ferry wait job

require "a server fails five times" ferry run $command_image -d --name flaky --restart always \
    sh -c "$counts"'; [ $n -gt 5 ] && exec sleep 1000' /root/flaky
has_failed() { [ "$(wc -l <"$guest_home/flaky")" -ge "$1" ]; }
await has_failed 5
ferry wait --timeout 2s flaky >/dev/null 2>&1
says "wait --ready outlasts the pause before a restart" 0 "*flaky: ready" ferry wait --ready flaky
says "the policy can go at once" 0 "*restart no: effective now" ferry set flaky --restart no
kill -KILL "$(ferry ps --format json | jq '.[] | select(.name == "flaky") | .pid')"
ferry wait flaky >/dev/null 2>&1
says "then no restart follows" 1 "*" ferry wait --ready flaky
await not pgrep -f "^$build/ferry-machine flaky"
check "so it stays ended" is_state flaky ended

value=private$$
require "a value is an argument" ferry run $command_image -d --name keeper -e "KEY=$value" --disk data,size=1M \
    sh -c 'echo "$KEY"; until [ -e /root/done ]; do sleep 0.1; done'
check "the command gets it" await has_printed keeper "$value"
check "and no process shows it" not pgrep -f "KEY=$value"
rm data && : >"$guest_home/done"
check "the command's end doesn't lose a deleted disk" await has_printed keeper "left paused"
says "which a stop saves" 0 "*saved as '$work/here/data.rescued'*" ferry stop keeper

echo input >file
require "a command has an input" ferry run $command_image -d --name reader --in file cat file
ferry wait reader >/dev/null
rm file
require "it starts again without that file" ferry start reader
says "which is in the guest" 0 input ferry logs -f reader

says "a script fails" 125 "*--setup 'false' failed*" ferry run $command_image -d --name broken --restart always --setup false true
says "a start says that it lacks the command" 0 "*booting 'broken' without its command*" ferry start broken
ferry kill broken >/dev/null
says "and one with --attach is refused" 125 "*--setup*never finished*--no-command*" ferry start --attach broken
check "a command runs in the foreground" ferry run $command_image --name once true
require "its machine starts" ferry start once
says "without it" 0 null command_of once
says "and takes no policy" 2 "*--restart requires --detach*" ferry run $command_image --restart always true
require "ferry create saves a command" ferry create $command_image --name later -e WORD=hush sh -c 'echo "$WORD"; exit 3'
says "which the first start runs" 3 "*hush" ferry start --attach later
finish
