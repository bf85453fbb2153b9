#!/bin/sh
# test: quick kvm
# Networks without taps: --net user, and between two machines over a socket.
. tests/lib/machine.sh

says_console() { ferry logs "$1" | tr -d '\r' | grep -q "$2"; }
says_log() { ferry logs --vmm "$1" | grep -q "$2"; }
net() { # NAME PARAMETERS NETWORK
    free_name "$1"
    ferry run --name "$1" --detach --kernel "$GUEST" --append "test=net $2" --memory 32M --debug-exit --net "$3"
}

# One listens, the other connects, before the listener is there.
check "a machine waits for another one" net near "mode=rtt ip=10.9.0.1 peer=10.9.0.2 gateway=10.9.0.2 seconds=1 lost=100000" "socket=$work/wire"
check "which comes" net far "mode=echo ip=10.9.0.2 gateway=10.9.0.1" "socket=$work/wire,listen"
check "they are connected" await says_log far "net0: connected"
check "both" await says_log near "net0: connected"
ferry wait near >/dev/null 2>&1
if says_console near "test=net .*result=pass"; then
    ok "and the first one's frames are answered"
else # it had given up resolving before the other was there
    check "started again" net near "mode=rtt ip=10.9.0.1 peer=10.9.0.2 gateway=10.9.0.2 seconds=1" "socket=$work/wire"
    ferry wait near >/dev/null 2>&1
    check "its frames are answered" says_console near "test=net .*result=pass"
fi
check "a machine comes again" net near "mode=rtt ip=10.9.0.1 peer=10.9.0.2 gateway=10.9.0.2 seconds=1" "socket=$work/wire"
ferry wait near >/dev/null 2>&1
check "and is served like the first" says_console near "test=net .*result=pass"
lost() { ferry info far | grep -q "net0 .*not connected: connection closed by peer"; }
check "a lost connection is reported" await lost

has_mac() { ferry info far --format json | jq -r '.devices[] | select(.id == "net0") | .mac' | grep -Eq '^(..:){5}..$'; }
check "the list has the card's MAC address" has_mac

# ---- the cable ----
link() { ferry info far --format json | jq -r '.devices[] | select(.id == "net0") | .link'; }
dropped() { ferry stats far --format json | jq -e '.devices[] | select(.id == "net0") | .drops.received > 0' >/dev/null; }
ferry events far >"$work/events" &
listener=$!
heard() { grep -c device-changed "$work/events"; }
listens() { ferry set far --net net0,iops=0 >/dev/null && [ "$(heard)" -gt 0 ]; }
check "a client follows the events" await listens
before=$(heard)
says "the cable is pulled" 0 "far: net0 link down: effective now" ferry set far --net net0,link=down
check "which is known" [ "$(link)" = down ]
says "and shown" 0 "*net0 *link down*" ferry info far
net near "mode=rtt ip=10.9.0.1 peer=10.9.0.2 gateway=10.9.0.2 seconds=1" "socket=$work/wire" >/dev/null
check "no frame comes to the guest" await dropped
ferry kill near >/dev/null
check "a reset leaves it so" ferry reset far
check "so it's still out" [ "$(link)" = down ]
check "and a snapshot" ferry snapshot far "$work/snapshot"
says "it is plugged in, with a limit at once" 0 "far: net0 I/O limits: effective now*link up: effective now" ferry set far --net net0,link=up,iops=100000
changes() { [ "$(heard)" -ge $((before + 3)) ]; }
check "each change is an event" await changes
kill $listener
ferry kill far >/dev/null
says "a snapshot doesn't choose its network" 1 "*--net net0=socket=$work/wire,listen" ferry restore "$work/snapshot" far --detach
check "a restored machine" ferry restore "$work/snapshot" far --detach --net "net0=socket=$work/wire,listen"
check "has it out too" [ "$(link)" = down ]
check "until it's plugged in" ferry set far --net net0,link=up
net near "mode=rtt ip=10.9.0.1 peer=10.9.0.2 gateway=10.9.0.2 seconds=1" "socket=$work/wire" >/dev/null
ferry wait near >/dev/null 2>&1
check "and answers again" says_console near "test=net .*result=pass"
says "disks have no cable" 2 "*cannot change 'link' on disk0*" ferry set far --disk disk0,link=up
says "a cable is in or out" 2 "*must be up or down*" ferry set far --net net0,link=loose
socat -u "UNIX:$work/wire" "CREATE:$work/frames" &
announced() { od -An -v -tx1 "$work/frames" | tr -d ' \n' | grep -Eq 'f{12}.{12}8035'; }
check "a new peer, such as a relay after a restore, learns a silent guest's MAC address" await announced
ferry kill far >/dev/null

says "no such port" 2 "*99999*" net none "mode=echo" user,tcp=99999
says "a range that ends before it begins" 2 "*30-20*" net none "mode=echo" user,udp=30-20
port=$((20000 + $$ % 20000))
check "a machine with the network user" net user "mode=echo port=$port" "user,udp=$port"
check "it is connected" await says_log user "net0: connected"
check "the guest is ready" await says_console user "net ready"
says "a second machine can't have its port" 2 "*UDP port $port is already in use*" net second "mode=echo" "user,udp=$port"
check "nor a card that is plugged in" run plugged idle
says "which is refused with the reason" 1 "*UDP port $port is already in use*" \
    ferry set plugged --net "user,udp=$port"
ferry kill plugged >/dev/null
engine_of_port() { # The relay has the port, and the engine has the same parent.
    relay=$(ss -lunpH "sport = :$port" | sed -n '1s/.*pid=\([0-9]*\).*/\1/p')
    pgrep -x -P "$(ps -o ppid= -p "$relay" | tr -d ' ')" ferry-slirp
}
reached() { echo hello | socat -u - "UDP:127.0.0.1:$port" && says_console user "echo received=$1"; }
check "the host's datagrams are forwarded to it" await reached "[1-9]"
engine=$(engine_of_port)
ferry events user >"$work/events" &
listener=$!
check "a client follows the events" await sh -c 'ferry set user --net net0,iops=0 >/dev/null && grep -q device-changed "$0"' "$work/events"
check "its engine dies" kill -KILL "$engine"
check "which is an event, with the reason" await grep -q 'device-disconnected .*"net0".*ferry-slirp was killed by signal 9' "$work/events"
check "its return too" await grep -q 'device-connected .*"net0"' "$work/events"
kill $listener
again() { [ "$(ferry logs --vmm user | grep -c "net0: connected")" -ge 2 ]; }
check "and is started again" await again
before=$(ferry logs user | tr -d '\r' | sed -n 's/.*echo received=\([0-9]*\).*/\1/p' | tail -n 1)
more() {
    echo hello | socat -u - "UDP:127.0.0.1:$port"
    [ "$(ferry logs user | tr -d '\r' | sed -n 's/.*echo received=\([0-9]*\).*/\1/p' | tail -n 1)" -gt "$before" ]
}
check "and forwards as before" await more
has_new_engine() { new=$(engine_of_port 2>/dev/null) && [ "$new" != "$engine" ]; }
has_guard() { pgrep -f "^ferry-net-guard --helper-of $helper\$" >/dev/null; }
for which in first next; do
    engine=$(engine_of_port)
    helper=$(ps -o ppid= -p "$engine" | tr -d ' ')
    await has_guard
    kill -KILL "$helper"
    check "the $which helper is replaced when it dies" await has_new_engine
done
before=$(ferry logs user | tr -d '\r' | sed -n 's/.*echo received=\([0-9]*\).*/\1/p' | tail -n 1)
check "and the port leads to the guest again" await more
engine=$(engine_of_port)
ferry kill user >/dev/null
check "the engine ends with the machine" await gone "$engine"
# What a guest reaches and what not: user_net.sh.
net ask "mode=rtt peer=127.0.0.1 port=$port seconds=1 lost=1000" user >/dev/null
refused() { says_log ask "blocked guest access to 127.0.0.1"; }
check "a guest can't reach the host's loopback address" await refused
ferry kill ask >/dev/null
says "a rule must be one" 2 "*invalid network 'lan'*" net none "mode=echo" user,allow=lan
finish
