#!/bin/sh
# test: quick
# How output looks at a terminal, and elsewhere.
. tests/lib/machine.sh

# shows NAME PATTERN COLUMNS COMMAND...: the command writes this to a terminal.
shows() {
    shows_name=$1 shows_pattern=$2
    shift 2
    shows_output=$(on_terminal_of "$@")
    # shellcheck disable=SC2254
    case $shows_output in
    $shows_pattern) ok "$shows_name" ;;
    *) not_ok "$shows_name" "$* printed:" "$(printf '%s' "$shows_output" | cat -v)" ;;
    esac
}

# ---- logs ----
# A machine that has stopped, and whose guest has asked the terminal questions and changed its title.
escape=$(printf '\033')
mkdir -p "$FERRY_RUNTIME_DIR/web" && chmod 700 "$FERRY_RUNTIME_DIR"
: >"$FERRY_RUNTIME_DIR/web/lock"
printf 'one\ntw\033[6no\n\033[32mgreen\033[m\033]0;title\007\nlast\n' >"$FERRY_RUNTIME_DIR/web/console.log"
shows "a guest can't control the terminal" "one
two
${escape}\[32mgreen${escape}\[m
last" 80 ferry logs web
shows "NO_COLOR" "one
two
green
last" 80 env NO_COLOR=1 ferry logs web
says "a file gets all bytes" 0 "one
tw${escape}\[6no*" ferry logs web
check "the last lines" [ "$(ferry logs --tail 2 web)" = "$(tail -n 2 "$FERRY_RUNTIME_DIR/web/console.log")" ]
says "the last line" 0 "last" ferry logs -n 1 web
says "more lines than there are" 0 "one*last" ferry logs -n 100 web
says "no line" 0 "" ferry logs -n 0 web

# ---- tables ----
long=a-machine-with-quite-a-long-name-in-it
mkdir "$FERRY_RUNTIME_DIR/$long"
: >"$FERRY_RUNTIME_DIR/$long/lock"
fits() { ! on_terminal_of 80 env NO_COLOR=1 ferry ps -a "$@" | grep -E '^.{81}'; }
check "a table fits the terminal" fits
check "a cell that was cut shows it" sh -c '[ -n "$1" ]' - "$(on_terminal_of 50 ferry ps -a | grep 'a-mach.*\.\.\.')"
shows "--wide cuts nothing" "*$long *" 50 ferry ps -a --wide
shows "a problem is red" "*${escape}\[31mstopped (died)*${escape}\[0m*" 120 ferry ps -a
shows "not with NO_COLOR" "*  stopped (died)  *" 120 env NO_COLOR=1 ferry ps -a
says "nothing is cut or coloured in a file" 0 "*$long  stopped (died)  *" ferry ps -a
finish
