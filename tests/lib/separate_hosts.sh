# shellcheck shell=dash
# Hosts that share nothing but a network: 1, 2 and 3, at 10.9.0.HOST. The hub is their router, 10.9.0.254.
# `ferry migrate NAME HOST` reaches them without an SSH server. While $work/only-ssh exists, the data goes through the login.
. tests/lib/migration.sh
. tests/lib/network.sh

on() { # HOST ARGUMENT...: runs ferry there
    local host="$1"
    shift
    FERRY_RUNTIME_DIR=$work/$host nsenter --net="/run/netns/$net-$host" ferry "$@"
}

separate_hosts_start() {
    local host
    hub_start 10.9.0.254 || return
    for host in 1 2 3; do
        hub_plug $host 10.9.0.$host && ip -n "$net-$host" route add default via 10.9.0.254 || return
    done
    mkdir "$work/fake-ssh"
    cat >"$work/fake-ssh/ssh" <<END
#!/bin/sh
while [ "\$1" != -- ]; do shift; done
export SSH_CONNECTION="10.9.0.254 1 10.9.0.\$2 22" FERRY_RUNTIME_DIR=$work/\$2
[ ! -e $work/only-ssh ] || unset SSH_CONNECTION
exec nsenter --net=/run/netns/$net-\$2 sh -c "\$3"
END
    chmod +x "$work/fake-ssh/ssh"
    PATH=$work/fake-ssh:$PATH
}
