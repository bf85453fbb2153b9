#!/bin/sh
# test: quick kvm
# A foreground run on a terminal: raw mode, the menu, and the terminal as it was before, whatever the end.
. tests/lib/machine.sh

# on_terminal NAME: runs $work/NAME.sh on a new terminal, whose input comes from the fifo $work/NAME.in and whose
# output goes to $work/NAME.out.
on_terminal() {
    mkfifo "$work/$1.in"
    socat "EXEC:sh $work/$1.sh,pty,setsid,ctty,stderr" "STDIO" <"$work/$1.in" >"$work/$1.out" &
    terminal=$!
    exec 9>"$work/$1.in"
}
type_keys() { printf "$1" >&9; }
shows() { await grep -q "$1" "$out"; }
end_terminal() {
    exec 9>&-
    wait $terminal
}
# The script of a terminal: modes before and after the command given.
script() {
    cat >"$work/$1.sh" <<END
stty -a >$work/$1.before
$2
echo status=\$?
stty -a >$work/$1.after
END
    out=$work/$1.out
}
restored() {
    await test -s "$work/$1.after"
    if cmp -s "$work/$1.before" "$work/$1.after"; then
        ok "$1: the terminal is as it was"
    else
        not_ok "$1: the terminal is as it was" "$(cat "$work/$1.before" "$work/$1.after")" "$(cat "$out")"
    fi
}

script run "ferry run --name t --kernel $GUEST --append test=input --memory 32M"
on_terminal run
shows "input ready" && ok "the guest is on the terminal" || not_ok "the guest is on the terminal" "$(cat "$out")"
type_keys 'abc\r'
shows 'line="abc"' && ok "keys reach the guest" || not_ok "keys reach the guest" "$(cat "$out")"
type_keys '\003x\r'
shows 'length=2' && ok "Ctrl-C is the guest's" || not_ok "Ctrl-C is the guest's" "$(cat "$out")"
type_keys '\035'
shows 'k = kill' && ok "Ctrl-] opens the menu" || not_ok "Ctrl-] opens the menu" "$(cat "$out")"
type_keys 's'
await is_state t paused && ok "the menu pauses" || not_ok "the menu pauses" "$(cat "$out")"
type_keys '\035s'
await is_state t running && ok "and resumes" || not_ok "and resumes" "$(cat "$out")"
type_keys '\035\035\r'
shows 'length=1 ' && ok "Ctrl-] twice is the guest's" || not_ok "Ctrl-] twice is the guest's" "$(cat "$out")"
type_keys '\035k'
shows 'status=1' && ok "the menu kills" || not_ok "the menu kills" "$(cat "$out")"
restored run
end_terminal

free_name t
script crash "ferry run --name t --kernel $GUEST --append test=input --memory 32M"
on_terminal crash
shows "input ready"
kill -SEGV "$(ferry ps --format json | jq '.[0].pid')"
restored crash
end_terminal

run c input >/dev/null
script console "ferry console c"
on_terminal console
shows 'Ctrl-]'
type_keys 'hello\r'
shows 'line="hello"' && ok "console on a terminal" || not_ok "console on a terminal" "$(cat "$out")"
type_keys '\035q'
shows 'status=0' && ok "q leaves it" || not_ok "q leaves it" "$(cat "$out")"
restored console
end_terminal
check "the machine runs on" is_state c running

# ---- a guest that reads nothing ----
paste() { yes 'a line of a long text' | head -c 400000 >&9; }
ferry pause c >/dev/null
script deaf "ferry console c"
on_terminal deaf
shows 'Ctrl-]'
paste
type_keys '\035q'
check "the console can be left after a paste" shows 'status=0'
end_terminal
free_name t
script pasted "ferry run --name t --kernel $GUEST --append test=power --memory 32M"
on_terminal pasted
shows "power ready"
paste
type_keys '\035k'
check "and the menu of a foreground machine works" shows 'status=1'
end_terminal

# ---- a machine from an image ----
# It runs in the background, and the terminal becomes its console when the guest asks for a name.
truncate -s 1M "$work/disk"
printf '\125\252' | dd of="$work/disk" bs=1 seek=510 conv=notrunc 2>/dev/null
export FERRY_IMAGE_DIR="$work/images"
ferry image import -q "$work/disk" --name small >/dev/null
script image "ferry run small --name i --kernel $GUEST --append 'test=input ready=\"i login: \"' --memory 32M --net none"
on_terminal image
shows 'Ctrl-]' && ok "an image: the terminal becomes the console" || not_ok "an image: the terminal becomes the console" "$(cat "$out")"
type_keys 'anna\r'
shows 'line="anna"' && ok "keys reach the guest of an image" || not_ok "keys reach the guest of an image" "$(cat "$out")"
type_keys '\035q'
shows 'status=0' && ok "q leaves the guest of an image" || not_ok "q leaves the guest of an image" "$(cat "$out")"
restored image
end_terminal
check "which runs on" is_state i running
check "it started without firmware" [ "$(grep -c firmware "$out")" = 0 ]

# ---- top on a small terminal ----
# What top has drawn, a line each, without its escape sequences.
escape=$(printf '\033')
drawn() { tr -d '\r' <"$out" | sed "s/$escape\[[HJ]//g; s/$escape.*//"; }
no_wide_line() { ! drawn | grep -E '^.{61,}$'; }
long=a-name-of-forty-characters-is-the-longes
run $long idle >/dev/null
fits() { ! on_terminal_of 60 ferry top --once --interval 10ms | grep -E '^.{61}'; }
check "top once fits a terminal, too" fits
ferry kill $long >/dev/null
script top "ferry top --interval 200ms"
sed -i '1i stty cols 60 rows 4' "$work/top.sh"
on_terminal top
shows vcpu0 && ok "top on a small terminal" || not_ok "top on a small terminal" "$(cat "$out")"
check "draws no line that is wider" no_wide_line
type_keys v
check "v folds vCPUs" await sh -c "tail -c 150 '$out' | tr -d '\r' | grep -q '^c  ' && ! tail -c 150 '$out' | grep -q vcpu"
type_keys q
shows 'status=0' && ok "q ends it" || not_ok "q ends it" "$(cat "$out")"
restored top
end_terminal
finish
