#!/bin/sh
# test: quick kvm
# The ways to a screen: TCP with a password and TLS, the clipboard, the confinement of the VNC server, and changes of the size.
# tests/machine/devices/screen.sh has the screen of a BIOS.
. tests/lib/migration.sh
. tests/lib/boot_phases.sh
if ! command -v python3 >/dev/null || ! command -v openssl >/dev/null; then
    skip_all "the ways to a screen" "needs Python and OpenSSL"
fi
FERRY_RUNTIME_DIR=$work/a
viewer=tests/machine/devices/vnc_viewer.py
serve() { # NAME OPTION...: $port is where it listens, $work/NAME.log what it says
    log=$work/$1.log
    shift
    ferry screen pc "$@" >"$log" 2>&1 &
    echo $! >>"$work/receivers"
    await grep -q 'Ctrl-C' "$log"
    port=$(sed -n 's/^Serving .* on [^ ]*:\([0-9]*\)[., ].*/\1/p' "$log")
}
servers() { # all of this test
    for pid in $(pgrep -x ferry-vnc); do
        is_ours "$pid" && echo "$pid"
    done
}
no_servers() { [ -z "$(servers)" ]; }

# ---- a screen that comes later ----
run pc agent >/dev/null
ferry wait pc >/dev/null 2>&1 # the guest finds no port
says "ferry set adds a screen" 0 "pc: screen on: effective at the next start" ferry set pc --screen
says "and removes it" 0 "pc: screen off: effective at the next start" ferry set pc --no-screen
check "from the description" [ "$(ferry inspect pc | jq 'has("screen")')" = false ]
says "but not both at once" 2 "*--no-screen and --screen cannot be used together*" ferry set pc --screen --no-screen
ferry set pc --screen >/dev/null
await ferry start pc
check "the machine has it after its next start" ferry screenshot pc "$work/black.ppm"
says "no PNG gets the name of another format" 2 "*unsupported file type '.JPG'*" ferry screenshot pc "$work/x.JPG"
says "doctor knows the libraries" 0 "*VNC and PNG libraries are installed*" sh -c 'ferry doctor; true'

# ---- TCP ----
says "a port is no socket" 2 "*use --listen 5900*" ferry screen pc --socket 5900
says "other addresses than loopback need TLS" 2 "*without TLS*--tls-cert*" ferry screen pc --listen '*:0'
echo secret >"$work/password"
says "a short password is refused" 1 "*exactly 8 characters*" ferry screen pc --listen 0 --password-file "$work/password"
mkdir "$work/folder" && ferry run "$GUEST" --append test=hello --memory 32M --share "$work/folder" >/dev/null && ln -s ../password "$work/folder/link"
says "and so is a guest's link" 1 "*symbolic link in a shared folder*" ferry screen pc --listen 0 --password-file "$work/folder/link"
serve plain --listen 0
await grep -q '^Password: ........$' "$log"
password=$(sed -n 's/^Password: //p' "$log")
says "a viewer with the printed password" 0 "pc 640 480" env VNC_PASSWORD="$password" $viewer "$port" picture="$work/tcp.ppm"
check "gets the picture" cmp "$work/tcp.ppm" "$work/black.ppm"
says "one with another password doesn't" 1 "wrong password" env VNC_PASSWORD=12345678 $viewer "$port"
check "which is reported" await grep -q 'viewer tcp://127.0.0.1:.*wrong password' "$log"
says "nor one without a password" 1 "*has closed*" $viewer "$port"

make_ca ca
make_certificate screen ca
echo 'My word!' >"$work/password"
says "a certificate that is missing has that name" 1 "*TLS certificate '$work/none.pem'*" \
    ferry screen pc --listen 0 --tls-cert "$work/none.pem" --tls-key "$work/screen.key"
serve tls --listen 0 --password-file "$work/password" --tls-cert "$work/screen.pem" --tls-key "$work/screen.key"
says "a viewer with TLS and the file's password" 0 "pc 640 480" \
    env VNC_CA="$work/ca.pem" VNC_PASSWORD='My word!' $viewer "$port" picture="$work/tls.ppm"
check "gets the picture" cmp "$work/tls.ppm" "$work/black.ppm"
says "one with another password doesn't" 1 "wrong password" env VNC_CA="$work/ca.pem" VNC_PASSWORD='My word?' $viewer "$port"
says "nor one without TLS" 1 "*has closed*" env VNC_PASSWORD='My word!' $viewer "$port"

# ---- the clipboard ----
check "the guest has the port of spice-vdagent" await grep -aq 'port=com.redhat.spice.0' "$work/a/pc/console.log"
await grep -aq 'agent ready' "$work/a/pc/console.log"
receive b
check "the machine migrates with the open port" ferry migrate pc "$place" --downtime 3s
FERRY_RUNTIME_DIR=$work/b
serve unix --socket "$work/vnc"
tests/machine/devices/clipboard.py "$work/b/pc/console.sock" "$work/vnc" || not_ok "the test of the clipboard ends"

# ---- the VNC server ----
check "no server outlives its viewer" await no_servers
$viewer "$work/vnc" stall >"$work/viewer.log" 2>&1 &
echo $! >>"$work/receivers"
await grep -q connected "$work/viewer.log"
server=$(servers)
check "a server has a system call filter and no capabilities" \
    [ "$(grep -cE '^(Seccomp:.2|CapEff:.0+)$' "/proc/$server/status")" = 2 ]
if ferry doctor --format json | jq -e '.findings[] | select(.subject == "namespaces") | .verdict == "ok"' >/dev/null; then
    check "no files" [ "$(ls "/proc/$server/root")" = proc ]
    check "and a network of its own" [ "$(readlink "/proc/$server/ns/net")" != "$(readlink /proc/self/ns/net)" ]
else
    skip "namespaces" "this host gives none"
fi
ferry kill pc >/dev/null
check "it ends with its machine, although a viewer keeps it busy" await gone "$server"

# ---- the size ----
has_size() { ferry screenshot pc "$work/size.ppm" && [ "$(sed -n '2{p;q}' "$work/size.ppm")" = "$1" ]; }
FERRY_RUNTIME_DIR=$work/a
ferry rm pc >/dev/null 2>&1
run pc screen --screen >/dev/null
check "a guest with a driver chooses the first size" await has_size "1280 800"
serve size
socket=$(sed -n 's/^Serving .* on \(.*\)\. Press.*/\1/p' "$log")
check "a socket with a random path comes with a hint" grep -q -- '--socket PATH' "$log"
$viewer "$socket" picture="$work/other.ppm" size=1601x901 picture="$work/other.ppm" >"$work/other.log" &
other=$!
echo $other >>"$work/receivers"
await [ -s "$work/other.ppm" ]
check "a viewer asks for a larger screen, and the guest follows" $viewer "$socket" ask=1601x901 size=1601x901 picture="$work/large.ppm"
check "the viewer gets the new corner" pixel_is "$work/large.ppm" 1601 1600 900 336699
wait $other
check "so does another viewer" cmp "$work/other.ppm" "$work/large.ppm"
check "absurd sizes are ignored, and a smaller one is taken" \
    $viewer "$socket" ask=0x0 ask=65535x65535 ask=333x222 size=333x222 picture="$work/small.ppm"
check "a screenshot has that size" has_size "333 222"
check "and the viewer's picture" cmp "$work/size.ppm" "$work/small.ppm"
says "the guest has heard of no other size" 0 "1280 1601 333 " sh -c "sed -n 's/.*screen width=\([0-9]*\).*/\1/p' $work/a/pc/console.log | tr '\n' ' '"
finish
