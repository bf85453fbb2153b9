#!/bin/bash
# test: soak limit=1800
# With a real logind and sshd: a user's machines outlive the logout, or ferry says beforehand that they won't.
. tests/lib/systemd.sh

require "Debian with logind" mmdebstrap --variant=apt --dpkgopt=force-unsafe-io \
    --include=systemd-sysv,dbus,dbus-user-session,libpam-systemd,openssh-server,libuv1,libjansson4,liburing2,libmicrohttpd12,libwslay1 \
    "$suite" "$root" "deb $(scripts/debian-mirror "$suite") $suite main"
cp "$build/ferry" "$build/ferry-machine" "$root/usr/bin"
cp "$GUEST" ${stand_in:+"$stand_in"} "$root/srv"
preload=LD_PRELOAD=${stand_in:+/srv/stand_in.so}
echo "$preload" >"$root/etc/environment"
require "it boots" start_host
require "alice can log in" inside sh -ec 'useradd -m alice; ssh-keygen -q -t ed25519 -N "" -f /root/.ssh/id_ed25519
    install -D /root/.ssh/id_ed25519.pub /home/alice/.ssh/authorized_keys; ssh-keyscan 127.0.0.1 >/root/.ssh/known_hosts'

configure() {
    printf '%s\n' '[Login]' UserStopDelaySec=0 "$@" >"$root/etc/systemd/logind.conf" && inside systemctl restart systemd-logind
}
alice() { inside ssh -n alice@127.0.0.1 "$@"; }
new=(ferry run /srv/testguest.elf -m 32M --append test=idle -d --name)
no_sessions() { [ -z "$(inside loginctl list-sessions --no-legend)" ]; }
logged_out() { no_sessions && inside test ! -e /run/user/1000; }

require "logind spares processes" configure KillUserProcesses=no
says "a machine starts without a warning" 0 web alice "${new[@]}" web
check "the login ends" await inside sh -c 'loginctl show-user alice | grep State=closing'
inside touch /tmp/ferry-1000/.unused
echo 'd /tmp 1777 root root 0' >"$root/etc/tmpfiles.d/tmp.conf"
check "/tmp is cleaned" inside sh -c 'systemd-tmpfiles --clean && test ! -e /tmp/ferry-1000/.unused'
says "the machine is in reach" 0 "*web*running*" alice ferry ps
check "and can be removed" alice 'ferry kill web && ferry rm web'
check "alice is logged out" await logged_out

require "logind ends processes" configure KillUserProcesses=yes
check "root has a machine" inside env "$preload" "${new[@]}" shop
says "a migration to alice is refused" 1 "*loginctl enable-linger alice*" inside ferry migrate shop alice@127.0.0.1
says "a start warns" 0 "*warning: systemd will end the machine*loginctl enable-linger alice*" alice "${new[@]}" lost
check "alice is logged out" await logged_out
says "the warning was right" 0 "" alice ferry ps -q

check "alice follows the advice" inside loginctl enable-linger alice
says "a start no longer warns" 0 web alice "${new[@]}" web
check "the migration works" inside ferry migrate shop alice@127.0.0.1
check "her sessions end" await no_sessions
says "both machines run on" 0 "*shop*running*web*running*" alice ferry ps
finish
