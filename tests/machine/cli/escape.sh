#!/bin/sh
# test: quick kvm
# test[full-kvm]: soak linux boot=machines
# Whoever takes over a machine's main thread reaches nothing of the host and nothing of other machines: escape.c tries it from
# inside, behind the real filters. As root and as an ordinary user. Without KVM, machines run by the stand-in (docs/internals/testing.md).
. tests/lib/machine.sh

chmod 711 "$work"

# With a machine's preloaded libraries: start LIBRARY NAME OPTION...
start() {
    start_preload=$machines_preload${1:+ $1} start_name=$2
    shift 2
    LD_PRELOAD=$start_preload $as ferry run --name "$start_name" --detach --kernel "$GUEST" --memory 32M --append "test=idle seconds=0" "$@" </dev/null
}

# attack NAME [OPTION]...: what a machine's main thread tries, in the file $results.
attack() {
    attack_name=$1
    shift
    export FERRY_DEBUG_ESCAPE_HOST="$place/host" FERRY_DEBUG_ESCAPE_RUNTIME="$FERRY_RUNTIME_DIR" FERRY_DEBUG_ESCAPE_OTHER="$other" FERRY_DEBUG_ESCAPE_PORT="$port"
    results=$FERRY_RUNTIME_DIR/$attack_name/attempts
    start "$PWD/build/tests/machine/cli/escape.so" "$attack_name" --disk "$place/disk" "$@" >/dev/null && await grep -qx done "$results"
}

# judge_attack NAME [OPTION]...: a test for each attempt.
judge_attack() {
    attack "$@" || not_ok "$user: the attacker tries" "$(cat "$FERRY_RUNTIME_DIR/$1/log")"
    while read -r outcome what; do
        case $outcome in
        REACHED) not_ok "$user: $1: $what" "a machine that was taken over reached it" ;;
        stopped) ok "$user: $1: $what" ;;
        esac
    done <"$results"
}

# A process of the same user, in a group of its own.
start_other() {
    # shellcheck disable=SC2086 # words of a command, or none
    setsid $as sh -c 'echo $$ >"$0/pid" && exec sleep 1000' "$place" &
    await grep -q . "$place/pid"
    other=$(cat "$place/pid")
    rm "$place/pid"
}

state_of_other() {
    chrt -p "$other"
    taskset -p "$other"
    sed 's/.*) //' "/proc/$other/stat" | cut -d ' ' -f 16,17 # priority and nice value
}

# all_attacks USER: $as runs a command as that user.
all_attacks() {
    user=$1 place=$work/$1
    # Some hosts let only root use KVM.
    machines_preload=$stand_in
    $as sh -c '[ -r /dev/kvm ] && [ -w /dev/kvm ]' || machines_preload=${stand_in:-$PWD/build/tests/kvm/stand_in.so}
    mkdir -m 700 "$place" "$place/host" "$place/run"
    echo secret >"$place/host/secret"
    chmod 600 "$place/host/secret"
    truncate -s 1M "$place/disk"
    [ -z "$as" ] || chown -R "$uid:$uid" "$place"
    export FERRY_RUNTIME_DIR="$place/run"
    start_other
    check "$user: a machine that is to be left alone runs" start "" victim

    # First without the sandbox: an attempt that fails even there proves nothing.
    attack open --sandbox off
    check "$user: without the sandbox every attempt succeeds" sh -c '! grep "^stopped" "$0" | grep -v "depends on the host"' "$results"
    $as ferry kill open >/dev/null
    kill "$other"
    start_other

    before=$(state_of_other)
    # A cap gives root's machine control groups.
    [ -n "$as" ] || { judge_attack grouped --cpu-cap 50% && $as ferry kill grouped >/dev/null; }
    judge_attack taken
    check "$user: another process is as it was" [ "$(state_of_other)" = "$before" ]
    check "$user: the other machine runs" sh -c "$as ferry ps --format json | jq -e '.[] | select(.name == \"victim\") | .state == \"running\"'"
    check "$user: the taken one holds no start up" start "" third
    for name in $($as ferry ps -q); do $as ferry kill "$name" >/dev/null; done
    kill "$other"
}

socat TCP-LISTEN:0,bind=127.0.0.1,fork /dev/null &
listener=$!
await sh -c "ss -Hltnp | grep -q pid=$listener,"
port=$(ss -Hltnp | sed -n "s/.*127.0.0.1:\([0-9]*\) .*pid=$listener,.*/\1/p")

as=
all_attacks "$([ "$(id -u)" = 0 ] && echo root || echo user)"
if [ "$(id -u)" = 0 ]; then
    uid=65533
    [ -n "$LAB_HOST" ] && chmod 666 /dev/kvm
    # With the group that may use KVM, if the host has it.
    as="setpriv --reuid $uid --regid $uid --groups $(stat -c %g /dev/kvm 2>/dev/null || echo "$uid")"
    all_attacks user
fi
kill $listener
finish
