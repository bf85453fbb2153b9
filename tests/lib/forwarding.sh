# shellcheck shell=dash disable=SC2154 # the script that sources this file has set the variables
# Connections to the test guest's echo server, for tests of `--net user` over migrations. Source it after network.sh.

echo_stream=$PWD/tests/lib/echo_stream.py

# stream_open NAME HOST ADDRESS PORT [PAUSE]: a client on HOST keeps a connection busy.
stream_open() {
    local name="$1" from="$2"
    shift 2
    ip netns exec "$net-$from" "$echo_stream" "$@" >"$work/stream.$name" 2>&1 &
    echo $! >"$work/stream.$name.pid"
    await test -s "$work/stream.$name" && grep -q ^open "$work/stream.$name"
}
stream_has_closed() { grep -q '^broken\|^differs' "$work/stream.$1"; }
stream_close() { stream_has_closed "$1" || kill "$(cat "$work/stream.$1.pid")"; rm "$work/stream.$1.pid"; }
streams_close() {
    local file
    for file in "$work"/stream.*.pid; do
        file=${file%.pid}
        [ ! -e "$file" ] || stream_close "${file##*.}"
    done
}
at_exit streams_close

stream_has_answered() { [ "$(wc -l <"$work/stream.$1")" -gt "$2" ] || stream_has_closed "$1"; }
# streams_work NAME...: new data comes back, and no byte has differed.
streams_work() {
    local name lines
    for name; do
        lines=$(wc -l <"$work/stream.$name")
        stream_has_closed "$name" || kill -USR1 "$(cat "$work/stream.$name.pid")"
        await stream_has_answered "$name" "$lines" || return
        ! grep -H '^broken\|^differs' "$work/stream.$name" || return
    done
}

# port_answers ADDRESS: a new connection to port 8080 reaches the guest.
port_answers() { [ "$(echo hello | hub socat -t 60 - "TCP:$1:8080,readbytes=6,shut-none")" = hello ]; }
port_is_closed() { [ -z "$(ip netns exec "$net-$1" ss -ltnH 'sport = :8080')" ]; } # HOST
# processes_on HOST PATTERN: their IDs.
processes_on() { pgrep -x "$2" | grep -xF "$(ip netns pids "$net-$1")"; }
# engines_on HOST: their IDs. They have network namespaces of their own.
engines_on() { pgrep -x -P "$(processes_on "$1" ferry-user-net | paste -sd ,)" ferry-slirp; }
has_no_helpers() { ! processes_on "$1" 'ferry-relay|ferry-user-net|ferry-net-guard' >/dev/null; } # HOST
