#!/bin/sh
# test: check kvm
# What a guest gets from the keyboard of a VNC viewer, and that no key stays down when its viewer is gone.
. tests/lib/migration.sh
. tests/lib/boot_phases.sh
FERRY_RUNTIME_DIR=$work/a
last_byte_is() { console "$1" pc | tail -n 1 | grep -q "byte=$(($2))\."; } # HOST BYTE
hold_control() {
    tests/machine/devices/vnc_viewer.py "$work/vnc" hold=0xffe3 wait >/dev/null &
    viewer=$!
    require "a viewer holds Ctrl down" await last_byte_is a 0x1d
}

require "a machine with a keyboard" run pc keyboard --screen
await last_byte_is a 0xfa
ferry screen pc --socket "$work/vnc" >"$work/screen.log" 2>&1 &
echo $! >>"$work/receivers"
await grep -q "on $work/vnc" "$work/screen.log"
subtests tests/machine/devices/keyboard_tables.py "$work/vnc" "$work/a/pc/console.log"

hold_control
kill $viewer
check "the key is released when the viewer ends" await last_byte_is a 0x9d

hold_control
ferry pause pc >/dev/null
kill $viewer
wait $viewer 2>/dev/null
check "a snapshot with the key down" ferry snapshot pc "$work/pc.snapshot"
ferry resume pc >/dev/null
check "the key of a viewer that has ended during a pause is released" await last_byte_is a 0x9d
check "the snapshot is restored" at c ferry restore --detach "$work/pc.snapshot" pc
at c ferry resume pc >/dev/null
check "and the key is released there" await last_byte_is c 0x9d

hold_control
check "the machine migrates" move pc a b
check "and the key is released on the target" await last_byte_is b 0x9d
finish
