#!/bin/sh
# test: check kvm network
# virsh and running guests: hot plug, statistics, the console, the screen, addresses and events.
. tests/lib/libvirt.sh
skip_all_without_taps
ip link set lo up
libvirt_serve
truncate -s 1M "$work/a"
stdbuf -oL virsh event --all --loop >"$work/events" &
at_exit "kill $!"
is_registered() { [ "$(grep -c EventRegister "$work/libvirt.log")" -gt 20 ]; }
await is_registered
reports() { check "the event $1" await grep -q "$1" "$work/events"; }

run web "hotplug rounds=3" >/dev/null
reports "'web': Defined Added"
reports "'web': Started"
await has_printed web 'hotplug ready'
check "attach-disk" virsh attach-disk web "$work/a" vdf --persistent
check "the guest uses the disk" await has_printed web 'hotplug inserted'
reports "device-added.*disk0"
says "both descriptions have it" 0 "*vdf*/a*vdf*/a*" virsh 'domblklist web; domblklist web --inactive'
says "its target is taken" 1 "*vdf already exists*" virsh attach-disk web /dev/null vdf
says "its counters" 0 "*rd_bytes [1-9]*wr_bytes [1-9]*" virsh domblkstat web vdf
says "its size" 0 "*Capacity: *2097152*" virsh 'blockresize web vdf 2M; domblkinfo web vdf'
says "all statistics" 0 "*state.state=1*cpu.time=[1-9]*block.0.name=vdf*actual 32768*rss [1-9]*VCPU: *0*" \
    virsh 'domstats web; dommemstat web; vcpuinfo web'
check "detach-disk" virsh detach-disk web vdf
reports "device-removed.*disk0"
check "only from the running domain" described web '.disks == []'
check "and from the saved one" virsh detach-disk web vdf --config
ferry pause web >/dev/null
reports "'web': Suspended"
ferry resume web >/dev/null
reports "'web': Resumed"
ferry reset web >/dev/null
reports "'reboot' for domain 'web'"
ferry kill web >/dev/null
reports "'web': Stopped Destroyed"
ferry rm web
reports "'web': Undefined"

virsh create "$(domain_xml talk "input exit=s5" "<graphics type='vnc'/>")" >/dev/null
mac=52:54:00:00:00:0a
says "attach-interface" 0 "*net0*network*default*$mac*tx_bytes 0*" \
    virsh "attach-interface talk network default --mac $mac; domiflist talk; domifstat talk net0"
says "no address before DHCP" 0 "" virsh -q domifaddr talk
echo "$(($(date +%s) + 600)) $mac 10.1.2.3 talk *" >>"$FERRY_DATA_DIR/networks/default/leases"
says "the address of its lease" 0 "*net0*$mac*ipv4*10.1.2.3/24*" virsh domifaddr talk
ip link add br7 type bridge
says "a bridge of the host" 0 "*net1*br7*" virsh 'attach-interface talk bridge br7; domiflist talk'
check "screenshot" virsh screenshot talk "$work/virsh.ppm"
ferry screenshot talk "$work/ferry.ppm"
check "has the picture" cmp "$work/virsh.ppm" "$work/ferry.ppm"
type_lines() {
    await has_printed talk 'input ready'
    await grep -q OpenConsole "$work/libvirt.log"
    printf 'hello\n'
    await grep -q 'line="hello"' "$work/console"
    printf 'quit\n'
}
use_console() { type_lines | timeout 100 socat -t 200 - 'EXEC:virsh console talk,pty,setsid,ctty,stderr' >"$work/console"; }
check "the console works in both directions, and ends with the guest" use_console
reports "'talk': Stopped Shutdown"

run inner agent --agent on >/dev/null
await has_printed inner 'agent ready'
python3 tests/machine/cli/fake_agent.py "$FERRY_RUNTIME_DIR/inner/console.sock" "$work/agent.log" 2>/dev/null &
at_exit "kill $!"
await grep -q connected "$work/agent.log"
says "addresses from the agent" 0 "*ipv4*" virsh domifaddr inner --source agent
check "a snapshot with --quiesce" virsh snapshot-create-as inner quiet --quiesce --memspec snapshot=no
check "has frozen and thawed the file systems" grep -q '^guest-fsfreeze-thaw' "$work/agent.log"
passing || sed 's/^/# /' "$work/events"
finish
