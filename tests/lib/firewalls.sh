# shellcheck shell=dash disable=SC2154 # test.sh sets the variables
# The firewalls that ferry works with, on a host of network.sh. The script defines `there COMMAND...`, which runs a command
# in that host's network, mount and process namespaces. Debian's ufw and firewalld are unpacked, never installed, and only
# that mount namespace sees them.

# What Docker's daemon sets at its start, for its bridge docker0.
docker_start() {
    there ip link add docker0 up type bridge && there ip address add 172.17.0.1/16 dev docker0 &&
        there sh -c 'cd /proc/sys/net && echo 1 >ipv4/ip_forward && { [ ! -d bridge ] || echo 1 >bridge/bridge-nf-call-iptables; }' &&
        there nft -f - <<'END'
table ip filter {
    chain DOCKER-USER { return; }
    chain FORWARD {
        type filter hook forward priority filter; policy drop
        jump DOCKER-USER
        oifname "docker0" ct state established,related accept
        iifname "docker0" accept
    }
}
table ip nat {
    chain POSTROUTING { type nat hook postrouting priority srcnat; ip saddr 172.17.0.0/16 oifname != "docker0" masquerade; }
}
END
}

firewall_unpack() { # VARIANT-OF-IPTABLES PACKAGE...
    local variant="$1" package files program tree="$work/packages"
    shift
    mkdir -p "$tree/usr/lib" "$tree/usr/sbin" "$tree/etc" "$work/etc" "$work/etc-work"
    for package in iptables libip4tc2 libip6tc2 libxtables12 libnetfilter-conntrack3 libnfnetlink0 "$@"; do
        ! dpkg-query --show --showformat '${Status}' "$package" 2>/dev/null | grep -q 'ok installed' || continue
        files=$("$root/scripts/debian-package" "$package") && cp -a "$files/." "$tree" || return
    done
    [ ! -d "$tree/lib" ] || cp -a "$tree/lib/." "$tree/usr/lib"
    for program in iptables ip6tables iptables-restore ip6tables-restore iptables-save ip6tables-save; do
        ln -sf "xtables-$variant-multi" "$tree/usr/sbin/$program"
    done
    there mount -t overlay -o "lowerdir=$tree/usr:/usr" overlay /usr &&
        there mount -t overlay -o "lowerdir=$tree/etc:/etc,upperdir=$work/etc,workdir=$work/etc-work" overlay /etc &&
        there mount -t tmpfs tmpfs /run && there mount -t tmpfs tmpfs /var/log
}

# These two leave the ports between a cluster's hosts open.
ufw_start() { # VARIANT-OF-IPTABLES
    firewall_unpack "$1" ufw && there sh -c 'cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw' &&
        there sed -i '/^IPT_SYSCTL=/d; /^IPT_MODULES=/d' /etc/default/ufw && # not all of those belong to a namespace
        there ufw allow from 10.77.0.2 && there ufw --force enable && there ufw reload # which adds some rules of its own
}

firewalld_start() { # THE-USER'S-BRIDGE, whose zone is the user's choice
    firewall_unpack nft firewalld python3-firewall python3-nftables python3-dbus python3-gi gir1.2-glib-2.0 \
        libgirepository-1.0-1 || return
    echo '<busconfig><type>system</type><listen>unix:path=/run/dbus/system_bus_socket</listen><policy context="default">
        <allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>' >"$work/bus.conf"
    there mkdir /run/dbus && there dbus-daemon --fork --config-file="$work/bus.conf" &&
        there sed -i 's/^CleanupModulesOnExit=.*/CleanupModulesOnExit=no/' /etc/firewalld/firewalld.conf &&
        there firewall-offline-cmd --add-port=7000-7200/tcp --add-port=7001/udp --add-port=4789/udp &&
        there firewall-offline-cmd --zone=internal --add-interface="$1" || return
    there firewalld --nofork --nopid >"$work/firewalld.log" 2>&1 &
    await there firewall-cmd --state && there firewall-cmd --reload
}
