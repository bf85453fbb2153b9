#!/bin/sh
# test: quick
# ferryd's configuration file, and what it says to a service manager.
. tests/lib/machine.sh
conf=$work/ferryd.conf

# wrong LINE PATTERN: a file with this line is refused with the line's number and the cure.
wrong() {
    printf '# one\n\n%s\n' "$1" >"$conf"
    says "'$1'" 2 "ferryd: $conf, line 3: $2*" ferryd --check --config "$conf"
}
wrong "listen_peer = 10.0.0.1:7000" "unknown option 'listen_peer'; did you mean 'listen-peer'?"
wrong "--name = a" "*did you mean 'name'?"
wrong "frobnicate = 1" "unknown option 'frobnicate' (see \`ferryd --help\`"
wrong "name" "missing value for 'name': expected NAME = VALUE"
wrong "name = # nothing" "missing value for 'name'"
wrong 'name = "a"' "*must not be quoted"
wrong "check = yes" "'check' is only valid on the command line"
wrong "insecure = true" "invalid value 'true': expected yes or no"
wrong "election = 5" "invalid timeout '5': expected a range such as 1s-2s"
wrong "log-level = loud" "invalid value 'loud': expected one of error,*"
printf 'name = a\nname = b\nsegment = 1\n' >"$conf"
says "a line that is there twice" 2 "*line 2: duplicate option 'name'*line 1*line 3: size '1' is out of range*" ferryd --check --config "$conf"
head -c 100 /dev/zero >"$conf"
says "a file that is no text" 2 "*'$conf' is not a text*" ferryd --check --config "$conf"
says "a missing file" 2 "ferryd: cannot read configuration file '$work/none': No such file*" ferryd --config "$work/none"
says "a directory" 2 "*cannot read*: Is a directory*" ferryd --config "$work"
echo "data = $work/data" >"$conf"
says "an option that is needed" 2 "*--name NAME is required*\`name = ...\` in '$conf'*" ferryd --check --config "$conf"
says "the example lacks only what each host has for itself" 2 "*--name NAME is required*" \
    ferryd --check --config packaging/ferryd.conf
sed 's/^#\([a-z-]* = \)/\1/' packaging/ferryd.conf >"$conf"
says "all lines of the example are right" 0 "$conf: no errors" ferryd --check --config "$conf"

# ---- what would only end ferryd after `ferry cluster init` ----
start_host() {
    ferryd --data "$work/none" --name a --listen-peer 127.0.0.1:0 --listen-client "unix:$work/client" "$@"
}
python3 -c 'import socket, time
s = socket.create_server(("127.0.0.1", 0)); print(s.getsockname()[1], flush=True); time.sleep(600)' >"$work/taken" &
taker=$!
await test -s "$work/taken"
says "a web server without a certificate" 1 "ferryd: --listen-web requires --web-certificate *" \
    start_host --insecure --listen-web 127.0.0.1:0
says "a port in use" 1 "ferryd: cannot listen on '127.0.0.1:$(cat "$work/taken")': address already in use" \
    start_host --metrics "127.0.0.1:$(cat "$work/taken")"
kill $taker

cat >"$conf" <<END
data = $work/data   # a comment
name = fromfile
listen-peer = 127.0.0.1:0
listen-client = unix:$work/nowhere/client
runtime-dir = $work/run
bootstrap = yes
host-label = ssd
host-label = new
END
# What a service manager gets.
socat -u "UNIX-RECV:$work/notify" "CREATE:$work/notified" &
socat=$!
await test -S "$work/notify"
NOTIFY_SOCKET=$work/notify WATCHDOG_USEC=300000 ferryd --config "$conf" --name given \
    --listen-client "unix:$work/client" >"$work/log" 2>&1 &
ferryd=$!
check "it reports that it is ready" await grep -q READY=1 "$work/notified"
check "it gives signs of life" await grep -q WATCHDOG=1 "$work/notified"
check "a cluster on one host" await ferry cluster init
hosts_are() { ferry cluster hosts --format json | jq -r '.[] | "\(.name) \(.labels)"' | grep -qxF "$1"; }
check "options of the file hold, and the command line wins" await hosts_are 'given ["ssd","new"]'

sed -i 's/ssd/hdd/; s/^data.*/&\nheartbeat = 150ms\nlog-level = debug/' "$conf"
kill -HUP $ferryd
check "SIGHUP: new labels" await hosts_are 'given ["hdd","new"]'
check "what has changed is logged" grep "configuration reloaded: changed log-level, host-label$" "$work/log"
check "what needs a restart is logged" grep "restart ferryd to apply changes to heartbeat (" "$work/log"
echo "nonsense = 1" >>"$conf"
kill -HUP $ferryd
check "SIGHUP: errors change nothing" await grep "keeping the current configuration" "$work/log"
check "and name the line" grep "error ferryd: $conf, line 11: unknown option 'nonsense'" "$work/log"
kill $ferryd
wait $ferryd
check "it ends without an error" [ $? -eq 0 ]
check "it reports that it stops" await grep -q STOPPING=1 "$work/notified"
kill $socat

# The journal's own stream is recognised by its inode.
exec 3>"$work/journal"
JOURNAL_STREAM=$(stat -L -c %d:%i "$work/journal") ferryd --config "$conf" --data "$work/data" 2>&3
says "errors of the file without a level of their own" 0 "ferryd: *" cat "$work/journal"
sed -i '/nonsense/d' "$conf"
JOURNAL_STREAM=$(stat -L -c %d:%i "$work/journal") ferryd --config "$conf" --name given \
    --listen-client "unix:$work/client" 2>&3 &
ferryd=$!
check "the journal gets levels" await grep "^<6>member " "$work/journal"
kill $ferryd
wait $ferryd

# ---- certificates, also at loopback, which all users of the host reach ----
port=$((21000 + $$ % 20000))
start_loopback() { # DIR OPTION...
    directory=$1
    shift
    ferryd --data "$work/$directory" --name here --listen-peer 127.0.0.1:0 --listen-client "127.0.0.1:$port" \
        --runtime-dir "$work/run" "$@" 2>"$work/log" &
    ferryd=$!
}
stop_loopback() {
    kill $ferryd
    wait $ferryd
}
warns() { ferry cluster status | grep -q "^warning .*without certificates.*ferry cluster restore"; }
anyone() { ferry cluster store get key --store "127.0.0.1:$port" --timeout 1s; }
start_loopback old --bootstrap --insecure
check "--insecure: a cluster without certificates" await ferry cluster init
says "lets everyone read" 1 "" anyone
says "and doesn't warn of what was asked for" 0 "*" ferry cluster status
stop_loopback
start_loopback old # without certificates, and now without --insecure
check "one of an older version runs on" await warns
check "its log says so, too" grep -q "warning .*without certificates" "$work/log"
check "a backup" ferry cluster backup "$work/backup"
stop_loopback
start_loopback new
check "is restored" await ferry cluster restore "$work/backup"
says "and has certificates" 1 "*the store requires TLS*" anyone
check "without a warning" await sh -c 'ferry cluster status | grep -q "^store" && ! ferry cluster status | grep -q "without certificates"'
stop_loopback

# The commands of the service for local machines, on a host without any.
for command in $(sed -n 's,^Exec[A-Za-z]*=-/usr/bin/,,p' packaging/systemd/ferry-machines.service | tr ' ' ,); do
    # shellcheck disable=SC2046 # several words
    check "$command" $(echo "$command" | tr , ' ')
done

if command -v systemd-analyze >/dev/null; then
    cp packaging/systemd/*.socket "$work"
    for unit in packaging/systemd/*.service; do
        sed "s,/usr/bin/ferry,$PWD/build/ferry," "$unit" >"$work/${unit##*/}"
        says "${unit##*/} is right" 0 "" systemd-analyze verify --man=no "$work/${unit##*/}"
    done
else
    skip "units are right" "no systemd-analyze"
fi
finish
