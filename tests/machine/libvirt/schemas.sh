#!/bin/sh
# test: check kvm network
# Each element and attribute of libvirt's XML is carried out, refused or listed, and the clients' defaults are accepted.
. tests/lib/libvirt.sh
libvirt_serve
truncate -s 1M "$work/disk" "$work/seed.iso"
virsh "pool-create-as images dir --target $work; define $(domain_xml web idle "$(disk_xml disk vda)")" >/dev/null
check "nothing of libvirt's schemas is ignored by accident" /usr/bin/python3 tests/lib/libvirt_schemas.py "$work"
cd "$work" || exit

# ---- what a guest would miss ----
refuses() { says "$1 is refused" 1 "*unsupported configuration: *$2*" virsh define "$(domain_xml bad idle "$3" "${4:-}")"; }
disk_with() { echo "<disk>$1<source file='$work/disk'/><target dev='vda'/></disk>"; }
refuses "fw_cfg" "fw_cfg" "" "<sysinfo type='fwcfg'><entry name='opt/com.coreos/config'>{}</entry></sysinfo>"
refuses "a serial number in SMBIOS" "<entry name='serial'>" "" \
    "<sysinfo type='smbios'><system><entry name='serial'>ds=nocloud;s=http://a/</entry></system></sysinfo>"
for cache in writethrough directsync; do
    says "cache='$cache' makes every write durable" 0 "*cache='writethrough'*" virsh \
        "define $(domain_xml $cache idle "$(disk_with "<driver cache='$cache'/>")"); dumpxml $cache; undefine $cache"
done
refuses "a disk whose errors pause the guest" "error_policy='stop'" "$(disk_with "<driver error_policy='stop'/>")"
refuses "a second source" "<source file='$work/disk'>" "$(disk_with "<source file='$work/seed.iso'/>")"
says "nested virtualization is kept" 0 "*<feature policy='require' name='[vs][mv][xm]'/>*" virsh \
    "define $(domain_xml nested idle "" "<cpu><feature policy='require' name='vmx'/></cpu>"); dumpxml nested; undefine nested"
refuses "a limit" "<quota>" "" "<cputune><quota>1000</quota></cputune>"
refuses "a second serial port" "one serial port" "<serial type='pty'/><serial type='pty'/>"
refuses "a second screen without the password" "one <graphics" "<graphics type='vnc' passwd='secret'/><graphics type='vnc'/>"
says "an optional medium and an open tray get messages" 0 "*won't start if*tray is treated as closed*" virsh "define $(domain_xml optional idle \
    "<disk device='cdrom'><source file='$work/seed.iso' startupPolicy='optional'/><target dev='sda' tray='open'/></disk>"); dominfo optional"
check "a read-only disk may have settings for writes" virsh define "$(domain_xml reader idle \
    "$(disk_with "<driver cache='writethrough'/><readonly/><shareable/>")")"
check "settings that a guest can do without" virsh define "$(domain_xml tuned idle "<rng model='virtio'><rate bytes='1024'/></rng>
    <video><model type='qxl'><resolution x='1920' y='1080'/></model></video>")"
says "an option is refused by its name" 1 "*unsupported flags (--autodestroy, --reset-nvram)*" virsh start web --autodestroy --reset-nvram
network_with() { echo "<network><name>lan</name>$1</network>" | virsh net-define /dev/stdin; }
says "so is a network's MTU" 1 "*<mtu size='9000'>*" network_with "<mtu size='9000'/>"
says "and its DNS domain" 1 "*<domain name='example.org'>*" network_with "<domain name='example.org'/>"

# ---- settings that are reported as changed ----
changes() { says "$1 is reported as changed" 0 "*changed: *$2*" ferry libvirt check "$(domain_xml changed idle "$3" "${4:-}")"; }
changes "a NUMA layout" "single NUMA node" "" "<cpu><numa><cell cpus='0' memory='32768'/></numa></cpu>"
changes "hiding KVM" "<hidden*CPUID" "" "<features><kvm><hidden state='on'/><poll-control state='on'/></kvm></features>"
changes "a sleep state" "<suspend-to-mem" "" "<pm><suspend-to-mem enabled='yes'/></pm>"
changes "the choice of clocks" "sync=*kvmclock*HPET" "" \
    "<clock sync='utc'><timer name='kvmclock' present='no'/><timer name='hpet' present='yes'/></clock>"
changes "an SMBIOS vendor" "SMBIOS" "" "<sysinfo type='smbios'><bios><entry name='vendor'>Acme</entry></bios></sysinfo>"
changes "a NIC's fallback boot" "PXE*<protocol" "<interface type='user'><boot order='2'/><protocol/></interface>"
changes "OpenGL" "3D" "<graphics type='spice'><gl enable='yes'/></graphics>"
share_with() { echo "<filesystem accessmode='$1'><source dir='$work'/><target dir='src'/></filesystem>"; }
changes "a 9p share" "'src' as virtiofs" "$(share_with passthrough)"
refuses "a share that hides the host's owners" "mapped*passthrough" "$(share_with mapped)"

qemu_nic() { echo "<commandline>$(printf "<arg value='%s'/>" -netdev "user,id=a,$1" -device virtio-net,netdev=a)</commandline>"; }
virsh -q define "$(domain_xml ports idle "" "$(qemu_nic hostfwd=::8080-:80,hostfwd=udp:127.0.0.1:5353-:53)")"
virsh dumpxml ports | virsh -q define /dev/stdin
check "QEMU's hostfwd publishes ports, which survive an edit" described ports '.nets[0].forward == ["tcp=8080:80", "udp=127.0.0.1/5353:53"]'
changes "a QEMU NIC that precedes its -netdev" "user,mac=52:54:00:00:00:07,tcp=2222:22" "" \
    "<commandline>$(printf "<arg value='%s'/>" -device e1000,netdev=n.0,mac=52:54:00:00:00:07 -netdev user,id=n.0,hostfwd=tcp::2222-:22)</commandline>"
says "a name conflict is listed with the other obstacles" 1 "*2 problems*TPM*already exists*" virsh define "$(domain_xml ports idle "<tpm/>")"
refuses "any other -netdev option" "'restrict=on'" "" "$(qemu_nic restrict=on,hostfwd=::8080-:80)"

# ---- the clients' defaults ----
check "virt-manager's network" network_with "<forward mode='nat'/><domain name='lan'/>
    <ip address='10.6.0.1' netmask='255.255.255.0'><dhcp><range start='10.6.0.128' end='10.6.0.254'/></dhcp></ip>"
cat >network.xml <<'END'
<network><name>terraform</name><forward mode="nat"></forward><bridge stp="on"></bridge><dns enable="no"></dns>
  <ip address="10.7.0.1" family="ipv4" prefix="24"><dhcp><range start="10.7.0.2" end="10.7.0.254"></range></dhcp></ip>
  <options xmlns="http://libvirt.org/schemas/network/dnsmasq/1.0"></options>
</network>
END
check "Terraform's network" virsh net-define network.xml
check "and reserved address" virsh net-update terraform add ip-dhcp-host "<host mac='52:54:00:00:00:0A' name='a' ip='10.7.0.9'></host>"
cat >terraform.xml <<END
<domain type="kvm"><name>terraform</name><memory unit="MiB">512</memory><vcpu placement="static">1</vcpu>
  <os><type arch="x86_64" machine="pc-i440fx-7.2">hvm</type></os><features><pae></pae><acpi></acpi><apic></apic></features><cpu></cpu>
  <devices><emulator>/usr/bin/qemu-system-x86_64</emulator>
    <disk type="volume" device="disk"><driver name="qemu" type="raw"></driver><source pool="images" volume="disk"></source>
      <target dev="vda" bus="virtio"></target></disk>
    <disk type="file" device="cdrom"><driver name="qemu" type="raw"></driver><source file="$work/seed.iso"></source>
      <target dev="hdd" bus="ide"></target><serial>cloudinit</serial></disk>
    <interface type="network"><mac address="52:54:00:00:00:0A"></mac><source network="terraform"></source><model type="virtio"></model></interface>
    <console><target type="serial" port="0"></target></console><console><target type="virtio" port="1"></target></console>
    <channel type="unix"><target type="virtio" name="org.qemu.guest_agent.0"></target></channel>
    <graphics type="spice" autoport="yes"><listen type="address" address="127.0.0.1"></listen></graphics>
    <rng model="virtio"><backend model="random">/dev/urandom</backend></rng>
  </devices>
</domain>
END
check "Terraform's domain" virsh define terraform.xml
cat >vagrant.xml <<END
<domain type='kvm'><name>vagrant</name><title></title><description>Source: Vagrantfile</description><uuid></uuid>
  <memory>524288</memory><vcpu>1</vcpu><cpu mode='host-model'><model fallback='allow'></model></cpu>
  <os><type>hvm</type><bootmenu enable='no'/><kernel></kernel><initrd></initrd><cmdline></cmdline></os>
  <features><acpi/><apic/><pae/></features><clock offset='utc'></clock>
  <devices>
    <disk type='file' device='disk'><alias name='ua-box-volume-0'/><driver name='qemu' type='raw' cache='default'/>
      <source file='$work/disk'/><target dev='vda' bus='virtio'/></disk>
    <interface type='network'><alias name='ua-net-0'/><source network='lan'/><target dev='vnet0'/><model type='virtio'/>
      <driver iommu='off'/></interface>
    <serial type='pty'><target port='0'/></serial><console type='pty'><target port='0'/></console><input type='mouse' bus='ps2'/>
    <graphics type='vnc' port='-1' autoport='yes' websocket='-1' listen='127.0.0.1' keymap='en-us'/>
    <video><model type='cirrus' vram='16384' heads='1'/></video>
  </devices>
</domain>
END
check "Vagrant's domain" virsh define vagrant.xml
for options in "debian11 --graphics spice" "debian11 --boot uefi" "win10 --graphics spice" "generic --graphics vnc"; do
    # shellcheck disable=SC2086 # several options
    virt-install --name installed --memory 512 --disk "$work/disk" --import --check all=off --print-xml --osinfo $options >installed.xml 2>/dev/null
    check "virt-install --osinfo $options" ferry libvirt check installed.xml
done
finish
