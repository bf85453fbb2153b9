# shellcheck shell=bash
# For tests on an ordinary Debian with systemd (scripts/lab --debian). The script starts again there, as root, and once more
# after each reboot; LAB_BOOT counts the boots. ferry is installed, and uses its default directories.
#
#   SUITE=NAME           another release than this computer's
#   lab_options=(...)    more options for the lab; set it before this file is sourced
#   login USER COMMAND   runs the command in a login by SSH, as root or anna
#   reboot_host
if [ -z "${LAB_BOOT:-}" ]; then
    # shellcheck disable=SC2154 # the script may set it
    exec scripts/lab --debian ${SUITE:+"$SUITE"} --cpus 1 --memory 2G "${lab_options[@]}" -- "$0" "$@"
fi
TMPDIR=/var/tmp # tests may clean /tmp
. tests/lib/test.sh
unset TMPDIR FERRY_IMAGE_DIR XDG_CONFIG_HOME XDG_DATA_HOME FERRY_LOGOUT_CHECK

# The checkout may be in a directory that anna can't enter.
GUEST=/srv/testguest.elf
[ "$LAB_BOOT" != 1 ] || install -m 644 build/guest/testguest.elf build/linux/{vmlinuz,initramfs.cpio.gz} /srv

login() { ssh -n "$1@127.0.0.1" "${@:2}"; }

# Failures wouldn't be remembered after the reboot.
reboot_host() {
    test_report_timeouts
    passing || finish
    trap - EXIT INT TERM HUP
    systemctl reboot && sleep infinity
    exit 1
}
