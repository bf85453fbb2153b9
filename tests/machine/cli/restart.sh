#!/bin/sh
# test: quick kvm
# What happens after a machine's end: --rm, --restart, ferry restart and ferry start --at-boot.
. tests/lib/machine.sh
machines=$FERRY_RUNTIME_DIR/.machines

pid_of() { ferry ps --format json | jq --arg name "$1" '.[] | select(.name == $name) | .pid // empty'; }
# runs_again NAME PID: the machine runs in another process.
runs_again() { new=$(pid_of "$1") && [ -n "$new" ] && [ "$new" != "$2" ]; }
no_trace() { ! ferry ps -a --format json | grep -q "\"$1\"" && [ ! -e "$machines/$1" ]; }

# supervisors: the processes that would start machines again.
supervisors() {
    for process in /proc/[0-9]*; do
        [ "$(cat "$process/comm" 2>/dev/null)" = ferry-keeper ] && grep -qsz "^FERRY_RUNTIME_DIR=$work/" "$process/environ" &&
            echo "${process#/proc/}"
    done
}
no_supervisor() { [ -z "$(supervisors)" ]; }

# ---- ferry run --rm ----
says "a temporary machine runs" 0 "*result=pass*" ferry run --rm --name brief --kernel "$GUEST" --append test=hello --memory 32M --disk "$work/disk,size=1M"
check "and leaves nothing" no_trace brief
check "except a disk elsewhere" [ -e "$work/disk" ]
check "one in the background" run brief idle --rm
check "is shown" [ "$(state brief)" = running ]
ferry kill brief >/dev/null
check "and leaves nothing either" no_trace brief
run brief idle --rm >/dev/null
ferry wait brief >"$work/waited" 2>&1 &
await sh -c "ls -l /proc/$!/fd | grep -q pidfd"
ferry kill brief >/dev/null
wait $!
says "ferry wait still says how it has ended" 0 "brief: killed" cat "$work/waited"
run brief idle --rm >/dev/null
kill -9 "$(pid_of brief)"
check "nor does one whose process was killed" await no_trace brief
says "a temporary machine isn't started again" 2 "*--rm and --restart cannot be used together*" run brief idle --rm --restart always

# ---- ferry restart ----
check "a machine" run web idle
pid=$(pid_of web)
says "is restarted" 0 "*was killed*web" ferry restart web --timeout 1s
check "in a new process" runs_again web "$pid"
ferry kill web >/dev/null
says "restart starts an ended machine" 0 web ferry restart web
says "but no missing one" 1 "*machine 'nobody' not found*" ferry restart nobody
ferry kill web >/dev/null && ferry rm web

cp "$GUEST" "$work/kernel"
require "a machine with files" ferry run -d --name needy --kernel "$work/kernel" --append test=idle --memory 32M \
    --disk "$work/data,size=1M"
pid=$(pid_of needy)
for file in kernel data; do
    mv "$work/$file" "$work/away"
    says "a restart needs the $file" 1 "*'needy'*still running*/$file'*: No such file*" ferry restart needy --timeout 1ms
    mv "$work/away" "$work/$file"
done
# refuses REASON SETTING BACK: the setting is saved for the next start, which it would prevent.
refuses() {
    # shellcheck disable=SC2086 # several words
    ferry set needy $2 >/dev/null 2>&1
    says "a restart checks $2" 1 "*'needy'*still running*$1*" ferry restart needy --timeout 1ms
    # shellcheck disable=SC2086
    ferry set needy $3 >/dev/null
}
refuses "node 63 doesn't exist" "--numa-node 63" "--remove numa-node"
ferry snapshot needy before >/dev/null && ferry set needy --numa-node 63 >/dev/null 2>&1
says "so does a restore" 1 "*node 63 doesn't exist*" ferry restore needy before --yes
ferry set needy --remove numa-node >/dev/null && ferry snapshot rm needy before >/dev/null
if [ ! -e /sys/devices/system/cpu/cpu255 ]; then
    refuses "CPUs (255)" "--io-affinity 255" "--remove io-affinity"
fi
refuses "enough free memory" "--memory 60T --prealloc" "--memory 32M --remove prealloc"
refuses "doesn't support CPU feature" "--cpu x86-64-v4,+tbm" "--cpu host" # no processor has both
refuses "unsupported format" "--kernel $work/data" "--kernel $work/kernel"
truncate -s 33M "$work/initrd"
refuses "initrd*doesn't fit" "--initrd $work/initrd" "--remove initrd"
if [ "$(cat /proc/sys/vm/overcommit_memory)" = 1 ]; then
    skip "a restart checks --memory 60T" "this kernel grants any amount of memory"
else
    refuses "smaller --memory" "--memory 60T" "--memory 32M"
fi
refuses "is already in use" "--vsock cid=6,socket=$work/kernel" "--remove vsock"

ferry snapshot needy before >/dev/null && mv "$work/data" "$work/away" && cp "$work/away" "$work/data"
says "a restart doesn't drop a disk whose path another file has taken" 1 "*moved*while in use*" ferry restart needy --timeout 1ms
says "nor does a restore overwrite that file" 1 "*moved*while in use*" ferry restore needy before --yes
mv "$work/away" "$work/data" && ferry snapshot rm needy before >/dev/null
check "and hasn't stopped the machine" [ "$(pid_of needy)" = "$pid" ]
says "which restarts without those settings" 0 "*needy" ferry restart needy --timeout 1ms
ferry kill needy >/dev/null && ferry rm needy

truncate -s 1M "$work/backing" "$work/lent"
qemu-img create -q -f qcow2 -b "$work/backing" -F raw "$work/top.qcow2"
require "a machine with more disks" run layered disks --disk "$work/top.qcow2,backing=$work/backing" --disk "$work/lent"
mv "$work/backing" "$work/away"
says "a restart needs the backing file" 1 "*'layered'*still running*backing file*No such file*" ferry restart layered --timeout 1ms
mv "$work/away" "$work/backing"
await grep -q 'disks ready' "$FERRY_RUNTIME_DIR/layered/console.log"
live_change layered --remove disk1 && run borrower idle --disk "$work/lent" >/dev/null
says "and a disk that was unplugged" 1 "*'layered'*still running*lent' is in use*" ferry restart layered --timeout 1ms
ferry rm --force layered borrower 2>/dev/null

# ---- the program that starts a machine again ----
mkdir "$work/bin"
cp "$(command -v ferry)" "$(command -v ferry-machine)" "$work/bin"
comes_back() { pid=$(pid_of kept) && kill -9 "$pid" && await runs_again kept "$pid"; }
FERRY_CLUSTER=$work/elsewhere "$work/bin/ferry" run --detach --name kept --kernel "$GUEST" --append test=idle --memory 32M \
    --restart always >/dev/null 2>&1
check "a machine is a program of its own" grep -q "^$work/bin/ferry-machine" "/proc/$(pid_of kept)/cmdline"
check "a machine starts again on its host, also if its user works with a cluster" comes_back
check "with the usual name of its process" [ "$(cat "/proc/$(pid_of kept)/comm")" = ferry ]
rm "$work/bin/ferry-machine"
printf '#!/bin/sh\ntouch "%s"\nexec "%s" "$@"\n' "$work/updated" "$(command -v ferry-machine)" >"$work/bin/ferry-machine"
chmod +x "$work/bin/ferry-machine"
check "and after an update" comes_back
check "by the new version" test -e "$work/updated"
ferry kill kept >/dev/null && ferry rm kept >/dev/null

# ---- --restart ----
says "a policy needs a name" 2 "*--restart requires --name*" ferry run --kernel "$GUEST" --detach --restart always
says "and a machine in the background" 2 "*--restart requires --detach*" ferry run --kernel "$GUEST" --name web --restart always
run away idle --restart always >/dev/null
ferry inspect away >"$work/away.json"
FERRY_DATA_DIR=$work/far ferry receive --config "$work/away.json" --listen tcp://127.0.0.1:0 --insecure --runtime-dir "$work/other" --detach >"$work/receive" 2>&1
check "a machine with a policy migrates" ferry migrate away "$(grep -o 'tcp://[0-9.:]*' "$work/receive" | head -1)"
far() { FERRY_DATA_DIR=$work/far FERRY_RUNTIME_DIR=$work/other "$@"; }
far_pid() { far ferry ps --format json | jq '.[] | .pid // empty'; }
pid=$(far_pid)
kill -9 "$pid"
runs_far() { new=$(far_pid) && [ -n "$new" ] && [ "$new" != "$pid" ]; }
check "and keeps it on the other host" await runs_far
check "so it doesn't run twice" [ "$(state away)" = ended ]
far ferry kill away >/dev/null
check "its supervisors leave it alone" await no_supervisor
if [ -e /etc/systemd/system/multi-user.target.wants/ferry-machines.service ] || [ "$(id -u)" != 0 ]; then
    skip "it says if nothing starts the machine after a reboot" "needs root, and a host without ferry's services"
else
    says "it says if nothing starts the machine after a reboot" 0 "*systemctl enable ferry-machines*" \
        run always idle --restart always
    ferry kill always >/dev/null && ferry rm always >/dev/null
fi
check "always" run always idle --restart always
pid=$(pid_of always)
kill -9 "$pid"
check "it is started again" await runs_again always "$pid"
pid=$(pid_of always)
kill -9 "$pid"
check "also the second time" await runs_again always "$pid"
await is_state always running
check "a snapshot" ferry snapshot always before
check "is restored" ferry restore always before --yes
pid=$(pid_of always)
kill -9 "$pid"
check "and the restart policy still applies" await runs_again always "$pid"
kill -STOP "$(pid_of always)"
says "kill ends it although it doesn't answer" 0 "*always: killed*" ferry kill always
check "its supervisor gives up" await no_supervisor
check "so it has ended for good" [ "$(state always)" = ended ]
ferry start always >/dev/null
says "stop ends it for good" 0 "*always: *" ferry stop always --timeout 1s
check "on-failure" run failure idle --restart on-failure
check "unless-stopped" run unless idle --restart unless-stopped
pid=$(pid_of unless)
ferry kill unless >/dev/null
ferry kill failure >/dev/null
# A machine that always exits immediately, until it is stopped between two runs.
check "a machine that fails" run crash "crash mode=triple" --restart on-failure
crash_restarts() { grep -q "restart policy (attempt 2" "$FERRY_RUNTIME_DIR/crash/log"; }
check "is started again and again" await crash_restarts
restarting() { ferry ps --format json | grep -q '"restarting"'; }
check "which ferry ps shows" await restarting
check "until it is stopped" ferry stop crash --timeout 1s
check "which ferry ps shows at once" is_state crash ended
run loop "crash mode=triple" --restart always >/dev/null
await restarting
check "one that waits for its next start can be removed" await ferry rm loop
loop_is_gone() { [ ! -e "$FERRY_RUNTIME_DIR/loop" ] && no_supervisor; }
check "then nothing is left of it" await loop_is_gone
# ends_loop DELAY COMMAND...: the command meets the machine at any moment between its starts and its crashes.
ends_loop() {
    run loop "crash mode=triple" --restart always && sleep "$1" && shift && ferry "$@" loop &&
        ! ferry ps -q | grep loop && ferry rm -f loop
}
for delay in 0 0.1 0.15 0.3; do
    for command in "stop --timeout 1s" kill "rm -f"; do
        # shellcheck disable=SC2086 # several words
        check "$command ends a loop of crashes after $delay s" ends_loop $delay $command
    done
done
check "one that may fail once more" run twice "crash mode=triple" --restart on-failure:1
twice_stopped() { grep -q "restart policy (attempt 1" "$FERRY_RUNTIME_DIR/twice/log" && no_supervisor; }
check "is started once more" await twice_stopped
check "and no more" sh -c '! grep -q "restart policy (attempt 2" "$1"' - "$FERRY_RUNTIME_DIR/twice/log"
says "no number makes no sense" 2 "*on-failure:N*" run never idle --restart on-failure:x
says "a machine that ends well" 0 off run off hello --restart on-failure
check "stays ended" await is_state off ended
check "all have stayed ended" [ "$(state always) $(state failure) $(state unless) $(state crash) $(state off)" = "ended ended ended ended ended" ]

# ---- at boot ----
says "at boot, only 'always' starts a machine that was stopped" 0 always ferry start --at-boot
says "once" 0 "" ferry start --at-boot
ferry start unless >/dev/null
run brief idle --rm >/dev/null
three_supervisors() { [ "$(supervisors | wc -l)" = 3 ]; } # that of 'crash' has noticed its end by then
check "machines with a policy have supervisors" await three_supervisors
# The host crashes.
# shellcheck disable=SC2046 # several
kill -9 $(supervisors) && kill -9 "$(pid_of always)" "$(pid_of unless)" "$(pid_of brief)"
host_is_down() { [ "$(ferry ps --format json | jq length)" = 0 ]; }
check "the host is down" await host_is_down
says "after a crash of the host both start" 0 "always
unless" ferry start --at-boot
check "and a temporary machine is removed" no_trace brief
says "a name doesn't fit" 2 "*either machine names or --at-boot*" ferry start --at-boot always

# ---- at shutdown ----
run stopped idle --restart unless-stopped >/dev/null
ferry stop stopped --timeout 1s >/dev/null
says "a name doesn't fit there either" 2 "*--at-shutdown doesn't take machine names*" ferry stop --at-shutdown always
says "at shutdown all end" 0 "*always*unless*" bash -o pipefail -c 'ferry stop --at-shutdown --timeout 1s | sort'
check "and are not started again by their policies" [ "$(ferry ps --format json | jq length)" = 0 ]
says "at boot, all come back but those that a user had stopped" 0 "always
unless" ferry start --at-boot
ferry stop always unless --timeout 1s >/dev/null
check "no supervisor is left" await no_supervisor

# ---- commands during a restart ----
# The guest ignores its power button, so the first restart lasts until its timeout.
begin_restart() {
    ferry restart raced --timeout 1s >"$work/first" 2>&1 &
    first=$!
    await grep -q "OFDLCK.*READ.*:$(stat -c %i "$machines/raced") " /proc/locks
}
run raced idle >/dev/null
begin_restart
says "a second restart waits for the first" 0 "*raced" ferry restart raced --timeout 1ms
check "which succeeds, too" wait "$first"
begin_restart
check "so does a stop" ferry stop raced --timeout 1ms
check "which isn't overtaken" eval 'wait "$first" && is_state raced ended'
ferry set raced --hugepages >/dev/null 2>&1
ferry set raced --remove hugepages >/dev/null
says "--remove hugepages also removes the preallocation" 0 null sh -c 'ferry inspect raced | jq .tuning'

# ---- a start that fails ----
says "a kernel that is none" 1 "*kernel*" run bad hello --disk "$work/new.img,size=1M" --kernel tests/lib/machine.sh
check "leaves no new disk" [ ! -e "$work/new.img" ]
says "memory that no host has" 1 "*" run bad hello --disk "$work/new.img,size=1M" --memory 60T
check "leaves none either" [ ! -e "$work/new.img" ]

truncate -s 1M "$work/looped" "$work/beside"
if loop=$(losetup -f --show "$work/looped" 2>/dev/null); then
    check "a machine has a loop device" run looped idle --disk "$loop,ro" --disk "$work/beside"
    losetup -d "$loop" # takes effect when the last user closes the device
    ferry snapshot looped before >/dev/null
    check "which outlasts a restart" ferry restart looped --timeout 1ms
    check "and a restore" ferry restore looped before --yes
else
    skip "a loop device outlasts a restart" "no right to make loop devices"
fi
finish
