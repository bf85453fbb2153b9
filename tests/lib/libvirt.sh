# shellcheck shell=dash
# For tests with libvirt's clients.
. tests/lib/machine.sh
export LC_ALL=C.UTF-8 XDG_CACHE_HOME="$work/cache" FERRY_DATA_DIR="$work/data"
chmod o+x "$work" # for dnsmasq
at_exit "kill_machines; ferry net rm default >/dev/null"

# libvirt_serve [OPTION]...: starts a server for FERRY_RUNTIME_DIR, and exports its address as LIBVIRT_DEFAULT_URI.
# Its log is $work/libvirt.log.
libvirt_serve() {
    : >"$work/libvirt.uri"
    ferry libvirt serve --verbose "$@" >"$work/libvirt.uri" 2>>"$work/libvirt.log" &
    libvirt_server=$!
    at_exit "kill $libvirt_server"
    await grep -q socket= "$work/libvirt.uri"
    LIBVIRT_DEFAULT_URI=$(cat "$work/libvirt.uri")
    export LIBVIRT_DEFAULT_URI
}

# domain_xml NAME TEST [DEVICES] [ELEMENTS]: writes a domain that runs the test guest, and prints the file's path.
domain_xml() {
    cat >"$work/$1.xml" <<END
<domain type='kvm' xmlns:app='urn:app'><name>$1</name><memory unit='MiB'>32</memory>${4:-}
  <os><type>hvm</type><kernel>$root/$GUEST</kernel><cmdline>test=$2</cmdline></os>
  <devices>${3:-}</devices>
</domain>
END
    echo "$work/$1.xml"
}

# disk_xml FILE TARGET
disk_xml() { echo "<disk type='file'><source file='$work/$1'/><target dev='$2'/></disk>"; }
has_printed() { ferry logs "$1" | grep -q "$2"; }
domain_is() { [ "$(virsh domstate "$1")" = "$2" ]; }
# described NAME FILTER: ferry's description matches.
described() { ferry inspect "$1" | jq -e "$2"; }

# network_xml NAME [DHCP ELEMENTS]: writes a network with NAT, and prints the file's path.
network_xml() {
    echo "<network><name>$1</name><forward mode='nat'/><ip address='10.5.0.1' netmask='255.255.255.0'>
        <dhcp><range start='10.5.0.2' end='10.5.0.254'/>${2:-}</dhcp></ip></network>" >"$work/$1.xml"
    echo "$work/$1.xml"
}
chmod 711 "$work" # for dnsmasq's user
at_exit 'rm -f "$FERRY_DATA_DIR/networks/.watcher"; cat "$FERRY_DATA_DIR"/networks/*/dnsmasq.pid | xargs -r kill'

# Like libvirt_serve, for a real libvirtd with QEMU. Killing $libvirtd ends all that it has started.
libvirtd_serve() {
    grep -q 4294967295 /proc/self/uid_map && [ "$(id -u)" = 0 ] || skip_all "a real libvirtd" "it needs root"
    mkdir -p "$work/libvirtd/cache"
    env -u LD_PRELOAD unshare --net --mount --uts --pid --fork --kill-child --mount-proc \
        sh -c 'mount -t sysfs sysfs /sys && exec "$@"' sh tests/lib/libvirt_side.sh "$work/libvirtd" "$(hostname)" &
    libvirtd=$!
    at_exit "kill -KILL $libvirtd"
    export LIBVIRT_DEFAULT_URI="qemu+unix:///system?socket=$work/libvirtd/run/libvirt/libvirt-sock"
    await virsh uri
}
