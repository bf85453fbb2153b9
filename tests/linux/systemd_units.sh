#!/bin/bash
# test: check kvm namespaces
# Machines and the administrator's everyday use of systemd, on a Debian in a container.
. tests/lib/test.sh
. tests/lib/network.sh
. tests/lib/debian_hosts.sh
hub_start 10.0.0.254 && debian_hosts_prepare && debian_host_boot host1 || exit
install -m 644 build/guest/testguest.elf "$work/srv"

on() { debian_host_login host1 "$*"; }
run() { on ferry run /srv/testguest.elf --memory 32M --append test=power --detach --name "$@"; }
has_logged() { on ferry logs "$1" | grep "$2"; }
runs() { on ferry ps | grep "^$1 *running"; }

# ---- the service that stops before a machine's scope ----
require "a machine with a weight" run heavy --cpu-weight 200
await has_logged heavy "power ready"
check "the host changes its target" on systemctl isolate multi-user.target
check "the machine runs on" runs heavy
check "systemd reloads its units" on systemctl daemon-reload
check "the service stops" on "systemctl stop 'ferry-stop-heavy-*'"
check "and has waited for the guest's shutdown" has_logged heavy "power presses=1"

# ---- the administrator's own services ----
require "another machine" run own
add_service() { printf '%s\n' '[Service]' "${@:2}" 'ExecStart=ferry start own' 'ExecStop=ferry kill own' | on "cat >/etc/systemd/system/$1.service"; }
add_service forking Type=forking
check "a service with Type=forking doesn't start while its machine runs" not on systemctl start forking
check "and lets the machine run on" runs own
require "it has a snapshot" on ferry snapshot own early
on ferry kill own >/dev/null
check "a service with Type=forking starts it" on systemctl start forking
check "and stays active" on systemctl is-active forking
check "with its machine" runs own
says "a restart that the service would undo is refused" 1 "*systemctl restart forking.service*" on ferry restart own
says "and so is a restore" 1 "*Stop the service first*" on ferry restore own early --yes
check "the machine runs on" runs own
check "it gets a restart policy" on "ferry set own --restart always && systemctl restart forking"
pid_of_own() { on ferry ps --format json | jq '.[] | select(.name == "own" and .state == "running").pid'; }
killed=$(pid_of_own)
has_restarted() { pid_of_own | grep -vx "$killed"; }
check "its process is killed" on kill -KILL "$killed"
check "the policy starts it again" await has_restarted
check "in the service" on grep forking.service "/proc/$(pid_of_own)/cgroup"
check "until it is stopped" on systemctl stop forking
add_service once Type=oneshot RemainAfterExit=yes
check "a service with Type=oneshot starts it" on systemctl start once
check "in a scope" on "systemctl list-units --no-legend 'ferry-machine-own-*' | grep running"
require "a named network" on ferry net create lan
says "a service with a private network can't take it over" 1 "*network namespace*" \
    on systemd-run --quiet --wait --pipe -p PrivateNetwork=yes ferry net up lan
check "its DHCP server stays on the host" on "ss -Hlun | grep :67"
finish
