#!/bin/bash
# test: soak lab limit=1800
# The Debian package under a real systemd: machines survive restarts, crashes and upgrades of ferryd, and a reboot
# starts those that should. Needs the package that `make deb` has made.
package=$(ls build/deb/ferry_*.deb 2>/dev/null)
[ -e "$package" ] || {
    . tests/lib/test.sh
    skip_all "the package under systemd" "needs make deb"
}
lab_options=(--no-install --file "$package")
. tests/lib/ordinary_host.sh

alive() { ferry cluster hosts | grep -q alive; }
machines() { ferry ps --format json | jq -c 'map([.name, .pid, .state])'; }

if [ "$LAB_BOOT" = 2 ]; then
    is_back() { machines | grep -q '"local",[0-9]*,"running"'; }
    check "the machine of the host is back" await is_back
    cluster_is_back() { ferry vm ls | grep -q "^web *running *running"; }
    check "that of the cluster, too" await cluster_is_back
    has_drained() { ferry vm events --since 1h --once | grep -q "host host1 is draining"; }
    check "which the host had stopped by itself before it shut down" has_drained
    check "and takes machines again" await alive
    check "the package can go" dpkg -P ferry
    check "the disks stay" test -d /var/lib/ferry/machines/local
    finish
fi

for file in usr/share/ferry/page/index.html usr/share/man/man1/ferry.1.gz usr/share/man/man1/ferryd.1.gz \
    usr/share/bash-completion/completions/ferryd usr/share/zsh/vendor-completions/_ferry \
    usr/share/fish/vendor_completions.d/ferryd.fish etc/ferry/ferryd.conf lib/systemd/system/ferryd.service; do
    check "the package has $file" sh -c "dpkg-deb -c '$package' | grep -q ' \./$file'"
done

require "the package installs" dpkg -i "$package"
check "the self-test needs no other package" ferry doctor --self-test
check "local machines have a service" systemctl is-active ferry-machines
says "ferryd waits for its configuration" 2 "*--name NAME is required*" ferryd --check
printf 'name = host1\nlisten-peer = 127.0.0.1:7000\nlisten-client = 127.0.0.1:7001\n' >>/etc/ferry/ferryd.conf
check "ferryd starts" systemctl enable --now ferryd
check "a cluster" ferry cluster init
check "with this host" await alive
check "a machine of the cluster" ferry vm create web --kernel "$GUEST" --append test=power --memory 64M --wait
check "a machine of the host" ferry run --name local --kernel "$GUEST" --append test=power --memory 64M \
    --restart unless-stopped --detach

ferryd_pid() { systemctl show -p MainPID --value ferryd; }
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
survives "a restart" systemctl restart ferryd
stop_for_long() { systemctl stop ferryd && sleep 10 && [ "$(machines)" = "$before" ] && systemctl start ferryd; }
survives "a stop for longer than the deadline" stop_for_long
survives "a crash" systemctl kill -s KILL --kill-who=main ferryd
dpkg-deb -R "$package" "$work/next"
sed -i 's/^Version: .*/&+next/' "$work/next/DEBIAN/control"
dpkg-deb -b --root-owner-group "$work/next" /root/next.deb >/dev/null
survives "an upgrade" dpkg --force-confold -i /root/next.deb
says "ps shows the machines of the old program" 0 "*local *(old)*" ferry ps

echo "host-label = ssd" >>/etc/ferry/ferryd.conf
check "a reload" systemctl reload ferryd
labelled() { ferry cluster hosts --format json | grep -q '"ssd"'; }
check "takes a new label over" await labelled
echo "nonsense = 1" >>/etc/ferry/ferryd.conf
says "a reload with a wrong line fails" 1 "*Job for ferryd.service failed*" systemctl reload ferryd
sed -i /nonsense/d /etc/ferry/ferryd.conf

reboot_host
