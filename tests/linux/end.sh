#!/bin/sh
# test: check linux slow-in-lab smp boot=smp
# Stock Linux ends as it should: `ferry stop` presses the power button, which the guest hears and obeys; a reboot
# starts it again, or ends the machine where that was asked for.
. tests/lib/linux.sh

stop() {
    ferry stop "$1" --timeout 180s >"$work/stop" 2>&1 && return 0
    echo "ferry stop: status $?: $(cat "$work/stop")"
    return 1
}

# A guest that is asked to reboot prints that once a boot. reboot=b: by the BIOS, through real mode.
if check "reboot: starts" linux again "console=ttyS0 reboot=b ferry.mode=reboot" --cpus 2; then
    check "reboot: the guest boots a second time" wait_line again '^ferry-guest: rebooting$' 2
    ferry kill again >/dev/null
    check "reboot: kill ends it all the same" test "$(ferry ps | grep -c '^again ')" = 0
fi

# reboot=k: by the keyboard controller, as instructions for other small hypervisors recommend.
if check "reboot as exit: starts" linux once "console=ttyS0 reboot=k ferry.mode=reboot" --on-reboot exit; then
    check "reboot as exit: ends with 0" wait_stopped once
    check "reboot as exit: booted once" test "$(log once | grep -c '^ferry-guest: rebooting$')" = 1
fi

if check "stop: starts" linux button "console=ttyS0 ferry.mode=wait" --cpus 2; then
    check "stop: the guest is up" wait_line button '^ferry-guest: ready$'
    check "stop: ends it in time" stop button
    check "stop: the guest heard the power button" has button '^ferry-guest: power button$'
    check "stop: the exit status is that of a guest that switched itself off" wait_stopped button
fi

# What a user types who has read that the shell's end, or poweroff, ends the guest.
types() { printf '%s\n' "$2" | ferry console "$1" >/dev/null 2>&1; }
for last in poweroff exit; do
    check "$last: starts" linux $last "console=ttyS0" || continue
    check "$last: there is a shell" wait_line $last "'exit' or Ctrl-D"
    types $last $last
    check "$last: ends the guest" wait_stopped $last
done

# No program in the guest listens yet.
if check "stop at once: starts" linux early "console=ttyS0 ferry.mode=wait"; then
    check "stop at once: ends it in time" stop early
    check "stop at once: by the power button" wait_stopped early
fi
finish
