#!/bin/sh
# test: quick kvm namespaces
# Migrations beyond the limit wait, say why, and can be called off; a drain that
# can't empty its host says why and ends.
. tests/lib/hosts.sh

require "three hosts form a cluster" hosts_start 3

create() {
    on 1 vm create "$@" --wait --kernel "$guest" --append "test=idle" --memory 32M >/dev/null
}

waits() { # NAME WORDS
    on 1 vm show "$1" --format json | jq -r .waits | grep -q "$2"
}

has_begun() { # NAME
    stage=$(on 1 vm show "$1" --format json | jq -r '.migration.stage // "none"')
    [ "$stage" = reserved ] || [ "$stage" = incoming ]
}

process_of() { # NAME: its process on host 1, by the number it has there
    uuid=$(machine_field "$1" uuid)
    on 1 ps --format json | jq -r ".. | objects | select(.name? == \"$uuid\") | .pid"
}

signal() { # SIGNAL PID
    nsenter --target "$(cat "$work/init1")" --pid kill "-$1" "$2"
}

truncate -s 8M "$shared/shared.img"
create holder --disk "$shared/shared.img"
on 1 vm create second --kernel "$guest" --append "test=idle" --memory 32M --disk "$shared/shared.img" >/dev/null
says_why() { # COMMAND...
    on 1 "$@" | grep -q "shared.img' is in use"
}
check "a machine that waits for its disk says so in the list" await says_why vm ls
check "and when it is explained" says_why vm explain second
on 1 vm delete second --wait >/dev/null
on 1 vm delete holder --wait >/dev/null

# Other reasons why a machine doesn't run.
reasons=
cannot_run() { # NAME REASON OPTION...
    name=$1 reason=$2
    shift 2
    truncate -s 1M "$work/$name"
    on 1 vm create "$name" --host h1 --kernel "$guest" --append "test=idle" --memory 32M --stopped "$@" >/dev/null
    rm "$work/$name"
    quiet on 1 vm start "$name" --no-wait
    reasons="$reasons $name"
    echo "$reason" >"$work/reason-$name"
}
lists_reason() { # NAME
    on 1 vm ls | grep "^$1 " | grep -q "$(cat "$work/reason-$1")"
}
if [ -w /dev/net/tun ]; then
    ip netns exec "$net-1" ip tuntap add taken mode tap
    tap_user=with-tap
    create $tap_user --host h1 --net tap=taken
    cannot_run no-tap "a machine with the same port or tap" --net tap=taken
else
    skip "a tap that is in use" "no right to open /dev/net/tun"
fi
cannot_run no-kernel "kernel '$work/no-kernel': No such file" --kernel "$work/no-kernel"
cannot_run no-disk "open disk image '$work/no-disk': No such file" --disk "$work/no-disk"
cannot_run no-memory "too little memory" --memory 100G
# ferryd has that port
cannot_run no-port "TCP port 7001 is already in use" --net user,tcp=7001:80
for name in $reasons; do
    check "the list says why a machine doesn't run: $name" await lists_reason "$name"
done
for name in $reasons ${tap_user:-}; do
    on 1 vm delete "$name" --wait >/dev/null
done

check "a host is drained" await on 1 cluster drain h2
check "another one is" await on 1 cluster drain h3
create a --no-ha
create b --no-ha
create c
create d
create pinned --host h1
on 1 cluster undrain h2
on 1 cluster undrain h3
check "five machines run on one host" test "$(on 1 vm ls --format json | jq -r '[.[].host] | unique | join(" ")')" = h1

in_pages() { # LIMIT: all names, one page after the other
    python3 - "$work/run1/.ferryd.sock" "$1" <<'EOF'
import json, socket, sys
s = socket.socket(socket.AF_UNIX)
s.connect(sys.argv[1])
lines = s.makefile("rw")
lines.readline()
names, last, pages, more = [], "", 0, True
while more:
    print(json.dumps({"id": 1, "method": "vm.list", "params": {"limit": int(sys.argv[2]), "after": last}}), file=lines, flush=True)
    page = json.loads(lines.readline())["result"]
    names += [m["name"] for m in page["machines"]]
    last, more, pages = page["last"], page["more"], pages + 1
print(pages, *sorted(names))
EOF
}
check "the list comes in pages" test "$(in_pages 2)" = "3 a b c d pinned"
check "or in one" test "$(in_pages 5)" = "1 a b c d pinned"

# Two that don't answer: their migrations continue when they do, and not before.
a=$(process_of a) b=$(process_of b) # who is stopped isn't listed
signal STOP "$a"
signal STOP "$b"
ask() { # NAME
    on 1 vm migrate --no-wait "$1" --to h2 >/dev/null || check "a migration is requested" false
}
# Whoever waits asks a host that has nothing to do with it; that one's ferryd comes and goes meanwhile.
on 3 vm migrate a --to h2 --wait >"$work/waited" 2>&1 &
waiter=$!
ask b
check "a migration begins" await has_begun a
check "a second one as well" await has_begun b
check "a client that gives up waiting gets the reason" refuses "'c' hasn't reached 'h2' yet: it's running on 'h1'.*waiting" \
    on 1 vm migrate c --to h2 --wait --timeout 1s
check "the third waits for its turn" await waits c "host 'h.'.*concurrent migrations (2)"
on 1 vm migrate --no-wait d --to h3 >/dev/null
check "the fourth is behind it" await waits d "to migrate to 'h3' (2 of 2 in the queue): .*concurrent migrations (2)"
on 1 vm migrate --no-wait c --to h2 >/dev/null # once more: it keeps its place
check "who was first stays it" waits c "to migrate to 'h2' (1 of 2 in the queue)"
check "a page has the places too" sh -c "'$ferry' vm ls --runtime-dir '$work/run1' | grep -q '^d .*2 of 2 in the queue'"
check "the status counts them" test "$(on 1 cluster status --format json | jq -r '"\(.migrations) \(.migrations_waiting)"')" = "2 2"
on 1 vm migrate --no-wait d --to h1 >/dev/null # where it is
check "one that is to stay waits no more" waits d '^$'
on 1 vm ls >"$work/output"
check "the list says so" grep -q "^c .*to migrate to 'h2': .*concurrent migrations (2)" "$work/output"
on 1 vm explain c >"$work/output"
check "explain does as well" grep -q "^waiting: to migrate to 'h2'" "$work/output"
check "it can be called off" sh -c "'$ferry' vm migrate c --cancel --runtime-dir '$work/run1' >/dev/null"
check "then it waits for nothing" waits c '^$'
check "one that waits for nothing has nothing to call off" refuses "isn't migrating" on 1 vm migrate c --cancel
ferryd_kill 3
ferryd_start 3
check "a ferryd comes back" await hosts_alive_at 3 3
signal CONT "$a"
signal CONT "$b"
moves_have_finished() {
    ! has_begun a && ! has_begun b && machine_is a running && machine_is b running
}
check "the migrations end when they answer" await moves_have_finished
wait "$waiter"
check "a client that waited at the stopped ferryd gets the outcome" grep -q "^a$\|migration to .* failed\|rejected the migration" "$work/waited"

on 1 cluster drain h1 --wait >"$work/drained" 2>&1
check "a drain that can't empty its host ends with an error" test $? = 1
check "which says who can't leave" grep -q "pinned: it can't leave 'h1'" "$work/drained"
check "and that it was given up" grep -q "1 machine is still on 'h1' and can't be migrated" "$work/drained"
check "the others have left" test "$(on 1 vm ls --format json | jq -r '[.[] | select(.host == "h1") | .name] | join(" ")')" = pinned
check "the machine that stays runs" machine_is pinned running
check "a drain ends when its host is empty" on 1 cluster drain h3 --wait --timeout 60s
check "no machine ran twice" check_traces
passing || sed 's/^/# /' "$work/trace_report" "$work/drained" "$work/waited"
finish
