#!/bin/sh
# test: quick kvm
# An ordinary user's machines stay in reach after a logout, and hosts that share the home directory keep theirs apart.
. tests/lib/machine.sh
[ "$(id -u)" = 0 ] || skip_all "an ordinary user" "needs root, to become another user"
user=64999
mkdir "$work/home"
cp "$build/ferry" "$build/ferry-machine" "$GUEST" ${stand_in:+"$stand_in"} "$work/home"
for host in a b c; do
    mkdir -p "$work/$host/session" "$work/$host/home" "$work/$host/dev"
    tr -d - </proc/sys/kernel/random/uuid >"$work/$host/id"
done
chown -R $user "$work"/*

# on HOST COMMAND...: runs as the user. Each host has its own /tmp and machine ID, and all have the same home.
on() {
    on_host=$1
    shift
    unshare --mount --uts sh -ec 'mount --bind "$0/../home" "$0/home" && mount --rbind "$0" /tmp
        if [ -e /etc/machine-id ]; then mount --bind /tmp/id /etc/machine-id; else hostname -F /tmp/id; fi
        if [ -e /dev/kvm ]; then
            mount -t tmpfs tmpfs /tmp/dev && cp -a /dev/kvm /tmp/dev && chmod 666 /tmp/dev/kvm
            mount --bind /tmp/dev/kvm /dev/kvm
        fi
        exec "$@"' "$work/$on_host" env -i -C /tmp/home PATH=/tmp/home:/usr/bin HOME=/tmp/home FERRY_LOGOUT_CHECK=off \
        XDG_RUNTIME_DIR=/tmp/session LD_PRELOAD=${stand_in:+/tmp/home/stand_in.so} \
        setpriv --reuid $user --regid $user --clear-groups "$@"
}
at_exit 'for host in a b c; do for name in old web db; do on $host ferry kill $name >/dev/null; done; done'
start() { on "$1" ferry run testguest.elf --name "$2" -m 32M --append test=idle -d; }
list() { on "$1" ferry ps -a --format json | jq -r 'map(.name + "=" + .state) | sort | join(" ")'; }
lists() { list "$1" | grep -x "$2"; }
data=.local/share/ferry

# Machines may still run in these directories, without a claim.
require "a machine runs in the session's directory" on a env FERRY_RUNTIME_DIR=/tmp/session/ferry \
    FERRY_DATA_DIR=/tmp/home/$data ferry run testguest.elf --name old -m 32M --append test=idle -d
check "another host lists machines first" list b
says "the machine is found" 0 old=running list a
check "it can be ended" on a ferry kill old
check "and started again" on a ferry start old
require "a disk of a running machine is deleted" eval 'on a ferry set old --disk lost,size=1M && rm "$work/home/lost"'
says "the user's stop saves it" 0 "*saved as*lost.rescued*" on a ferry stop old --timeout 0
require "and the machine starts without it" eval 'on a ferry set old --remove disk0 && on a ferry start old'
head -c 1M /dev/urandom >"$work/then" && install -m 666 "$work/then" "$work/home/theirs"
require "a machine has a snapshot of another user's disk" on a sh -c 'ferry run testguest.elf --name db -m 32M --append test=idle -d \
    --disk theirs,format=raw && ferry kill db && ferry snapshot db then'
echo later 1<>"$work/home/theirs"
check "the user restores it" on a ferry restore db "then" --yes --force
check "with its data" cmp "$work/then" "$work/home/theirs"
says "and the file keeps its owner" 0 "0 666" stat -c '%u %a' "$work/home/theirs"
on a sh -c 'ferry kill db; ferry rm db --yes' >/dev/null 2>&1
require "a new machine starts" start a web
rm -r "$work/a/session/ferry"
says "both are in reach after a logout" 0 "old=running web=running" list a
check "the cleaner of /tmp is locked out" not flock -n "$work/a/ferry-$user/web" true
check "a machine can be removed" on a sh -c 'ferry kill old && ferry rm old'

says "the other host has no machines" 0 "" list b
says "and explains why" 0 "*belong to another host*" on b ferry ps -a
says "it can't start the first host's machine" 1 "*machine 'web' not found*" on b ferry start web
migrate() {
    on "$2" ferry receive --listen tcp://127.0.0.1:0 --token secret-of-this-test --detach >"$work/place" &&
        on "$1" ferry migrate web "$(sed -n 's/^listening at //p' "$work/place")" --token secret-of-this-test &&
        await lists "$2" web=running
}
check "the machine migrates" migrate a b
says "its old host doesn't start it again" 1 "*was migrated*" on a ferry start web
check "it migrates back" migrate b a
check "the other host removes its own copy" on b ferry rm web
check "the machine ends" on a ferry kill web

check "the data directory moves" on a mv .local/share moved
check "and still has the machine" on a env XDG_DATA_HOME=/tmp/home/moved sh -c 'ferry start web && ferry kill web'
check "a backup is restored" on a sh -c 'mkdir .local/share && tar -cC moved . | tar -xC .local/share'
says "the second host keeps its part" 0 "" list b
says "a new host adopts the machine" 0 web on c ferry ps -aq
check "and starts it" on c ferry start web
says "then the old host no longer has it" 1 "*machine 'web' not found*" on a ferry start web

chown 0 "$work/b/ferry-$user"
check "a machine starts although another user has taken the name in /tmp" start b db
says "and is found" 0 db=running list b
check "the third host's machine ends" on c ferry kill web
rm -r "$work/c/ferry-$user" && chmod 555 "$work/c"
check "and starts although the user may not write to /tmp" on c ferry start web
finish
