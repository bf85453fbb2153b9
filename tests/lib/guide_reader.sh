# shellcheck shell=bash disable=SC2154 # tests/linux/guide.sh sets page
# The shell of each block of a page reads this file first (see tests/linux/guide.sh). It has the functions for the
# pages' hidden commands, and all ways in which a block doesn't run exactly as it is written.

# word TOKEN TEXT: replaces the word in all later blocks.
word() {
    sed -i "\\#|.b$1.b|#d" "$page/words"
    echo "/^word /!s|\b$1\b|$2|g" >>"$page/words"
}
last_output() { cat "$page/output"; }
background_output() { cat "$page/background"; }
guest_is_ready() { ferry logs "$1" | grep -q "'exit' or Ctrl-D\|system ready"; }

# make_disk FILE: a small disk with a boot sector, in the format that its name says.
make_disk() {
    local format=${1##*.}
    [ "$format" != img ] || format=raw
    { head -c 510 /dev/zero && printf '\125\252%s' "$1"; } >"$1.new"
    truncate -s 1M "$1.new"
    qemu-img convert -f raw -O "$format" "$1.new" "$1"
    rm "$1.new"
}

make_installer() { xorriso -as mkisofs -quiet -o "$1" /etc/hostname; }

# make_package DIRECTORY: has only the installed programs. tests/linux/package_systemd.sh tests the real package.
make_package() {
    mkdir -p "$1" /tmp/package/DEBIAN
    cp -a --parents /usr/bin/ferry{,d} /usr/libexec/ferry /tmp/package
    printf '%s\n' 'Package: ferry' 'Version: 1' 'Architecture: amd64' 'Maintainer: none' 'Description: ferry' >/tmp/package/DEBIAN/control
    dpkg-deb -Znone --build /tmp/package "$1"
}

# make_images NAME...: in place of the downloads.
make_images() {
    local name
    for name; do
        make_disk "/tmp/$name.img"
        ferry image import --quiet "/tmp/$name.img" --name "$name"
    done
}

# make_certificates NAME...: ca.pem, and NAME.pem with NAME.key. hostN has its address, too.
make_certificates() {
    local name new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes) address
    "${new[@]}" -subj /CN=ca -keyout ca.key -out ca.pem
    for name; do
        address=127.0.0.1
        [[ $name != host[1-9] ]] || address=10.0.0.${name#host}
        "${new[@]}" -subj "/CN=$name" -CA ca.pem -CAkey ca.key -keyout "$name.key" -out "$name.pem" \
            -addext basicConstraints=CA:FALSE -addext "subjectAltName=DNS:$name,IP:$address"
    done
}

# start_ferryd HOST...: as a service, with the pool "data" in /srv or $POOL.
start_ferryd() {
    local host
    for host; do
        printf '%s\n' "name = $host" "listen-peer = 10.0.0.${host#host}:7000" "listen-client = 10.0.0.${host#host}:7001" \
            "host-pool = data=${POOL:-/srv}" "host-cpus = 32" "host-memory = 64G" |
            ssh "$host" 'cat >>/etc/ferry/ferryd.conf && systemctl start ferryd'
    done
}

# join_cluster HOST...: the hosts join this one's cluster.
join_cluster() {
    local host
    for host; do
        ssh "$host" "ferry cluster join $(ferry cluster token --quiet)@10.0.0.${HOSTNAME#host}:7001 --timeout 180s"
    done
}

# make_cluster HOST...: the first host is this one.
make_cluster() {
    start_ferryd "$@"
    ferry cluster init
    join_cluster "${@:2}"
}

# start_etcd HOST...: one member on each host, with the files of make_certificates.
start_etcd() {
    local host members=
    for host; do members+=,$host=http://10.0.0.${host#host}:2380; done
    for host; do
        ssh "$host" systemd-run --working-directory="$PWD" etcd --name "$host" --data-dir /var/lib/etcd \
            --listen-client-urls https://0.0.0.0:2379 --advertise-client-urls "https://$host:2379" \
            --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls "http://10.0.0.${host#host}:2380" \
            --initial-cluster "${members#,}" --election-timeout 3000 --auto-compaction-retention 1h \
            --cert-file "$host.pem" --key-file "$host.key" --trusted-ca-file ca.pem
    done
    await etcdctl --endpoints "https://$1:2379" --cacert ca.pem --cert "$1.pem" --key "$1.key" endpoint health
}

answers_vnc() { [[ $(socat -T 5 -u "TCP:$1,readbytes=3" -) == RFB ]]; }
power_off() { ssh "$1" poweroff --force --force || true; }
host_is() { ferry cluster hosts | grep "^$1 .*$2"; }

# Outside of the lab, the test guest boots in place of a kernel, an image or an installer, with little memory.
use_test_guest() {
    guest_options=(--append test=system)
    [[ $* != *ferry.mode=report* ]] || guest_options=(--append test=hello)
    [[ $* != "run small "*--detach ]] || guest_options+=(--append login=1)
    case " $* " in
    *vmlinuz* | *" --kernel "* | *testguest* | *" small "*) ;;
    *) guest_options+=(--kernel /srv/testguest.elf) ;;
    esac
    [[ " $* " == *" --memory "* ]] || guest_options+=(--memory 32M)
}

ferry() {
    local guest_options=() words=1
    case "$*" in
    "bench compare "*) ;;
    "run "* | "bench "*) [ -n "$LAB_HOST" ] || use_test_guest "$@" ;;
    "vm create "*" --cluster "*) ;; # a tenant can't name a kernel
    "vm create "*) use_test_guest "$@" && words=2 ;;
    # A busy computer stalls for seconds, and leases must survive that. Pages that wait for a lease's end say LEASE=short.
    "cluster init"*) [ "$LEASE" = short ] || set -- "$@" --lease 70s --deadline 60s ;;
    esac
    command ferry "${@:1:words}" "${guest_options[@]}" "${@:words+1}"
}
