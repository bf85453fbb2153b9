#!/bin/sh
# test: quick kvm namespaces
# The screen of a cluster's machine, from other hosts and from clients: rights, the audit, and a migration. The test guest
# draws nothing and takes no keys. tests/machine/devices/screen.sh has a guest that does.
security=
. tests/lib/hosts.sh

facts 2 --listen-web 10.77.0.2:8443
require "two hosts form a cluster" hosts_start 2 1
on 1 cluster client-certificate alice --out "$work/alice" >/dev/null
on 1 cluster client-certificate bob --out "$work/bob" --read-only >/dev/null
web_client alice operator
web_client bob viewer
far() { # CLIENT COMMAND...
    client=$1
    shift
    FERRY_CLUSTER=$work/$client hub "$ferry" "$@"
}
audited() { # WHO METHOD
    on 1 cluster audit --format json | jq -e "any(.[]; .who == \"$1\" and .method == \"$2\" and .target == \"web\")" >/dev/null
}
is_black() { # FILE
    { printf 'P6\n640 480\n255\n' && head -c $((640 * 480 * 3)) /dev/zero; } | cmp -s - "$1" && rm "$1"
}
views() { "tests/machine/devices/vnc_viewer.py" "$work/vnc" picture="$work/vnc.ppm" >/dev/null && is_black "$work/vnc.ppm"; }

check "a machine with a screen" quiet on 1 vm create web --kernel "$guest" --append test=idle --memory 32M --screen --wait
other=$((3 - $(machine_field web host | tr -d h)))
check "a screenshot on another host" quiet on $other vm screenshot web "$work/host.ppm"
check "is complete" is_black "$work/host.ppm"
check "also that of a client" quiet far alice screenshot web "$work/client.ppm"
check "is complete" is_black "$work/client.ppm"
check "keys reach the machine" refuses "isn't accepting input (0" far alice type web secret --timeout 1
check "also by the API" test "$(far alice cluster api vm.type name=web text=secret --format json | jq -r .rest)" = secret
type_once() { far alice cluster api vm.type name=web text=hunter2 request=login --format json | jq -r .rest; }
check "a repeated request gets the same answer" test "$(type_once) $(type_once)" = "hunter2 hunter2"
hides_text() {
    host_store get --prefix ferry/ >"$work/records" && grep -q requests/login "$work/records" && ! grep hunter2 "$work/records"
}
check "although no record has the text" hides_text

check "a client that may only read gets no screenshot" refuses "read-only certificate" far bob screenshot web "$work/bob.ppm"
check "no screen" refuses "read-only certificate" far bob screen web --socket "$work/bob.vnc"
check "and no keyboard" refuses "read-only certificate" far bob type web a

web_screen() { # CLIENT
    hub timeout 60 "tests/cluster/web_console.py" h2 10.77.0.2:8443 web "$work/$1" "RFB 003.008" --what screen >"$work/socket" 2>&1
}
check "the web server connects a VNC server" web_screen alice
web_screen bob
check "but not for a client that may only read" grep -q "^403" "$work/socket"

FERRY_CLUSTER=$work/alice hub sh -c 'echo $$ >"$0.pid"; exec "$1" screen web --socket "$0"' "$work/vnc" "$ferry" >"$work/screen.log" 2>&1 &
check "a client waits for viewers" await grep -q "Serving the screen" "$work/screen.log"
check "a viewer gets the picture" views
check "the machine migrates" quiet on 1 vm migrate web --to "h$other" --wait
check "a viewer finds it at the same socket" await views
kill "$(cat "$work/vnc.pid")"

check "ferry set takes the screen away" quiet on 1 vm set web --no-screen
check "for the next start" test "$(on 1 cluster api vm.show name=web --format json | jq -c '[.description.screen, .next.cpus, .next.screen]')" = '[true,1,null]'

for method in screenshot type screen.connect; do
    check "the audit has vm.$method" await audited "client 'alice'" vm.$method
done
check "also for the web server" audited "token 'alice'" vm.screen.connect
check "but not the text" test "$(on 1 cluster audit --format json | grep -c secret)" = 0
finish
