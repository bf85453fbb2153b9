# shellcheck shell=dash disable=SC2154 # test.sh sets root and work
# Commands in machines without Linux. Source it after machine.sh.
#
#   start_guest_programs [RUNTIME_DIR]...
#   ferry run $command_image --rm -- uname -a
#
# The test guest connects the port of ferry-guest to its console, where guest_programs.py attaches the real program in a
# container. A guest's /etc is $work/guests/UUID/etc, and all guests share $guest_home as /root.
guest_home=$work/guests/home
command_image="tiny --kernel $root/build/guest/testguest.elf --append test=program --memory 32M --disk-size 1M --net none --user root"

start_guest_programs() {
    truncate -s 1M "$work/tiny.raw"
    printf '\125\252' | dd of="$work/tiny.raw" bs=1 seek=510 conv=notrunc status=none
    require "there is an image" ferry image import "$work/tiny.raw" --name tiny
    [ $# -gt 0 ] || set -- "$FERRY_RUNTIME_DIR"
    attach_guest_programs "$@"
}

attach_guest_programs() { # RUNTIME_DIR...
    mkdir -p "$guest_home"
    LD_PRELOAD='' python3 -S "$root/tests/lib/guest_programs.py" "$root/build/guest/ferry-guest" "$work/guests" "$@" &
    at_exit "kill $!"
}
