# shellcheck shell=dash
# Two hosts with a switch between them, for tests of what a migration does to the network. Source it after migration.sh,
# and call hosts_start.
#
#     host a: br0 (10.9.0.11) with tap0 -- hub: br0 (10.9.0.1) -- host b: br0 (10.9.0.12) with tap0
#
# `ferry` runs in the host whose runtime directory is set (`at`). `on HOST COMMAND` runs any command there.
. tests/lib/network.sh

on() {
    local on_host="$1"
    shift
    nsenter --net="/run/netns/$net-$on_host" "$@"
}
ferry() {
    case $FERRY_RUNTIME_DIR in
    */a) on a ferry "$@" ;;
    */b) on b ferry "$@" ;;
    *) command ferry "$@" ;;
    esac
}

host_with_tap() { # HOST ADDRESS
    hub_plug "$1" && bridge_add "$1" || return
    printf '%s\n' "link set eth0 master br0" "tuntap add tap0 mode tap" "link set tap0 master br0 up" \
        "address add $2/24 dev br0" | ip -n "$net-$1" -batch -
}
hosts_start() { hub_start 10.9.0.1 && host_with_tap a 10.9.0.11 && host_with_tap b 10.9.0.12; }

# receive_at HOST [OPTION]...
receive_at() {
    case $1 in
    a) receive_address=10.9.0.11 ;;
    b) receive_address=10.9.0.12 ;;
    esac
    receive "$@"
}
