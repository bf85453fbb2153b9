#!/bin/bash
# test: soak limit=1800
# The Debian package under a real systemd: machines survive restarts, crashes and upgrades of ferryd, and a reboot
# starts those that should. Prints TAP. Needs root and the package that `make deb` has made.
. tests/lib/systemd.sh
package=$(ls "$PWD"/build/deb/ferry_*.deb 2>/dev/null)
guest=$PWD/build/guest/testguest-pvh.elf

for need in "$package" /dev/net/tun "$guest"; do
    [ -e "$need" ] || {
        skip_all "the package under systemd" "needs /dev/net/tun and make deb"
    }
done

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
if [ -n "$stand_in" ]; then
    cp "$stand_in" "$root/usr/lib/stand_in.so"
    echo /usr/lib/stand_in.so >"$root/etc/ld.so.preload"
fi
start_host && ok "it boots" || not_ok "it boots" "$(cat "$work/boot")"
check "the self-test needs no other package" inside ferry doctor --self-test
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
