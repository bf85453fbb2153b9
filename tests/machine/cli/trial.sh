#!/bin/sh
# test: quick kvm network
# The trial start before a restart or restore: it finds obstacles, changes nothing, and isn't hindered by the running machine.
. tests/lib/machine.sh
skip_all_without_taps
chmod 711 "$work" # for dnsmasq's user
export FERRY_DATA_DIR="$work/data"
printf '%s\n' "link set lo up" "link add eth0 up type veth peer name eth1" "link set eth1 up" "address add 192.0.2.2/24 dev eth0" \
    "route add default via 192.0.2.1" "tuntap add tap0 mode tap" | ip -batch -

pid_of() { ferry ps --format json | jq --arg name "$1" '.[] | select(.name == $name) | .pid // empty'; }
listens() { ss -Hltn "src $1" | grep -q .; }
occupy() { # ADDRESS PORT
    socat "TCP-LISTEN:$2,bind=$1,reuseaddr" /dev/null &
    occupant=$!
    await listens "$1:$2"
}
release() { kill "$occupant" && wait "$occupant"; }
printf '#!/bin/sh\necho "it is broken" >&2\nexit 127\n' >"$work/broken"
chmod 755 "$work/broken"
# with_broken PROGRAM_OR_LIBRARY COMMAND...
with_broken() {
    program=$(command -v "$1" || ldconfig -p | awk -v name="$1" '$1 == name { print $NF; exit }')
    shift
    unshare --mount sh -c 'mount --bind "$1" "$2" && shift 2 && exec "$@"' - "$work/broken" "$program" "$@"
}
# The processes that this script's commands have started, and that have a start request of a trial.
trial_processes() { pgrep -f "ferry-machine --request [0-9]* trial" | while read -r pid; do grep -lsz "$work" "/proc/$pid/environ"; done; }

# ---- a refusal changes nothing ----
mkdir "$work/files"
truncate -s 1M "$work/files/base"
qemu-img create -q -f qcow2 "$work/files/own.qcow2" 1M
require "a network" ferry net create lan --nat
at_exit "ferry kill web >/dev/null; ferry net rm lan >/dev/null"
require "a machine with disks, ports and sockets" run web net --net user,tcp=127.0.0.1/8080:7 --net lan,tcp=8081:7 \
    --net "socket=$work/files/net,listen" --vsock "cid=3,socket=$work/files/vsock" --disk "$work/files/raw,size=1M" \
    --disk "$work/files/overlay,base=$work/files/base" --disk "$work/files/own.qcow2"
await grep -q "net ready" "$FERRY_RUNTIME_DIR/web/console.log"
require "it gets a snapshot" ferry snapshot web before
mkfifo "$work/to_guest"
socat - TCP:127.0.0.1:8080 <"$work/to_guest" >"$work/echoes" &
exec 3>"$work/to_guest"
echoes() { echo "$1" >&3 && await grep -q "$1" "$work/echoes"; }
require "a client is connected" echoes first

# The running machine keeps writing its logs, DHCP leases and network usage, and the elements of some nftables sets expire.
describe_host() {
    pid_of web
    find "$work/files" "$FERRY_DATA_DIR" "$FERRY_RUNTIME_DIR" ! -type d ! -name '*log' ! -name leases ! -name net-usage \
        -printf '%p %i %s %T@ %u\n' | sort
    find "$FERRY_DATA_DIR" "$FERRY_RUNTIME_DIR" | sort
    nft --stateless --handle list ruleset | sed '/^\t\ttimeout /,/^\t}/d'
    ip -brief link
    ss -Hltn | awk '{ print $4 }' | sort
    trial_processes
}
# refuses OBSTACLE REASON [WRAPPER...]
refuses() {
    obstacle=$1 reason=$2
    shift 2
    describe_host >"$work/before"
    says "a restart notices $obstacle" 1 "*'web'*still running*$reason*" "$@" ferry restart web --timeout 1ms
    says "so does a restore" 1 "*$reason*Nothing was restored*" "$@" ferry restore web before --yes
    describe_host >"$work/after"
    invariant "the process, the files, the packet filter and the ports are as they were" diff "$work/before" "$work/after"
    invariant "and the connection is still open" echoes "$obstacle"
}
refuses "a broken qemu-nbd" "it is broken" with_broken qemu-nbd
refuses "a broken libslirp" "libslirp" with_broken libslirp.so.0
refuses "a broken nft" "it is broken" with_broken nft
refuses "a broken ip" "it is broken" with_broken ip
describe_host >"$work/before"
says "a trial that succeeds prints nothing" 0 "" sh -c 'ferry set web --restart no >/dev/null'
describe_host >"$work/after"
invariant "and changes nothing either" sh -c '! diff "$1" "$2" | grep "^[<>]" | grep -v "description.json\|disks.json"' - "$work/before" "$work/after"

occupy 192.0.2.2 8080
says "ferry set warns about a port that is taken" 0 "*warning: *port 8080*in use*" ferry set web --net net0=user,tcp=0.0.0.0/8080:7
refuses "that its own port is taken at another address" "port 8080 *in use"
release
ferry set web --net net0=user,tcp=127.0.0.1/8080:7,tcp=127.0.0.1/8081:7 >/dev/null 2>&1
refuses "a port of two cards" "port 8081 *published twice"
ferry set web --net net0=user,tcp=127.0.0.1/8080:7 --vsock "cid=3,socket=$work/files/net" >/dev/null 2>&1
refuses "a socket of two devices" "is used by two devices"
ferry set web --vsock "cid=3,socket=$work/files/vsock" >/dev/null
ferry set web --net net0=user,tcp=all >/dev/null 2>&1 && refuses "ports that can't be published" "expected a port number"
ferry set web --net net0=user,tcp=0.0.0.0/8080:7 >/dev/null
mv "$work/files/vsock" "$work/vsock" && : >"$work/files/vsock"
refuses "a file in the place of its own socket" "files/vsock' is already in use"
mv "$work/vsock" "$work/files/vsock"
exec 3>&-

# ---- the predecessor is no obstacle ----
check "a restore succeeds, and gives the machine more addresses for its port" ferry restore web before --yes
says "a restart succeeds, and says that it has cut the power" 0 "warning: 'web' *was killed*web" ferry restart web --timeout 1ms
check "no link to a staged file is left" [ -z "$(find "$FERRY_DATA_DIR" -name 'restoring*')" ]
ferry kill web >/dev/null && ip link delete br-lan
says "ferry set tries a stopped machine, too" 0 "*warning: *it is broken*" with_broken dnsmasq ferry set web --restart no
check "a restore succeeds while the network is down" ferry restore web before --yes
ferry kill web >/dev/null

mkdir "$work/folder"
require "a machine with a tap and a shared folder" run other power --net tap=tap0 --share "$work/folder:/srv" --prealloc
await grep -q "power ready" "$FERRY_RUNTIME_DIR/other/console.log"
says "restarts" 0 other ferry restart other
rmdir "$work/folder"
says "but not without the folder" 1 "*'other'*still running*folder*" ferry restart other
mkdir "$work/folder" && ip link delete tap0
says "or without the tap" 1 "*'other'*still running*tap*'tap0' not found*" ferry restart other
ferry rm --force other >/dev/null

truncate -s 1M "$work/served"
qemu-nbd --format raw --persistent --shared 1 --socket "$work/nbd" "$work/served" 2>/dev/null &
server=$!
at_exit "kill $server"
await [ -S "$work/nbd" ]
require "a machine whose NBD server takes one client" run served idle --disk "nbd+unix:///?socket=$work/nbd"
says "restarts, with a note" 0 "note: skipped in the trial start*disk0*served" ferry restart served --timeout 1ms
server_has_answered() { ask served '{"id": 1, "method": "device.ping", "params": {"id": "disk0"}}' | grep -q '"answers": *[1-9]'; }
ferry pause served >/dev/null
check "a paused machine gets the server's answer, too" await server_has_answered
ferry resume served >/dev/null
kill -STOP "$server"
says "but not if the server hangs" 1 "*'served'*still running*server*has stopped responding*" ferry restart served --timeout 1ms
kill -CONT "$server"
says "and again when it has recovered" 0 "note: skipped in the trial start*disk0*served" ferry restart served --timeout 1ms
mv "$work/nbd" "$work/nbd.gone"
says "nor if the server refuses" 1 "*'served'*still running*server is unreachable*" ferry restart served --timeout 1ms
ferry rm --force served >/dev/null

require "a machine that will boot with UEFI" run uefi idle --disk "$work/uefi,size=1M"
ferry set uefi --memory 128M --firmware uefi --firmware-vars "$work/variables" >/dev/null 2>&1
check "the trial creates no file of variables" [ ! -e "$work/variables" ]
echo damaged >"$work/variables"
says "and notices a damaged one" 1 "*'uefi'*still running*wrong size*" ferry restart uefi
rm "$work/variables"
require "another machine takes that file" run rival idle --disk "$work/variables,size=1M"
says "which the trial notices, too" 1 "*'uefi'*still running*in use by another machine*" ferry restart uefi
ferry rm --force uefi rival >/dev/null

require "a temporary machine" run brief idle --rm --disk "$work/brief,size=1M"
ferry snapshot brief before >/dev/null
says "isn't restored, because its end removes it" 1 "*is temporary*--name*" ferry restore brief before --yes
check "but a copy is" ferry restore brief before --name lasting
check "and both run" ferry kill brief lasting

# ---- a failure after the stop ----
mkdir "$work/bin"
cp "$(command -v ferry)" "$work/bin"
printf '#!/bin/sh\n[ "$3" = trial ] || mv "%s" "%s"\nexec "%s" "$@"\n' "$work/late" "$work/away" "$(command -v ferry-machine)" \
    >"$work/bin/ferry-machine"
chmod +x "$work/bin/ferry-machine"
require "a machine" run late idle --disk "$work/late,size=1M"
ferry snapshot late before >/dev/null
stopped="*'late' *stopped*ferry start late*"
says "a restart that fails after its stop says so" 1 "$stopped" "$work/bin/ferry" restart late --timeout 1ms
mv "$work/away" "$work/late"
check "that advice works" ferry start late
says "so does a restore" 1 "$stopped" "$work/bin/ferry" restore late before --yes
finish
