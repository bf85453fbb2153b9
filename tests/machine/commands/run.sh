#!/bin/sh
# test: quick kvm
# ferry run IMAGE -- COMMAND, and the timeouts of run and wait.
. tests/lib/machine.sh
. tests/lib/guest_program.sh
start_guest_programs
mkdir "$work/here" && cd "$work/here" || exit
GUEST=$root/$GUEST
once="ferry run $command_image --rm"
nothing_is_left() { [ "$(ferry ps -a --format json | jq length)" = 0 ] && [ -z "$(find "$work" -path '*/machines/*' -name seed.iso)" ]; }

# ---- streams and statuses ----
head -c 400000 /dev/urandom >input
$once -i -- sh -c 'cat; echo problem >&2; exit 3' <input >output 2>errors
says "the status and standard error are the command's" 0 "3 problem" echo $? "$(cat errors)"
check "and so are input and output" cmp input output
check "nothing is left" nothing_is_left
says "-e and -w work" 0 "a b,own,,/var/new" env OWN=own OTHER=x $once -i -e 'A=a b' -e OWN -w /var/new -- sh -c 'echo "$A,$OWN,$OTHER,$PWD"'
says "-it gives a terminal" 0 "*/dev/pts/*" $once -it -- tty
says "-u chooses the user" 125 "*user 'anna' doesn't exist*" $once -u anna -- true
says "a missing command" 127 "*cannot run 'missing'*" $once -- missing
says "a crashed guest" 123 "*the guest crashed*" $once --append "test=crash mode=triple" -- true
says "a failure of ferry" 125 "*cannot read 'missing'*" $once --in missing -- true
says "a kernel alone is refused" 125 "*require* a cloud-init image*" ferry run "$GUEST" -- true
says "options of commands need one" 2 "*--out*run a command*" $once --out x
says "a command needs no dashes, and keeps its own options" 0 "-smp --rm -h" $once echo -smp --rm -h
says "dashes without a command are refused" 2 "*missing command after --*" $once --
says "only -i reads the input" 0 "rest" sh -c "echo rest | { $once cat; cat; }"
says "-i isn't --initrd" 125 "*use --initrd instead of -i" ferry run "$GUEST" -i input

# ---- files ----
mkdir jobs && echo job >jobs/a
printf '#!/bin/sh\ncat jobs/a /var/b/a >results/both; echo log >/var/log; exit 5\n' >test.sh && chmod +x test.sh
says "./PROGRAM and --in arrive" 5 "" $once --in jobs/a --in jobs/a:/var/b/ --out results/ --out new/log:/var/log -- ./test.sh
says "--out also works after a failure" 0 "job?job?log" cat results/both new/log
says "a missing result is a failure" 125 "*copy 'absent' to the host*in the guest*No such file*" $once --out absent -- true
says "a result that can't be written fails early" 125 "*cannot access 'input/x'*" $once --out input/x -- true
says "a directory of results can hold the report, and stays a directory" 125 "*would overwrite a directory" \
    $once --out both/ --report both/run.json -- sh -c 'rmdir both; : >both'

# ---- signals ----
start_waiting() { # OPTION...
    rm -f "$guest_home/waits"
    "$@" --name job -- sh -c 'trap "echo got it >late; exit" TERM INT; : >waits; sleep 1000 & wait' &
    await test -e "$guest_home/waits"
}
ends_with() {
    wait $!
    [ $? = "$1" ] && nothing_is_left
}
for case in TERM:143 INT:130 ALRM:124; do # SIGALRM is the timeout, at the right moment
    rm -f "$guest_home/late" late
    start_waiting $once --out late
    kill -s ${case%:*} $!
    check "SIG${case%:*} ends everything" ends_with ${case#*:}
    says "after the command has got a signal, and --out its result" 0 "got it" cat late
done
start_waiting $once
kill -KILL $!
check "SIGKILL leaves nothing either" await nothing_is_left
start_waiting $once 2>errors
{ printf '%4000s\nBUG: the cause\n' "" && seq 50; } >>"$FERRY_RUNTIME_DIR/job/console.log"
ferry reset job >/dev/null
check "a reset counts as a crash" ends_with 123
check "whose whole report is shown" grep -q "BUG: the cause" errors
start_waiting $once
ferry kill job >/dev/null
check "a killed machine is a failure" ends_with 125
mkfifo unread
ferry run $command_image --name copying --out first:/etc/passwd --out unread:/etc/passwd -- true 2>errors &
await test -e first
kill $!
wait $!
check "a signal during --out lets the guest write its caches" ls "$work"/guests/*/run/ferry-guest.freeze
ferry rm --yes copying >/dev/null 2>&1
# timeout(1) signals the whole process group, as Ctrl-C does.
for delay in 0.02 0.03 0.045 0.07 0.1 0.15; do
    timeout -s INT $delay $once -- sleep 1000 </dev/null 2>/dev/null
done
check "Ctrl-C during the start leaves nothing" nothing_is_left

# ---- the boot ----
says "the timeout includes the boot" 124 "*timed out*" $once --append test=idle --timeout 200ms -- true
check "and leaves nothing" nothing_is_left
cp "$GUEST" vmlinux
ferry run $command_image --kernel vmlinux --name kept -- true
says "Linux gets its root file system" 0 "*panic=-1 root=/dev/vda console=ttyS0 test=program*" ferry inspect kept
check "without --rm, the machine stays, stopped" is_state kept ended
says "with its command and its status" 0 "*kept *stopped (exited 0) * true" ferry ps -a
run idle idle >/dev/null
says "wait has a timeout" 124 "*timed out*'idle' to stop*" ferry wait --timeout 100ms idle
says "and so has run without a command" 124 "*timed out*" ferry run "$GUEST" --append test=idle -m 32M --timeout 100ms
run limited idle --timeout 100ms >/dev/null
says "also in the background" 124 "limited: killed" ferry wait limited
booted_with() { # CONSOLE_LINE
    ferry run $command_image --append test=idle --name other -d --no-wait --rm >/dev/null
    await grep -q idle "$FERRY_RUNTIME_DIR/other/console.log"
    printf '%1000s\n%s\n' "" "$1" >>"$FERRY_RUNTIME_DIR/other/console.log"
}
booted_with "plain login: "
says "an image without cloud-init is refused" 1 "*booted without cloud-init*" ferry wait --ready other
ferry kill other >/dev/null
booted_with "Kernel panic - not syncing: VFS"
says "a kernel that can't boot is noticed" 1 "*VFS*kernel panicked*" ferry wait --ready other
finish
