# What tests of booting machines share, after tests/migrate/lib.sh: they wait for phases of the boot, and move the machine
# meanwhile between the two "hosts". Source it.

# patiently COMMAND...: waits until it succeeds: UEFI firmware takes a minute in the lab, or several, and Debian ten.
# After a failure it waits only once, because the machine may hang.
patience=10
patiently() {
    for _ in $(seq $patience); do
        await "$@" && return
        [ "$failures" = 0 ] || break
    done
    return 1
}
console() { tr -d '\r' <"$work/$1/$2/console.log"; }
shows() { console "$1" "$2" | grep -q -- "$3"; }
pixel_is() { # FILE WIDTH X Y RRGGBB: of a screenshot as a PPM, which must have this width
    [ "$(head -n 2 "$1" | sed -n '2s/ .*//p')" = "$2" ] &&
        [ "$(od -An -tx1 -j $(($(head -n 3 "$1" | wc -c) + 3 * ($4 * $2 + $3))) -N 3 "$1" | tr -d ' ')" = "$5" ]
}
exits() { at "$1" ferry stats "$2" --format json | jq '.vcpus[0].exits_total'; }
exits_reach() { [ "$(exits "$1" "$2")" -gt "$3" ]; }
ended() { ! at "$1" is_state "$2" running; }
move() { # NAME FROM TO [OPTION of receive]...
    move_name=$1 move_from=$2
    shift 2
    receive "$@"
    at "$move_from" ferry migrate "$move_name" "$place" --downtime 3s >"$work/output" 2>&1 || {
        cat "$work/output" "$heard"
        return 1
    }
}
explain() { # HOST NAME: the end of the console, and whether the guest still causes exits, if something failed
    [ "$failures" != 0 ] || return 0
    console "$1" "$2" | tail -n 20 | sed 's/^/# /'
    for _ in 1 2; do
        at "$1" ferry stats "$2" --all 2>&1 | grep -E '^state|exits' | sed 's/^/# /'
    done
}
