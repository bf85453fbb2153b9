# shellcheck shell=dash disable=SC2154 # the script that sources this file has set the variables
# Images on the hosts of hosts.sh. Sourced after it.
#
#   image_make FILE MIB      a raw disk with so much random data, between holes
#   image_import I FILE NAME
#   link_limit I RATE        host I sends at most this fast, such as 8mbit; "none" ends that
#   link_limit_in I RATE     the same for what it receives
#   holders NAME [I]         the hosts that have an image, as host I says: "h1 h2"
#   peers NAME FILTER [I]    jq on `ferry image peers`
#   is_whole I FILE          host I has an image with these contents

image_make() {
    truncate -s $(($2 * 2 + 3))M "$1"
    dd if=/dev/urandom of="$1" bs=1M seek=1 count="$2" conv=notrunc iflag=fullblock status=none
    echo "a last piece that is short" >>"$1"
    truncate -s %512 "$1"
}

image_import() {
    "$ferry" image import "$2" --name "$3" --image-dir "$work/images$1" --quiet >/dev/null
}

link_shape() { # NAMESPACE DEVICE RATE
    if [ "$3" = none ]; then
        tc -n "$1" qdisc del dev "$2" root
    else
        tc -n "$1" qdisc replace dev "$2" root tbf rate "$3" burst 16k latency 50ms
    fi
}

link_limit() {
    link_shape "$net-$1" eth0 "$2"
}

link_limit_in() {
    link_shape "$net-hub" "m$1" "$2"
}

holders() {
    on "${2:-1}" image ls --cluster --format json 2>/dev/null |
        jq -r --arg name "$1" '.[] | select(.name == $name) | .holders | join(" ")'
}

holders_are() { # NAME HOSTS [I]
    [ "$(holders "$1" "$3")" = "$2" ]
}

peers() {
    on "${3:-1}" image peers "$1" --format json 2>/dev/null | jq -e "$2"
}

image_path() { # I FILE
    echo "$work/images$1/images/$(sha256sum <"$2" | awk '{print $1}')"
}

is_whole() {
    cmp -s "$2" "$(image_path "$1" "$2")/disk"
}

# Changes each piece of host I's copy, as a failing disk or an attacker could. The host still offers it.
image_damage() { # I FILE
    chmod u+w "$(image_path "$1" "$2")/disk"
    dd if=/dev/urandom of="$(image_path "$1" "$2")/disk" bs=512 count=$(($(stat -c %s "$2") / 512)) \
        conv=notrunc status=none
}

# Hosts 1 to N, of which the first VOTERS are members, and the others client hosts.
image_hosts_start() { # N VOTERS
    hosts_start "$2" || return 1
    while [ "$members" -lt "$1" ]; do
        members=$((members + 1))
        network_add "$members"
        host_boot "$members" --join "$(on 1 cluster token --quiet)@$(member_address 1)" --role client
    done
    await hosts_alive "$1"
}

# Hosts 2 to N + 1, with the label "demo", on links of this rate. Host 2 has the file as the image "demo". Host 1 only
# has the store. Its link isn't limited, because the records don't shrink with the image.
image_swarm_start() { # N FILE RATE
    lease_times="--lease 60s --deadline 50s --renew 10s"
    election_times="--heartbeat 500ms --election 5s-10s"
    for i in $(seq 2 $(($1 + 1))); do
        facts "$i" --host-label demo
    done
    image_hosts_start $(($1 + 1)) 1 || return 1
    # All namespaces share the kernel's table of neighbours, which usually has 1,024 places. Permanent entries don't count.
    for i in $(seq "$members"); do
        echo "neighbour replace $subnet.$i dev eth0 nud permanent lladdr $(ip -n "$net-$i" -json link show eth0 | jq -r '.[0].address')"
    done >"$work/neighbours"
    for i in $(seq "$members"); do
        ip -n "$net-$i" -batch "$work/neighbours"
    done
    image_import 2 "$2" demo && await holders_are demo h2 || return 1
    for i in $(seq 2 "$members"); do
        link_limit "$i" "$3"
        link_limit_in "$i" "$3"
    done
}
