#!/bin/bash
# test: soak limit=1800
# The Debian package under a real systemd: machines survive restarts, crashes and upgrades of ferryd, and a reboot
# starts those that should. Prints TAP. Needs root and the package that `make deb` has made.
#
# Debian runs here in namespaces of its own, as in a container, so that it takes seconds to boot.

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
        touch "$1/dev/$device"
        mount --bind "/dev/$device" "$1/dev/$device"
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
if [ "$1" = --boot ]; then
    boot "$2"
fi

. tests/lib/machine.sh
package=$(ls "$PWD"/build/deb/ferry_*.deb 2>/dev/null)
suite=$(. /etc/os-release && echo "$VERSION_CODENAME")
guest=$PWD/build/guest/testguest-pvh.elf
root=$work/root
unified=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)
group=$unified/ferry-package-$$

for need in "$package" /dev/kvm /dev/net/tun "$unified" "$guest"; do
    [ -e "$need" ] || {
        skip_all "the package under systemd" "needs root, KVM, control groups of version 2, and make deb"
    }
done

init=
inside() { nsenter -t "$init" -m -p -i -u -n -C -r -w env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive "$@"; }
start_host() {
    mkdir -p "$group"
    (
        echo "$BASHPID" >"$group/cgroup.procs"
        exec setsid unshare -mpiunC --fork --kill-child "$0" --boot "$root" >"$work/boot" 2>&1 </dev/null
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

for file in usr/share/ferry/page/index.html usr/share/man/man1/ferry.1.gz usr/share/man/man1/ferryd.1.gz \
    usr/share/bash-completion/completions/ferryd usr/share/zsh/vendor-completions/_ferry \
    usr/share/fish/vendor_completions.d/ferryd.fish etc/ferry/ferryd.conf lib/systemd/system/ferryd.service; do
    check "the package has $file" sh -c "dpkg-deb -c '$package' | grep -q ' \./$file'"
done

mirror=$(scripts/debian-mirror "$suite")
check "Debian with the package" mmdebstrap --variant=apt --include=systemd-sysv,dbus \
    --customize-hook="copy-in $package /root" \
    --customize-hook="chroot \"\$1\" sh -c 'apt-get update && apt-get install -y --no-install-recommends /root/ferry_*.deb'" \
    "$suite" "$root" "deb $mirror $suite main"
cp "$guest" "$root/srv/guest.elf"
start_host && ok "it boots" || not_ok "it boots" "$(cat "$work/boot")"
check "local machines have a service" inside systemctl is-active ferry-machines
says "ferryd waits for its configuration" 2 "*--name NAME is missing*" inside ferryd --check
printf 'name = host1\nlisten-peer = 127.0.0.1:7000\nlisten-client = 127.0.0.1:7001\n' >>"$root/etc/ferry/ferryd.conf"
check "ferryd starts" inside systemctl enable --now ferryd
check "a cluster" inside ferry cluster init
alive() { inside ferry cluster hosts | grep -q alive; }
check "with this host" await alive
check "a machine of the cluster" inside ferry vm create web --kernel /srv/guest.elf --append test=idle --memory 64M --wait
check "a machine of the host" inside ferry run --name local --kernel /srv/guest.elf --append test=idle --memory 64M \
    --restart unless-stopped --detach

machines() { inside ferry ps --format json | jq -c 'map([.name, .pid, .state])'; }
ferryd_pid() { inside systemctl show -p MainPID --value ferryd; }
before=$(machines)
# survives WHAT COMMAND...: ferryd is another process afterwards, and the machines are the same.
survives() {
    survives_what=$1 survives_pid=$(ferryd_pid)
    shift
    check "$survives_what" "$@"
    is_new() { [ "$(ferryd_pid)" != "$survives_pid" ] && [ "$(ferryd_pid)" != 0 ] && alive; }
    check "ferryd is another process" await is_new
    sleep 10 # longer than a machine's deadline: ferryd must have renewed it
    [ "$(machines)" = "$before" ] && ok "and the machines run on" || not_ok "and the machines run on" "$before" "$(machines)"
}
survives "a restart" inside systemctl restart ferryd
stop_for_long() { inside systemctl stop ferryd && sleep 10 && [ "$(machines)" = "$before" ] && inside systemctl start ferryd; }
survives "a stop for longer than the deadline" stop_for_long
survives "a crash" inside systemctl kill -s KILL --kill-who=main ferryd
dpkg-deb -R "$package" "$work/next"
sed -i 's/^Version: .*/&+next/' "$work/next/DEBIAN/control"
dpkg-deb -b --root-owner-group "$work/next" "$root/root/next.deb" >/dev/null
survives "an upgrade" inside dpkg --force-confold -i /root/next.deb

echo "host-label = ssd" >>"$root/etc/ferry/ferryd.conf"
check "a reload" inside systemctl reload ferryd
labelled() { inside ferry cluster hosts --format json | grep -q '"ssd"'; }
check "takes a new label over" await labelled
echo "nonsense = 1" >>"$root/etc/ferry/ferryd.conf"
says "a reload with a wrong line fails" 1 "*Job for ferryd.service failed*" inside systemctl reload ferryd
sed -i /nonsense/d "$root/etc/ferry/ferryd.conf"

inside systemctl poweroff
ended() { ! kill -0 "$init" 2>/dev/null; }
check "the host shuts down" await ended
start_host && ok "and boots" || not_ok "and boots" "$(cat "$work/boot")"
is_back() { machines | grep -q '"local",[0-9]*,"running"'; }
check "the machine of the host is back" await is_back
cluster_is_back() { inside ferry vm ls | grep -q "^web *running *running"; }
check "that of the cluster, too" await cluster_is_back
has_drained() { inside ferry vm events --since 1h --once | grep -q "host host1 is drained"; }
check "which the host had stopped by itself before it shut down" has_drained
check "and takes machines again" await alive
check "the package can go" inside dpkg -P ferry
check "the disks stay" test -d "$root/var/lib/ferry/machines/local"
finish
