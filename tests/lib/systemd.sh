# shellcheck shell=bash
# A Debian with a real systemd, which the test installs in $root. It runs in namespaces of its own, as in a container, so
# that it takes seconds to boot. start_host boots it, and `inside COMMAND...` runs a command there.
. tests/lib/machine.sh
suite=$(. /etc/os-release && echo "$VERSION_CODENAME")
root=$work/root
unified=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)
group=$unified/ferry-systemd-$$
[ "$(id -u)" = 0 ] && [ -n "$unified" ] || skip_all "a host with systemd" "needs root, and control groups of version 2"

# boot ROOT: becomes init. Runs in new namespaces.
boot() {
    mount --make-rprivate /
    mount --bind "$1" "$1"
    mount -t proc proc "$1/proc"
    mount -t sysfs -o ro sysfs "$1/sys"
    mount -t cgroup2 cgroup2 "$1/sys/fs/cgroup"
    mount -t tmpfs tmpfs "$1/run"
    mount -t tmpfs tmpfs "$1/dev"
    mkdir -p "$1"/dev/{net,shm,pts}
    for device in null zero full random urandom tty kvm net/tun; do
        [ ! -e "/dev/$device" ] || { cp -a "/dev/$device" "$1/dev/$device" && chmod 666 "$1/dev/$device"; }
    done
    # The kernel's own ID stays when a container boots again. A host's changes, and ferryd notices.
    cat /proc/sys/kernel/random/uuid >"$1/run/boot_id"
    mount --bind "$1/run/boot_id" "$1/proc/sys/kernel/random/boot_id"
    mount -t devpts -o newinstance,ptmxmode=0666 devpts "$1/dev/pts"
    ln -s pts/ptmx "$1/dev/ptmx"
    ln -s /proc/self/fd "$1/dev/fd"
    ip link set lo up
    mkdir -p "$1/old"
    cd "$1" && pivot_root . old && umount -l /old
    exec env -i container=ferry PATH=/usr/sbin:/usr/bin:/sbin:/bin /sbin/init
}

init=
inside() { nsenter -t "$init" -m -p -i -u -n -C -r -w env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive "$@"; }
start_host() {
    mkdir -p "$group"
    (
        echo "$BASHPID" >"$group/cgroup.procs"
        exec setsid unshare -mpiunC --fork --kill-child bash -c "$(declare -f boot); boot '$root'" >"$work/boot" 2>&1 </dev/null
    ) &
    host=$!
    await pgrep -P $host || return 1
    init=$(pgrep -P $host)
    await inside systemctl is-active multi-user.target
}
stop_host() {
    [ -n "$init" ] && kill -9 "$init" 2>/dev/null
    wait 2>/dev/null
    find "$group" -depth -type d -exec rmdir {} + 2>/dev/null
}
at_exit stop_host
