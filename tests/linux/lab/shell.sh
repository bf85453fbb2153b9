#!/bin/sh
# test: soak lab short
# A shell in the lab: it has what the guide needs, and reaches the other hosts.
. tests/lib/test.sh

if [ "$1" != inside ]; then
    subtests script -qec "stty rows 31 cols 97; TERM=xterm scripts/lab --hosts 2 --cpus 1 --shell -- $0 inside" /dev/null </dev/null >"$work/screen"
    tr -d '\r\000' <"$work/screen" | sed 's/^\^@//' # a terminal's echo, which would hide the first test
    finish
fi

check "the terminal" test -t 0
check "its size" test "$(stty size)" = "31 97"
check "its terminfo entry" test -e /lib/terminfo/x/xterm -o -e /usr/share/terminfo/x/xterm
check "Ctrl-C ends programs" grep -q "SigIgn:.*0$" /proc/self/status
check "the manual" sh -c 'man ferry | cat | grep -q "run virtual machines"'
check "make says what there is" sh -c 'make all 2>&1 | grep -q "make demo"'
check "flock" flock /tmp/lock true
check "the other host" sh -c 'lab-exec lab2 hostname | grep -q lab2'
# Types into a shell there.
printf '#!/bin/sh\nexec lab-exec lab2\n' >/tmp/shell
other_shell() {
    echo 'echo I am $(hostname); exit' |
        socat -t 100 - "EXEC:sh /tmp/shell,pty,setsid,ctty,stderr" | tee /dev/stderr | grep -q "I am lab2"
}
check "a shell on the other host" other_shell
finish
