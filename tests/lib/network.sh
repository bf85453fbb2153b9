# shellcheck shell=dash disable=SC2154 # the script that sources this file has set the variables
# How all tests make hosts: a network namespace for each, with a cable to a bridge in one more namespace, the hub.
# Source it after test.sh.
#
#   hub_start ADDRESS          makes the hub, whose bridge br0 has this address in a /24
#   hub COMMAND...             runs a command at the hub
#   hub_plug HOST [ADDRESS]    makes the namespace $net-HOST. Its interface is eth0, and the hub's end is mHOST
#   host_processes HOST        gives the host processes and mounts of its own. $work/initHOST has the ID of the first
#                              process, with which all others die

net=ferry-${work##*.}

network_remove() {
    local file
    for file in "$work"/init?*; do
        [ ! -s "$file" ] || kill -KILL "$(cat "$file")"
    done
    for file in /run/netns/"$net"-*; do
        ip netns del "${file##*/}"
    done
}
at_exit network_remove

# ip returns to its first network namespace afterwards. In a user namespace, it may not return to the computer's own.
namespace_add() { unshare --net ip netns add "$net-$1"; }

namespace_add hub 2>/dev/null || skip_all "hosts in network namespaces" "no right to make network namespaces"

hub() { ip netns exec "$net-hub" "$@"; }

# Without these options a bridge takes time until it forwards, and sends packets of its own.
bridge_add() { # HOST
    ip -n "$net-$1" link add name br0 up type bridge forward_delay 0 mcast_snooping 0
}

hub_start() {
    ip -n "$net-hub" link set lo up && bridge_add hub && ip -n "$net-hub" address add "$1/24" dev br0
}

hub_plug() {
    namespace_add "$1" || return
    ip -n "$net-hub" link add name "m$1" up master br0 type veth peer name eth0 netns "$net-$1" || return
    printf '%s\n' "link set lo up" "link set eth0 up" ${2:+"address add $2/24 dev eth0"} | ip -n "$net-$1" -batch -
}

host_has_init() { pgrep -P "$2" -x sleep >"$work/init$1"; }
host_processes() {
    ip netns exec "$net-$1" unshare --fork --pid --mount --mount-proc --kill-child sleep 100000 2>/dev/null &
    await host_has_init "$1" $!
}
