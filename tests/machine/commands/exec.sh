#!/bin/sh
# test: quick kvm
# ferry exec, cp and snapshots with ferry-guest.
. tests/lib/machine.sh
. tests/lib/guest_program.sh
start_guest_programs
mkdir "$work/here" && cd "$work/here" || exit
require "a machine starts" ferry run $command_image --name web -d --no-wait
says "and gets ready" 0 "web: ready" ferry wait --ready web

says "a signal in the guest" 137 "" ferry exec web sh -c 'kill -KILL $$'
says "a file that can't be executed" 126 "*Permission denied" ferry exec web /etc/passwd
says "a missing directory" 125 "*change directory to '/no'*" ferry exec -w /no web true
says "a missing user" 125 "*user 'eve' doesn't exist*" ferry exec -u eve web true
says "input needs -i" 0 "b" sh -c 'echo a | ferry exec web cat; echo b | ferry exec -i web cat'
says "a terminal would damage a file" 2 "*input is not a terminal*" sh -c 'ferry exec -it web cat </etc/passwd'
says "unread input does no harm" 0 "y" sh -c 'yes | ferry exec -i web head -n 1'
says "nor does unread output" 0 "y" sh -c 'ferry exec web yes | head -n 1'
says "background processes aren't awaited" 0 "" ferry exec web sh -c 'sleep 1000 &'
says "a filter's last lines arrive" 1 "late: error" ferry exec web bash -c 'exec > >(read -r l; echo "late: $l"); echo error; exit 1'
serve='until [ -e go ]; do sleep 0.05; done; head -c 200000 /dev/zero && : >$0'
says "a server starts in the background" 0 "" ferry exec web sh -c "($serve) &" first
says "and another with -d" 0 "" ferry exec -d web sh -c "$serve" second
: >"$guest_home/go"
check "both survive their output" await ls "$guest_home/first" "$guest_home/second"
says "-d reports a missing command" 127 "*cannot run 'missing'*" ferry exec -d web missing
says "a missing group" 125 "*group 'staff' doesn't exist*" ferry exec -u 0:staff web true
says "a terminal has its size" 0 "* 57" on_terminal_of 57 ferry exec -t web stty size
says "without -t, the guest can't control the terminal" 0 "ab" on_terminal_of 80 ferry exec web printf 'a\033]0;title\007b'

is_locked() { ! flock -n "$guest_home/lock" true; }
mkfifo stalled
ferry exec web flock lock yes 1<>stalled &
await is_locked
says "a stalled client doesn't block others" 0 "hello" ferry exec web echo hello
filters() { sed -n 's/^Seccomp_filters:.//p' "/proc/$1"/task/*/status | sort -u; }
check "each thread of the client has a system call filter" [ "$(filters $!)" -gt "$(filters $$)" ]
kill -KILL $!
check "a command ends with its client" await not is_locked
says "the timeout beats a stalled reader and ignored signals" 124 "*timed out" \
    sh -c "ferry exec --timeout 500ms web sh -c 'trap \"\" TERM; flock lock yes' 1<>stalled"
check "and ends the command" await not is_locked
list_syncs() { # LeakSanitizer fails under strace
    ASAN_OPTIONS=$ASAN_OPTIONS:detect_leaks=0 strace -fy -e trace=fsync ferry exec --out kept/ web sh -c "echo 1 >kept/a"
}
says "--out syncs its results, because the machine may be removed next" 0 "*/kept/.ferry-copy*/kept>*" list_syncs
ferry exec --timeout 1h --out partial web sh -c 'echo half >partial; sleep 1000' 2>/dev/null &
await test -s "$guest_home/partial"
kill -ALRM $! # the timeout
wait $!
says "results are copied after a timeout" 0 "124 half" echo $? "$(cat partial)"

# ---- cp ----
says "a pipe is refused, with the command for it" 1 "*'/dev/stdin'*a pipe*ferry exec -i*" sh -c 'echo a | ferry cp /dev/stdin web:f'
says "docker's - is no file's name" 2 "*ferry exec NAME tar*" ferry cp web:/etc/passwd -
mkdir -p tree/sub/empty && head -c 200000 /dev/urandom >tree/data && : >tree/sub/tool && chmod 4755 tree/sub/tool
ln -s ../data tree/sub/link
check "a directory is copied in" ferry cp tree/ web:
chmod 4755 "$guest_home/tree/sub/tool"
check "and out" ferry cp web:tree back
check "with all its contents" diff -r --no-dereference tree back
says "but without set-user-ID bits" 0 "7??" stat -c %a back/sub/tool
mkdir several && echo 1 >first && echo 2 >second
check "several sources are copied in" ferry cp first second web:
check "and out again" ferry cp web:first root@web:second several
says "with their contents" 0 "1?2" cat several/first several/second
says "their target can't be a file" 1 "*0 of 2 items were copied*" ferry cp second first web:first
says "or be missing" 1 "*0 of 2 items were copied*" ferry cp several first web:absent
says "on this host either" 1 "*Not a directory" ferry cp web:first web:second first
says "two sources can't have the same name" 1 "*would overwrite*" ferry cp first several/first web:
says "even with trailing slashes" 1 "*would overwrite*" ferry cp tree/sub/ back/sub/ web:
says "a missing source fails the copy" 1 "*cannot copy 'absent': No such*" ferry cp several absent web:
check "before anything is copied" ferry exec web test ! -e several -a ! -e absent
says "a missing relative path gets an explanation" 1 "*No such file*login user's home*" ferry cp web:absent .
says "a file goes to standard output" 0 "root:*" ferry cp web:/etc/passwd /dev/stdout
says "but not to a terminal" 1 "*control sequences*ferry exec*" script -qec "ferry cp web:/etc/passwd /dev/stdout" /dev/null
echo earlier >log
says "also if that is a log file" 0 "earlier?root:*" sh -c 'ferry cp web:/etc/passwd /dev/stdout >>log && cat log'
says "SIGTERM ends a copy whose reader is missing" 124 "" timeout -k 60 0.3 ferry cp web:tree/data stalled
says "or has stalled" 124 "" timeout -k 60 0.3 ferry cp web:tree/data stalled 3<>stalled
for side in . "$guest_home"; do
    mkdir -p "$side/deep/a/$(seq -s / 100)" "$side/deep/b/$(seq -s / 100)"
done
says "an entry that can't be sent is skipped" 1 "*skipped*nested too deeply" ferry cp web:deep rest
says "in both directions" 1 "*skipped*nested too deeply" ferry cp deep web:rest
check "and the others arrive" ls -d rest/a/1 rest/b/1 "$guest_home/rest/a/1" "$guest_home/rest/b/1"
says "the guest's errors arrive" 1 "*in the guest*Read-only*" ferry cp tree/data web:/usr/
ln -s /etc "$guest_home/tree/escape"
says "links out of the copy are refused" 1 "*'escape' points outside*" ferry cp web:tree/. back
check "and not created" test ! -L back/escape
ln -s /etc back/own && ln -sfn own/passwd "$guest_home/tree/escape"
says "nor may links lead through the user's own" 1 "*could resolve*outside*" ferry cp web:tree/. back
check "so there is none" test ! -L back/escape

# ---- snapshots ----
says "a snapshot freezes without QEMU's agent" 0 "*" ferry snapshot web one --freeze on
check "through the program, which has thawed" sh -c 'test -e "$1" && flock -n "$1" true' - "$work"/guests/*/run/ferry-guest.freeze
ferry pause web >/dev/null
says "a paused machine is refused" 125 "*is paused*" ferry exec web true
says "by ssh too" 1 "*is paused*ferry resume web" ferry ssh web true
says "and by cp" 1 "*is paused*ferry resume web" ferry cp first web:
finish
