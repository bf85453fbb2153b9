#!/bin/sh
# test: check kvm
# virsh defines, starts, changes and removes ferry's machines, and never loses a disk.
. tests/lib/libvirt.sh
libvirt_serve
truncate -s 1M "$work/a" "$work/b" "$work/c"

# ---- the server ----
says "a socket that is in use stays" 1 "*in use by libvirtd or another server*" ferry libvirt serve
says "the host" 0 "*QEMU 7.2*x86_64*<domain type='kvm'/>*<value>efi<*" virsh 'version; nodeinfo; capabilities; domcapabilities'
says "other procedures" 1 "*not supported*virConnect*Secrets*" virsh secret-list
python3 -c 'import os, socket, sys
listener = socket.socket(socket.AF_UNIX)
listener.bind(sys.argv[1])
listener.listen()
os.set_inheritable(os.dup2(listener.fileno(), 3), True)
os.execvpe("ferry", ["ferry", "libvirt", "serve"], {**os.environ, "LISTEN_PID": str(os.getpid()), "LISTEN_FDS": "1"})
' "$work/a unit" >"$work/unit.uri" &
at_exit "kill $!"
await grep -q a%20unit "$work/unit.uri"
check "the socket of a service manager" virsh -c "$(cat "$work/unit.uri")" list
says "an unknown domain" 1 "*failed to get domain*" virsh domstate nobody

# ---- XML ----
says "a host device is refused" 1 "*unsupported configuration: <hostdev*" virsh define "$(domain_xml web idle '<hostdev/>')"
says "and a TPM" 1 "*<tpm*TPM*aren't supported*" virsh define "$(domain_xml web idle '<tpm/>')"
says "and a packet filter" 1 "*<filterref*" virsh define "$(domain_xml web idle "<interface type='user'><filterref/></interface>")"
says "a transient domain that can't start" 1 "*missing*No such file*" virsh create "$(domain_xml web idle "$(disk_xml missing vda)")"
mkfifo "$work/pipe"
says "a pipe is no disk" 1 "*is not a regular file*" virsh define "$(domain_xml web idle "$(disk_xml pipe vda)")"
truncate -s 1M "$work/raw.qcow2"
says "contents don't choose a format" 1 "*not in qcow2*" virsh create "$(domain_xml web idle "$(disk_xml raw.qcow2 vda)")"
says "they leave nothing behind" 0 "" ls "$FERRY_DATA_DIR/machines"
require "define" virsh define "$(domain_xml web "power exit=s5" "$(disk_xml b vdc)$(disk_xml a vda)<controller type='usb'/>" \
    "<title>A &amp; B</title><metadata><app:x  y='1'/></metadata>")"
check "what is dropped is logged" grep "web: dropped: <controller type='usb'>" "$work/libvirt.log"
says "dumpxml has the metadata and the targets" 0 "*A &amp; B*xmlns:app='urn:app'><app:x  y='1'/>*/a'*vda*/b'*vdc*" virsh dumpxml web
says "a second domain with the name" 1 "*already exists with uuid*" virsh define "$work/web.xml"
says "or with the UUID" 1 "*'web' is already defined*" virsh define "$(domain_xml twin idle '' "<uuid>$(virsh domuuid web)</uuid>")"
says "a read-only client" 1 "*shut off*forbidden*" virsh -r 'domstate web; start web'
check "other names than ferry's" virsh define "$(domain_xml 'My VM' idle)"
says "are listed" 0 "*My VM*shut off*" virsh list --inactive
check "ferry's commands work on such a domain" ferry rm my-vm

run own idle --disk "$work/over,base=$work/c,iops=500" --net "socket=$work/wire,listen" --cpu-weight 7 --restart always >/dev/null 2>&1
virsh destroy own >/dev/null
ferry inspect own >"$work/before"
virsh dumpxml own >"$work/own.xml"
check "the XML of ferry's own machine can be defined again" virsh define "$work/own.xml"
ferry inspect own >"$work/after"
check "which changes nothing" diff "$work/before" "$work/after"

order() { ferry inspect mixed | jq -r '.disks | sort_by(.slot) | map(.path | split("/") | last) | join(" ")'; }
run mixed idle --disk "$work/m0,size=1M" --disk "$work/m1,size=1M" >/dev/null && virsh destroy mixed >/dev/null
ferry set mixed --remove disk0 >/dev/null && ferry set mixed --disk "$work/m2,size=1M" >/dev/null
virsh dumpxml mixed >"$work/mixed.xml" && virsh define "$work/mixed.xml" >/dev/null
says "the targets follow the guest's order" 0 "*vda*/m1*vdb*/m2*" virsh domblklist mixed
says "which stays" 0 "m1 m2" order
cp "$work/m1" "$work/m3" && sed -i "s|/m1'|/m3'|" "$work/mixed.xml" && virsh define "$work/mixed.xml" >/dev/null
says "also if a target gets another file" 0 "m3 m2" order
sed -i "s|'vda'|'vdz'|" "$work/mixed.xml" && virsh define "$work/mixed.xml" >/dev/null
says "a new target changes the order" 0 "m2 m3" order
virsh undefine mixed >/dev/null

qemu-img create -q -f qcow2 "$work/raw.qcow2" 1M
virsh define "$(domain_xml converted idle "$(disk_xml raw.qcow2 vdc)")" >/dev/null
ferry disk convert converted >/dev/null
says "a converted disk keeps its target" 0 "*vdc*raw.img*" virsh domblklist converted
check "a source's name is no path" not virsh define "$(domain_xml odd idle "<disk><source name='a'/><target dev='vda'/></disk>")"

# ---- the life cycle ----
says "a stopped domain can't pause" 1 "*not valid: domain is not running*" virsh suspend web
says "sizes" 0 "*CPU(s): *2*Max memory: *49152 KiB*Persistent: *yes*Autostart: *enable*" \
    virsh 'setvcpus web 2 --config; setmaxmem web 48M; autostart web; dominfo web'
virsh autostart own --disable >/dev/null
says "autostart applies at boot" 0 "web" ferry start --at-boot
says "pause and resume" 0 "*paused*running*" virsh 'suspend web; domstate web; resume web; domstate web'
says "an ID names the domain" 0 "web*" virsh domname "$(virsh domid web)"
has_booted() { [ "$(ferry logs web | grep -c 'power ready')" = "$1" ]; }
await has_booted 1
check "reboot" virsh reboot web
check "the guest boots again" await has_booted 2
check "after its shutdown" has_printed web 'power presses=1'
check "reset" virsh reset web
await has_booted 3
check "shutdown" virsh shutdown web
await domain_is web "shut off"
says "its reason" 0 "shut off (shutdown)*" virsh domstate web --reason

# ---- snapshots ----
says "snapshots" 0 "*Cold 1.0*shutoff*warm*running*Cold 1.0*" \
    virsh 'snapshot-create-as web "Cold 1.0" why; start web; snapshot-create-as web warm; snapshot-list web --parent'
says "with their details" 0 "*Children: *1*<description>why<*" virsh 'snapshot-info web "Cold 1.0"; snapshot-dumpxml web "Cold 1.0"'
says "are ferry's" 0 "*cold-1-0*warm*" ferry snapshot ls web
says "an external one is refused" 1 "*external snapshots aren't supported*" virsh snapshot-create-as web outer --disk-only
virsh destroy web >/dev/null
echo changed | dd of="$work/a" conv=notrunc status=none
says "revert" 0 "*running*warm*" virsh 'snapshot-revert web warm; domstate web; snapshot-current web --name'
check "brings the disk back" cmp "$work/a" "$work/c"
says "to a stopped state" 0 "*shut off*" virsh 'snapshot-revert web "Cold 1.0"; domstate web'
says "undefine spares snapshots" 1 "*snapshots would be lost*" virsh undefine web
check "delete" virsh snapshot-delete web "Cold 1.0" --children

# ---- undefine, and transient domains ----
says "a running domain becomes transient" 0 "*running*Persistent: *no*" virsh 'start web; undefine web; dominfo web'
check "destroy" virsh destroy web
check "removes it" not ferry inspect web
invariant "but not its disks" ls "$work/a" "$work/b"
ferry set own --disk "$FERRY_DATA_DIR/machines/own/disk1,size=1M" >/dev/null
says "a disk in the machine's directory" 1 "*disk1*" virsh undefine own
invariant "stays" ls "$FERRY_DATA_DIR/machines/own/disk1"
check "create" virsh create "$(domain_xml brief "hello exit=s5")"
check "the domain goes with its guest" await not ferry inspect brief
says "a paused start" 0 "*paused*" virsh "create $work/brief.xml --paused; domstate brief"
says "has run nothing" 0 "" ferry logs brief
says "a restart would remove the domain" 1 "*transient*" ferry restart brief
check "a transient domain ends after a revert" virsh 'snapshot-create-as brief kept; snapshot-revert brief kept --running'
await domain_is brief "shut off"
check "its guest has run" has_printed brief hello
ferry start --at-boot
says "its snapshot survives, also a boot of the host" 0 "*kept*" ferry snapshot ls brief
virsh create "$(domain_xml setup "power exit=s5" '' '<on_reboot>destroy</on_reboot>')" >/dev/null
check "a transient domain gets another description" virsh define "$(domain_xml setup idle '' "<uuid>$(virsh domuuid setup)</uuid>")"
says "and has both" 0 "*test=power*test=idle*" virsh 'dumpxml setup; dumpxml setup --inactive'
await has_printed setup 'power ready'
virsh reboot setup >/dev/null
check "it stays after its end" await domain_is setup "shut off"

# ---- a cluster's machine ----
uuid=6f1c2a10-5d3e-4b6a-9c77-0123456789ab
run $uuid idle --lease "uuid=$uuid,epoch=1,deadline=$(($(cut -d. -f1 /proc/uptime) + 600))000000000,name=shop" >/dev/null
says "a cluster's machine is listed" 0 "*shop*running*<name>shop<*" virsh 'list; dumpxml shop'
says "but can't be changed" 1 "*managed by a cluster*" virsh destroy shop
says "or replaced" 1 "*'shop' is already defined*" virsh define "$(domain_xml shop idle)"

virsh start setup >/dev/null
subtests python3 tests/lib/libvirt_hostile.py "${LIBVIRT_DEFAULT_URI#*=}" own "$(virsh domuuid own)"
kill "$libvirt_server"
await not virsh list
check "machines outlive the server" is_state setup running
finish
