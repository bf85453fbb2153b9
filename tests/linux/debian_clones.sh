#!/bin/sh
# test: none
# debian_clones.sh IMAGE: in the lab, as debian_login.sh. Three clones of a Debian in a named network are machines of their
# own, even after a reboot. The second command in the image takes no boot.
. tests/lib/machine.sh
await_seconds=1800
tests/linux/debian_host /srv/data || exit
modprobe -a bridge tun
chmod 711 "$work" # for dnsmasq's user
export FERRY_DATA_DIR=/srv/data FERRY_IMAGE_DIR=/srv/data/images HOME=/root
clones="web-1 web-2 web-3"

# `ferry ssh` uses the network, and verifies the host key. One line for each machine goes to the file.
describe() { # FILE MACHINE...
    file=$work/$1
    shift
    for name; do
        # shellcheck disable=SC2016 # for the guest
        ferry ssh "$name" 'set -- $SSH_CONNECTION; echo $(uname -n) $3 $(cat /sys/class/net/eth0/address /etc/machine-id) \
            $(sudo cut -d" " -f2 /etc/ssh/ssh_host_ed25519_key.pub) $(cat /proc/sys/kernel/random/uuid)' </dev/null || return
    done >"$file"
    awk 'NF != 6 { print "a value is missing:", $0; exit 1 }' "$file"
}
distinct() { cut -d' ' -f"$2" "$work/original" "$work/$1" | sort -u | wc -l; }
all_differ() {
    sed 's/^/# /' "$work/original" "$work/$1"
    column=0
    for what in "host names" "IP addresses" "MAC addresses" "machine IDs" "host keys" "random numbers"; do
        says "$1 the reboot, the $what differ" 0 4 distinct "$1" $((column += 1))
    done
}
has_rebooted() { ferry exec "$1" -- test ! -e /run/before; }

require "there is a network" ferry net create lan
require "Debian starts" ferry run "$1" --name web --detach --no-wait --user anna --disk-size 3G --memory 512M --net lan
require "and boots" ferry wait --ready web
require "it has a file in its memory" ferry exec web -- touch /run/before
says "it gets three clones" 0 "web-1?web-2?web-3" ferry clone web -n 3
passing || finish
check "which continue with that file" ferry exec web-3 -- test -e /run/before
# shellcheck disable=SC2086 # a list
check "ferry ssh reaches them" describe before $clones
check "and the original" describe original web
all_differ before
check "a clone finds another one by its name" ferry exec web-1 -- getent hosts web-2.lan.internal
before=$(date +%s)
check "its clock isn't behind" [ "$(ferry exec web-2 -- date +%s)" -ge $((before - 10)) ]
ferry kill web >/dev/null
check "the original is removed" ferry rm web
for name in $clones; do
    ferry reset "$name" >/dev/null
    check "$name boots again" ferry wait --ready "$name"
    check "without that file" has_rebooted "$name"
done
# shellcheck disable=SC2086
check "ferry ssh still reaches them" describe after $clones
all_differ after
check "each has kept its identity" [ "$(cut -d' ' -f1-5 "$work/before")" = "$(cut -d' ' -f1-5 "$work/after")" ]
# shellcheck disable=SC2086
ferry kill $clones >/dev/null && ferry rm $clones 2>/dev/null

for run in first second; do
    test_read_clock
    begin=$test_now
    ferry run "$1" --rm --disk-size 3G --memory 512M -- cat /proc/sys/kernel/random/boot_id /proc/sys/kernel/random/uuid \
        /etc/machine-id >"$work/$run" </dev/null || not_ok "the $run command runs"
    test_read_clock
    echo "# the $run command took $((test_now - begin)) s"
done
check "both commands ran after one boot" [ "$(head -n 1 "$work/first")" = "$(head -n 1 "$work/second")" ]
check "with their own random numbers and machine IDs" [ "$(sort -u "$work/first" "$work/second" | wc -l)" = 5 ]
finish
