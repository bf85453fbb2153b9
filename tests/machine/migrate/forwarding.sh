#!/bin/sh
# test: quick kvm namespaces
# Connections through `--net user` survive migrations between hosts that share nothing.
. tests/lib/separate_hosts.sh
. tests/lib/forwarding.sh

start() { # NAME APPEND OPTION...
    local name="$1" append="$2"
    shift 2
    on 1 run "$GUEST" --name "$name" --detach --memory 32M --append "test=net $append" "$@" &&
        await grep -q "net ready" "$work/1/$name/console.log"
}
forwards() { on "$1" ps --format json | jq -e 'any(.forwarding)' >/dev/null; }
links() { ip netns exec "$net-$1" ss -tnpH state established dst "10.9.0.$2" | grep -q ferry-relay; }
require "three hosts have a network" separate_hosts_start

require "a machine publishes ports" start web "" --net user,tcp=8080:7,udp=8080:7
require "a client connects" stream_open first hub 10.9.0.1 8080
engine=$(engines_on 1)
check "the relay has no TLS library yet" not grep -q gnutls "/proc/$(processes_on 1 ferry-relay)/maps"
says "a migration fails" 1 "*timeout*" on 1 migrate web 2 --bandwidth 4K --timeout 1s
check "and leaves no link" await not links 1 2
check "nor helpers on the target" await has_no_helpers 2
await test ! -e "$work/2/web/lock"

says "the machine migrates" 0 "*web migrated to 2*" on 1 migrate web 2
says "the old host shows what it forwards" 0 "*web*migrated to 2*1 connection, tcp=8080:7, udp=8080:7*" on 1 ps
says "and ferry port lists it" 0 "*7/tcp -> 0.0.0.0:8080*" on 1 port web
says "the migration left no pending changes" 0 0 eval 'on 2 info web --format json | jq ".pending | length"'
invariant "the connection goes on" streams_work first
check "the port answers on the old host" port_answers 10.9.0.1
check "and on the new one" stream_open second hub 10.9.0.2 8080
says "a return fails" 1 "*timeout*" on 2 migrate web 1 --bandwidth 4K --timeout 1s
await test -e "$work/1/web/exit.json"
invariant "which breaks nothing" streams_work first second

# Nobody repeats a datagram.
on 2 pause web >/dev/null
seq -f %099.0f 50 >"$work/datagrams"
for host in 1 2; do
    hub socat -u -b 100 "OPEN:$work/datagrams" "UDP:10.9.0.$host:8080"
done
check "the machine migrates on, with frames that it hasn't read" on 2 migrate web 3
on 3 resume web >/dev/null
check "the guest gets each of them" await grep -q "echoes=100 " "$work/3/web/console.log"
check "the first host no longer needs the second" await not links 1 2
invariant "both connections go on" streams_work first second
says "the user ends the second host's forwarding" 0 web on 2 migrate --stop-forwarding web
check "which frees its port" port_is_closed 2
check "and breaks its connection" await stream_has_closed second
invariant "but not the first host's" streams_work first
says "there is nothing to end twice" 1 "*isn't forwarding*'web'*" on 2 migrate --stop-forwarding web

require "a client connects to the third host" stream_open third hub 10.9.0.3 8080
check "the machine returns" on 3 migrate web 1
invariant "with both connections" streams_work first third
check "to its own engine" test "$(engines_on 1)" = "${engine:-none}"
check "which no longer forwards" await not forwards 1
touch "$work/only-ssh"
says "it migrates to a host that only SSH reaches" 0 "*tunneled over SSH*" on 1 migrate web 2
rm "$work/only-ssh"
invariant "so the third host's connection passes through a chain" streams_work first third
says "the host in the middle shows that" 0 "*web*traffic from 1 former host, 1 connection*" on 1 ps
relay=$(processes_on 3 ferry-relay)
kill -STOP "$relay"
check "a former host that hangs doesn't disturb the machine" port_answers 10.9.0.2
kill -KILL "$relay"
invariant "nor does its loss" streams_work first
says "the end of the machine isn't silent" 0 "*1 former host stopped forwarding*" on 2 kill web
for host in 1 2 3; do
    check "with the machine, all helpers of host $host end" await has_no_helpers $host
done
socat -u "UNIX-LISTEN:$work/2/.fwd-killed,unlink-close=0,accept-timeout=0.01" /dev/null 2>/dev/null
require "a killed helper leaves its socket" test -S "$work/2/.fwd-killed"
on 2 ps >/dev/null
check "which the next command removes" test ! -e "$work/2/.fwd-killed"
check "the old host's log says so, too" grep -q "stopped forwarding from this host" "$work/1/web/log"

touch "$work/only-ssh"
require "a machine restarts by itself" start shop "" --net user,tcp=8080:7,udp=8080:7 --restart always
require "a client connects to it" stream_open chained hub 10.9.0.1 8080
echo datagram | hub socat -u - UDP:10.9.0.1:8080
check "it migrates" on 1 migrate shop 2
says "UDP flows count" 0 "*shop*1 connection, 1 UDP flow, *" on 1 ps
require "a client connects to the second host" stream_open middle hub 10.9.0.2 8080
check "it migrates on, behind a firewall" on 2 migrate shop 3
rm "$work/only-ssh"
says "the copy in the middle is removed" 0 "*no longer forwards 1 connection, *still forwarding traffic*" on 2 rm shop
check "which frees its port" port_is_closed 2
check "and breaks its connection" await stream_has_closed middle
invariant "but not the first host's" streams_work chained
pid_of() { on 3 ps --format json | jq -e '.[] | select(.name == "shop") | .pid'; }
runs_again() { local now; now=$(pid_of) && [ "$now" != "$pid" ] && grep -q "net ready" "$work/3/shop/console.log"; }
on 3 snapshot shop saved >/dev/null
for event in restart restore crash; do
    pid=$(pid_of)
    case $event in
    restart) on 3 restart shop --timeout 1ms ;;
    restore) on 3 restore shop saved --yes ;;
    crash) kill -KILL "$pid" ;;
    esac >"$work/said" 2>&1
    [ $event = restore ] || await runs_again
    check "after a $event, the first host's port answers" port_answers 10.9.0.1
    check "and the present host's" port_answers 10.9.0.3
    check "so there is no note" not grep forward "$work/said"
done
on 3 set shop --restart no >/dev/null
on 3 restart shop --timeout 1ms >/dev/null
kill -KILL "$(pid_of)"
require "the ended machine gets another port" await on 3 set shop --remove net0 --net user,tcp=8082:7
says "a restart with other ports ends the forwarding" 0 "*2 former hosts stopped forwarding*" on 3 restart shop --timeout 1ms
on 3 kill shop >/dev/null
for host in 1 2 3; do
    check "host $host has no helper left" await has_no_helpers $host
done

require "a machine publishes a port" start before "" --net user,tcp=8080:7
require "a client connects to it" stream_open renamed hub 10.9.0.1 8080
check "it migrates" on 1 migrate before 2
check "and returns under another name" on 2 migrate before 1 --name after
invariant "with its connection" streams_work renamed
check "it leaves again" on 1 migrate after 3
says "and the forwarding has the new name" 0 after on 1 migrate --stop-forwarding after
on 3 kill after >/dev/null
for host in 1 2 3; do
    require "host $host frees the port" await has_no_helpers $host
done

require "a temporary machine migrates" eval 'start brief "" --rm --net user,tcp=8099:7 && on 1 migrate brief 2'
says "its old host knows where it went" 1 "*migrated to 2*--stop-forwarding brief*" on 1 info brief
on 2 kill brief >/dev/null && on 1 migrate --stop-forwarding brief >/dev/null 2>&1

# The port for logins is no published port.
require "a machine has only a login" start shell port=22 --net user,tcp=127.0.0.1/20022:22,allow=none
require "a user logs in" stream_open login 1 127.0.0.1 20022
on 3 receive --listen tcp://10.9.0.3:7000 --token secret --net net0=user,allow=none >"$work/heard" 2>&1 &
await grep -q listening "$work/heard"
check "it migrates to ferry receive" on 1 migrate shell tcp://10.9.0.3:7000 --token secret
invariant "the login stays open" streams_work login
stream_close login
check "after the logout, the old host has nothing left to carry" await has_no_helpers 1

require "a machine has a login and a port" start both "" --net user,tcp=127.0.0.1/20023:22,tcp=8080:7
for file in ssh_key ssh_key.pub ssh_host_key.pub ssh_config; do
    echo " User anna" >"$work/1/.machines/both/$file"
done
require "a client connects to it" stream_open fourth hub 10.9.0.1 8080
check "it migrates to another port" on 1 migrate both 2 --net net0=user,tcp=8081:7
check "and returns with that port" on 2 migrate both 1
invariant "the old port's connection goes on" streams_work fourth
check "it leaves again" on 1 migrate both 2
check "and returns to its first port" on 2 migrate both 1 --net net0=user,tcp=8080:7
invariant "with that connection" streams_work fourth
on 1 kill both >/dev/null
for host in 1 2; do
    check "no helper stays on host $host" await has_no_helpers $host
done

require "a machine gets a card while it runs" start late "" --net user
require "with a published port" on 1 set late --net user,tcp=8080:7
check "it migrates" on 1 migrate late 2
says "that card is forwarded, too" 0 "*late*tcp=8080:7*" on 1 ps
says "it returns with the port on its other card" 0 "*still forwarded*will drop*" \
    on 2 migrate late 1 --net net0=user,tcp=8080:7 --net net1=user
check "which takes the port from the forwarding" port_answers 10.9.0.1
check "the other host has the port, too" not port_is_closed 2
on 2 rm late >/dev/null 2>&1
check "until the machine is removed there" port_is_closed 2
finish
