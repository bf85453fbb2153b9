#!/bin/sh
# test: soak kvm network
# virt-manager shows the screen of a machine, which ferry's own command starts while the window is open.
. tests/lib/libvirt.sh
mkdir "$work/pool"
ip link set lo up
libvirt_serve
virsh pool-define-as default dir --target "$work/pool" >/dev/null # or virt-manager makes one in /var/lib
truncate -s 1M "$work/a"
virsh define "$(domain_xml web screen "<graphics type='vnc'/>$(disk_xml a vda)")" >/dev/null
Xvfb -displayfd 1 -nolisten tcp -nolisten unix -screen 0 1280x900x24 -fbdir "$work" >"$work/display" 2>/dev/null &
at_exit "kill $!"
await test -s "$work/display"
LD_PRELOAD='' HOME=$work DISPLAY=:$(cat "$work/display") GSETTINGS_BACKEND=memory NO_AT_BRIDGE=1 setsid dbus-run-session \
    /usr/bin/python3 /usr/bin/virt-manager --debug --connect "$LIBVIRT_DEFAULT_URI" --show-domain-console web >"$work/manager.log" 2>&1 &
at_exit "kill -TERM -$!"

# The guest fills its screen with this colour.
shows_guest() { python3 -c 'import sys; sys.exit(sys.stdin.buffer.read().count(b"\x99\x66\x33") < 100000)' <"$work/Xvfb_screen0"; }
check "virt-manager opens the domain's window" await grep -q 'Showing VM details' "$work/manager.log"
check "which is empty" not shows_guest
ferry start web >/dev/null
check "it shows the guest's screen" await shows_guest
ferry kill web >/dev/null
check "until the machine ends" await not shows_guest
check "without an error" not grep -A20 'error dialog\|Uncaught exception' "$work/manager.log"
passing || tail -n 40 "$work/manager.log" | sed 's/^/# /'
finish
