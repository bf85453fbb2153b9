#!/usr/bin/env bash
# test: none
# Runs the commands of a page as a reader would paste them: guide.sh PAGE.md, in the lab (guide_lab.sh). Prints TAP.
#
# Each ```sh block is one test, in the order of the page. Further words behind `sh` say how it is run. Readers don't see them:
#
#   ```sh on=host2     on this host; without it on host1. The hosts begin at 10.0.0.1, and share /srv
#   ```sh type=uptime  at a terminal: when ferry has connected it to a guest, types this line, and leaves by Ctrl-] q
#   ```sh skip         not at all: it needs more than the lab has. check.py still compares its options with --help
#
# What a reader would check is a comment: <!-- test: COMMAND --> or <!-- test on=host2: COMMAND -->. There,
# `await COMMAND` repeats a command until it succeeds, and `word TOKEN TEXT` replaces the word TOKEN in all later blocks.
TMPDIR=/var/tmp # each host has a /tmp of its own
modprobe -a bridge veth
. tests/lib/test.sh
. tests/lib/network.sh
# The pages are for readers, who have the real jq.
PATH=$build:${PATH#*/tests/lib/bin:}
unset XDG_CONFIG_HOME XDG_DATA_HOME

# The commands of a page run in shells of their own, which read this file first.
{ echo "test_state=$test_state test_count=0 await_seconds=180" && declare -f await passing test_has_timed_out test_read_clock; } >"$work/functions"
cat >>"$work/functions" <<'END'
guest_is_ready() { ferry logs "$1" | grep -q "'exit' or Ctrl-D"; }
word() {
    sed -i "/|.b$1.b|/d" "$page/words"
    echo "/^word /!s|\b$1\b|$2|g" >>"$page/words"
}
last_output() { cat "$page/output"; }

# An emulated host stops for seconds where others work, too. Leaders and leases must survive that.
ferryd() { command ferryd --heartbeat 500ms --election 5s-10s "$@"; }
ferry() {
    case "$*" in
    "cluster init"*) set -- "$@" --lease 120s --deadline 100s --stop 10s --renew 2s --timeout 180s ;;
    "cluster join"* | "migrate "* | *--wait*) set -- "$@" --timeout 180s ;;
    esac
    command ferry "$@"
}
END

# Writes a file for each step of a page. Its first line has the host and what to do.
split() { # PAGE FOLDER
    awk -v folder="$2" '
        function step(words, how,    host, word, i) {
            host = "host1"
            for (i = split(words, word, " "); i > 0; i--)
                if (word[i] ~ /^on=/) host = substr(word[i], 4)
                else how = word[i]
            file = sprintf("%s/%03d", folder, ++count)
            print host, how >file
        }
        /^```/ && inside { inside = 0; next }
        /^```sh/ { inside = 1; step(substr($0, 6), "run"); next }
        /^```/ { inside = 1; file = "/dev/null"; next }
        inside { print >file }
        /^<!-- test.*: .* -->$/ {
            match($0, /: /)
            step(substr($0, 10, RSTART - 10), "hidden")
            print substr($0, RSTART + 2, length($0) - RSTART - 5) >file
        }' "$1"
}

host_boot() { # HOST
    hub_plug "$1" "10.0.0.${1#host}" && ip -n "$net-$1" route add default via 10.0.0.254 && host_processes "$1" || return
    # The checkout may be in one of the folders that each host has for itself.
    nsenter --target "$(cat "$work/init$1")" --mount bash -e -c '
        mount --bind "$2" "$1/root"
        for folder in /run /tmp /var/lib; do
            mkdir -p "$folder"
            mount -t tmpfs tmpfs "$folder"
        done
        mkdir -p /srv /var/log
        mount --bind "$1/srv" /srv' bash "$page" "$root"
}

on_host() { # PAGE-FOLDER HOST COMMAND...
    local page=$1 host=$2
    shift 2
    # The checkout's own path may be hidden there.
    env page="$page" PATH="$page/root/build:$PATH" BASH_ENV="$work/functions" \
        nsenter --target "$(cat "$work/init$host")" --pid --mount --net \
        --wd="$page/checkout" timeout 200 "$@"
}

at_terminal() { # PAGE-FOLDER HOST LINE
    rm -f "$1/done"
    {
        await grep -q "opens a menu" "$1/new"
        printf '%s\n\035q' "$3"
    } | on_host "$1" "$2" socat -t 200 - "SYSTEM:bash -e $1/block && touch $1/done,pty,setsid,ctty,stderr"
    [ -e "$1/done" ]
}

run_page() { # PAGE
    local name page step host how
    name=$(basename "$1" .md)
    page=$work/$name
    mkdir -p "$page"/{steps,srv,checkout,root}
    for file in "$root"/*; do
        ln -s "$page/root/${file##*/}" "$page/checkout"
    done
    touch "$page/words"
    split "$1" "$page/steps"
    for step in "$page"/steps/*; do
        read -r host how <"$step"
        [ "$how" != skip ] || continue
        [ -e "$work/init$host" ] || host_boot "$host" || { not_ok "$name: $host starts"; return; }
        sed 1d "$step" | sed -f "$page/words" >"$page/block"
        case $how in
        type=*) at_terminal "$page" "$host" "${how#type=}" ;;
        *) on_host "$page" "$host" bash -e -o pipefail "$page/block" ;;
        esac >"$page/new" 2>&1 </dev/null
        if [ $? = 0 ]; then
            [ "$how" = hidden ] || ok "$name: $(sed -n '/^export PATH/d; p; q' "$page/block")"
        else
            ! grep -q last_output "$page/block" || cat "$page/output" >>"$page/new"
            not_ok "$name: $(head -n 1 "$page/block")" "$(cat "$page/block")" "$(cat "$page/new")"
            return
        fi
        mv "$page/new" "$page/output"
        [ -z "$VERBOSE" ] || sed 's/^/# /' "$page/output"
    done
}

hub_start 10.0.0.254 || exit
run_page "$1"
finish
