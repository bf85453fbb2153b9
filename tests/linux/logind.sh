#!/bin/bash
# test: soak lab limit=1800
# With a real logind and sshd: a user's machines outlive the logout, or ferry says beforehand that they won't.
. tests/lib/ordinary_host.sh

configure() { printf '%s\n' '[Login]' UserStopDelaySec=0 "$@" >/etc/systemd/logind.conf && systemctl restart systemd-logind; }
anna() { login anna "$@"; }
new=(ferry run "$GUEST" -m 32M --append test=power -d --name)
no_sessions() { [ -z "$(loginctl list-sessions --no-legend | grep -v manager)" ]; }
logged_out() { no_sessions && [ ! -e /run/user/1000 ]; }

require "logind spares processes" configure KillUserProcesses=no
says "a machine starts without a warning" 0 web anna "${new[@]}" web
check "the login ends" await sh -c 'loginctl show-user anna | grep State=closing'
touch /tmp/ferry-1000/.unused
echo 'd /tmp 1777 root root 0' >/etc/tmpfiles.d/tmp.conf
check "/tmp is cleaned" sh -c 'systemd-tmpfiles --clean && test ! -e /tmp/ferry-1000/.unused'
says "the machine is in reach" 0 "*web*running*" anna ferry ps
check "and can be removed" anna 'ferry kill web && ferry rm web'
check "anna is logged out" await logged_out

require "logind ends processes" configure KillUserProcesses=yes
check "root has a machine" "${new[@]}" shop
says "a migration to anna is refused" 1 "*loginctl enable-linger anna*" ferry migrate shop anna@127.0.0.1
says "a start warns" 0 "*warning: systemd will kill the machine*loginctl enable-linger anna*" anna "${new[@]}" lost
check "anna is logged out" await logged_out
says "the warning was right" 0 "" anna ferry ps -q

check "anna follows the advice" loginctl enable-linger anna
says "a start no longer warns" 0 web anna "${new[@]}" web --cpu-backend cgroup2 --cpu-weight 300
check "the migration works" ferry migrate shop anna@127.0.0.1
check "she starts a receiver" anna ferry receive --listen tcp://127.0.0.1:7100 --token auto --detach
check "her sessions end" await no_sessions
check "the receiver runs on" sh -c 'ss -ltn | grep :7100'
says "both machines run on" 0 "*shop*running*web*running*" anna ferry ps
says "in scopes of their own" 0 "*ferry-machine-shop-*ferry-machine-web-*" anna "systemctl --user list-units 'ferry-*'"
says "with their weights" 0 300 sh -c 'cat /sys/fs/cgroup/user.slice/*/user@*/*/ferry-machine-web-*/cpu.weight'
finish
