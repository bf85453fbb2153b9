# shellcheck shell=dash disable=SC2154 # the script that sources this file has set the variables
# What tests of booting machines share, after tests/lib/migration.sh: they wait for phases of the boot, and move the machine
# meanwhile between the two "hosts". Source it.

# UEFI firmware takes a minute in the lab, or several. Scripts that boot Debian raise the limit further.
[ -z "$LAB_HOST" ] || await_seconds=400

console() { tr -d '\r' <"$work/$1/$2/console.log"; }
shows() { console "$1" "$2" | grep -q -- "$3"; }
pixel_is() { # FILE WIDTH X Y RRGGBB: of a screenshot as a PPM, which must have this width
    [ "$(head -n 2 "$1" | sed -n '2s/ .*//p')" = "$2" ] &&
        [ "$(od -An -tx1 -j $(($(head -n 3 "$1" | wc -c) + 3 * ($4 * $2 + $3))) -N 3 "$1" | tr -d ' ')" = "$5" ]
}
exits() { at "$1" ferry stats "$2" --format json | jq '.vcpus[0].exits_total'; }
exits_reach() { [ "$(exits "$1" "$2")" -gt "$3" ]; }
has_stopped() { ! at "$1" is_state "$2" running; }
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
    ! passing || return 0
    console "$1" "$2" | tail -n 20 | sed 's/^/# /'
    for _ in 1 2; do
        at "$1" ferry stats "$2" --all 2>&1 | grep -E '^state|exits' | sed 's/^/# /'
    done
}
