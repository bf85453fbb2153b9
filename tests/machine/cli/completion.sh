#!/bin/bash
# test: quick
# Completion: what `ferry __complete` offers, and how the shells use it.
. tests/lib/machine.sh
export FERRY_DATA_DIR=$work/data

# offers WORDS VALUE...: exactly these values, in any order. WORDS is a command line.
offers() {
    local line=$1 words got want
    shift
    read -ra words <<<"$line"
    [[ $line == *' ' ]] && words+=("")
    got=$(ferry __complete "${words[@]}" | cut -f1 | sort)
    want=$(printf '%s\n' "$@" | sort)
    if [ "$got" = "$want" ]; then ok "'$line'"; else not_ok "'$line'" "$got" "instead of" "$want"; fi
}
offers "ferry st" start stats stop
offers "ferry vm st" start stats stop
offers "ferry vm ss" ssh
offers "ferry vm backup ver" verify
offers "ferry frobnicate " ""
# A group of commands whose table isn't known would offer nothing.
for group in $(ferry help --all | sed -n 's/^  \([a-z-]*\) .*/\1/p'); do
    ferry help --all "$group" | grep -q "^Usage: ferry $group COMMAND" || continue
    check "all commands of $group" [ "$(ferry __complete ferry "$group" "" | wc -l)" = \
        "$(ferry help --all "$group" | sed '/^Examples:/,$d' | grep -c '^  [a-z]')" ]
done
offers "ferry run --mem" --memory
offers "ferry ps --format " text json
offers "ferry ps --format=j" --format=json
offers "ferry run --net=us" --net=user
offers "ferry run --on-reboot r" restart
offers "ferry run --kernel " :files
offers "ferry run --name " ""
offers "ferry run -d debian:1" debian:12 debian:13 :files
offers "ferry cluster voter re" remove replace
offers "ferry cluster api vm.res" vm.reset vm.restart vm.restore vm.resume
offers "ferry cluster api vm.log " name= tail= vmm=true vmm=false previous=true previous=false
offers "ferry cluster api vm.history name=web period=w" period=week
offers "ferry cluster token create --t" --tenant --ttl
offers "ferry cluster token create --role " viewer operator admin
offers "ferry cluster store lease g" grant
offers "ferryd --host-m" --host-memory --host-memory-ratio
offers "/usr/bin/ferryd --log-level w" warning
offers "ferry stop --" --help-all "$(ferry stop --help-all | grep -oE '^ {2}.{4}--[a-z-]*' | grep -o -e '--.*')"

mkdir -p "$FERRY_RUNTIME_DIR/web" "$FERRY_RUNTIME_DIR/db" && chmod 700 "$FERRY_RUNTIME_DIR"
touch "$FERRY_RUNTIME_DIR"/{web,db}/lock
offers "ferry logs " web db
offers "ferry logs --follow w" web
offers "ferry wait db w" web
offers "ferry set w" web

ferryd --data "$work/store" --name here --listen-peer 127.0.0.1:0 --listen-client "unix:$work/client" --bootstrap 2>"$work/log" &
ferryd=$!
check "a cluster" await ferry cluster init
await sh -c 'ferry cluster hosts | grep -q alive'
touch "$work/kernel"
check "a machine in it" ferry vm create shop --kernel "$work/kernel" --stopped
offers "ferry cluster drain " here
offers "ferry vm migrate --to " here
offers "ferry vm show s" shop
kill $ferryd
wait $ferryd

# ---- the shells ----
# in_bash LINE VALUE...
in_bash() {
    local line=$1 got
    shift
    got=$(bash -c '. packaging/completion/ferry.bash; COMP_LINE=$1 COMP_POINT=${#1}; _ferry; printf "%s\n" "${COMPREPLY[@]}"' - "$line" 2>/dev/null)
    if [ "$got" = "$(printf '%s\n' "$@")" ]; then ok "bash: '$line'"; else not_ok "bash: '$line'" "$got"; fi
}
in_bash "ferry vm dele" delete
in_bash "ferry ps --format=j" json
in_bash "ferry run -d ubuntu:22" 22.04
in_bash "ferry run --kernel Make" Makefile
in_bash "ferry run --kernel=Make" Makefile
in_bash "ferryd --log-level " error warning info debug

in_fish() {
    local line=$1 got
    shift
    command -v fish >/dev/null || { skip "fish: '$line'" "no fish"; return; }
    got=$(HOME=$work fish -c 'source packaging/completion/ferry.fish; complete -C $argv[1]' "$line" | cut -f1)
    if [ "$got" = "$(printf '%s\n' "$@")" ]; then ok "fish: '$line'"; else not_ok "fish: '$line'" "$got"; fi
}
in_fish "ferry vm dele" delete
in_fish "ferry run --kernel=Make" --kernel=Makefile
if command -v zsh >/dev/null; then
    check "zsh reads its file" zsh -n packaging/completion/_ferry
else
    skip "zsh reads its file" "no zsh"
fi
finish
