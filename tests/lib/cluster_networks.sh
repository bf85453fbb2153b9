# shellcheck shell=dash disable=SC2154 # hosts.sh sets the variables
# Machines in a cluster's networks. $asked is the host that gets the commands.
. tests/lib/hosts.sh
skip_all_without_taps
chmod 711 "$work" # for dnsmasq's user
export FERRY_DATA_DIR="$work/client"
asked=1

inside() { # HOST COMMAND...
    local host="$1"
    shift
    ip netns exec "$net-$host" "$@"
}
net_guest() { # NAME NETWORK PARAMETERS [OPTION]...
    local name="$1" network="$2" parameters="$3"
    shift 3
    on "$asked" vm create "$name" --kernel "$guest" --append "test=net $parameters" --memory 32M --net "$network" "$@" >/dev/null
}
prints() { on "$asked" vm logs "$1" | grep -q "$2"; }
address_of() { machine_field "$1" 'cards[0].ip' "$asked"; }
host_of() { machine_field "$1" 'host[1:]' "$asked"; }

# A new machine gets an address, and pings a name or an address.
pings() { # NAME NETWORK HOST PEER
    net_guest "$1" "$2" "ip=dhcp mode=rtt proto=icmp peer=$4 seconds=1 interval_us=100000 lost=1000" --host "h$3" --restart never &&
        await prints "$1" "test=net .*result=" && prints "$1" "count=[1-9].*result=pass"
}

# A machine as forge_frames.py wants it.
nic_of() {
    local pid
    for pid in $(pgrep -f "uuid=$(machine_field "$1" uuid "$asked")"); do
        ! grep -qs '^iff:' "/proc/$pid"/fdinfo/* || printf '%s,' "$pid"
    done
    machine_field "$1" 'cards[0] | .mac + "," + (.ip // "10.0.0.9")' "$asked"
}
sends() { python3 tests/lib/forge_frames.py "$1" "$(nic_of "$2")" "$(nic_of "$3")"; } # KIND FROM TO

# Gives each host a second interface, eth1, at a switch of its own: the bridge br0 of "office".
office_start() {
    local i
    namespace_add office && bridge_add office || return
    for i in $(seq "$members"); do
        ip -n "$net-office" link add name "m$i" up master br0 type veth peer name eth1 netns "$net-$i" || return
    done
}
