#!/bin/sh
# test: none
# debian_phases.sh IMAGE: Debian moves to another "host" in each phase of its boot, and is restored from a snapshot of its
# kernel and of its user space. tests/linux/debian_lab.sh starts this in the lab.
. tests/lib/migration.sh
. tests/lib/boot_phases.sh
await_seconds=1800
tests/linux/debian_host /srv/data || exit
FERRY_IMAGE_DIR=/srv/data/images HOME=/root
export FERRY_IMAGE_DIR HOME
# All "hosts" use the machine's first directory.
directory=$work/a/.machines/web
files="--allow-dir $work --allow-dir /srv/data --firmware-vars $directory/uefi-variables"
moves() { # FROM TO
    # shellcheck disable=SC2086 # several words
    move web "$1" "$2" $files
}
restores() { # HOST FILE
    # shellcheck disable=SC2086
    at "$1" ferry restore --detach $files "$2" web
}
in_guest() { ssh -F "$work/ssh_config" -o ConnectTimeout=600 web.ferry "$@"; }

check "Debian starts" at a ferry run "$1" --name web --detach --no-wait --firmware uefi --user anna --memory 768M
at a ferry ssh-config web >"$work/ssh_config"
files="$files --net net0=user,$(at a ferry inspect web | jq -r '.nets[0].forward[0]')"
check "firmware runs" await exits_reach a web 3000
check "it moves to another host" moves a b
check "the boot loader starts" await shows b web 'Loading Linux'
check "it moves back" moves b a
check "the kernel is loaded" await shows a web 'Loading initial ramdisk'
before=$(exits a web)
check "and starts" await exits_reach a web $((before + 5000)) # it prints nothing in the lab
check "a snapshot of it" at a ferry snapshot web "$work/kernel.snapshot"
at a ferry kill web >/dev/null
check "is restored on the other host" restores b "$work/kernel.snapshot"
rm -f "$work/kernel.snapshot"
before=$(exits b web)
check "the start goes on" await exits_reach b web $((before + 5000))
# A machine from a file may have diverged from what a and b remember, so they wouldn't take it back.
check "the machine moves on" moves b c
check "users can log in" await in_guest true
explain c web
says "by UEFI" 0 "" in_guest test -d /sys/firmware/efi
boot_id() { in_guest cat /proc/sys/kernel/random/boot_id; }
boot=$(boot_id)
is_the_same_system() { [ "$(boot_id)" = "$boot" ]; }
check "it moves after the login" moves c d
check "and is the same system" await is_the_same_system
at d ferry pause web >/dev/null # the disk must not change after the snapshot
check "a snapshot of it" at d ferry snapshot web "$work/login.snapshot"
at d ferry kill web >/dev/null
check "is restored" restores e "$work/login.snapshot"
at e ferry resume web >/dev/null 2>&1 # if it continues as it was
check "and is the same system" await is_the_same_system
rm -f "$work/login.snapshot"

boots_again() { again=$(boot_id) && [ "$again" != "$boot" ]; }
check "a reset" at e ferry reset web
check "starts the system again" await boots_again
explain e web
check "power off" at e ferry stop web --timeout 600s
finish
