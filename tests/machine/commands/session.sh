#!/bin/sh
# test: check kvm network
# In a Debian with systemd, a command has the environment, the limits and the session of an SSH command.
. tests/lib/machine.sh
. tests/lib/debian_guest.sh
start_debian_guests
require "a machine starts" ferry run $debian_image --name web --user anna -d
says "and gets ready" 0 "web: ready" ferry wait --ready web
says "systemd runs" 0 "active" ferry exec web systemctl is-active systemd-logind
says "and sshd" 0 "anna" ferry ssh web -- id -un
says "the guest can't change this computer's settings" 1 "*" ferry exec web test -w /proc/sys/vm/swappiness
finish
