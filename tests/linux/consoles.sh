#!/bin/sh
# test: check linux boot=devices
# Stock Linux with a login on each of its two consoles, which then suspends itself.
. tests/lib/linux.sh

script='(while printf "serial login: "; read name; do :; done) </dev/ttyS0 >/tmp/serial &
exec </dev/hvc0 >/dev/hvc0
until [ -s /tmp/serial ]; do sleep 1; done
printf "login: "; read name
stty -echo; echo "Password:"
echo "<0>some driver has a complaint" >/dev/kmsg
read password; stty echo; echo "welcome $name"
echo "falling asleep"; echo freeze >/sys/power/state; echo "awake $?"; sleep 9000'
type_line() { printf '%s\n' "$1" | socat -u - "UNIX-CONNECT:$FERRY_RUNTIME_DIR/two/console.sock"; }
wakes() { ferry resume two && has two '^awake 0'; }

linux two "ferry.mode=cmd64=$(echo "$script" | base64 | tr -d '\n') console=ttyS0"
require "the virtio console asks for a login" wait_line two 'login:'
type_line anna
require "the kernel writes to the serial port" wait_line two 'has a complaint'
type_line secret
check "the password reaches the console at which the user is typing" wait_line two 'welcome anna'
check "and isn't in the log" not has two secret
require "the guest suspends itself" wait_line two 'falling asleep'
check "ferry resume wakes it" await wakes
finish
