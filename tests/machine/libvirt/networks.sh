#!/bin/sh
# test: check kvm network
# libvirt's networks are ferry's named ones: their life cycle, DHCP leases, reserved addresses, and `default`.
. tests/lib/libvirt.sh
skip_all_without_taps
libvirt_serve
mac=52:54:00:00:00:0a
start_in() {
    virsh create "$(domain_xml web "net ip=dhcp mode=echo" \
        "<interface type='network'><source network='$1'/><mac address='$mac'/></interface>")"
}
has_lease() { virsh net-dhcp-leases "$1" | grep "$mac *ipv4 *$2.*/24 *web"; }

says "default is listed" 0 "*default *inactive*" virsh net-list --all
check "but isn't made for that" not ferry net inspect default
require "a domain that uses it starts" start_in default
check "and gets a lease" await has_lease default 192.168.122.
says "at libvirt's usual bridge" 0 "*192.168.122.1/24*" ip address show virbr0
says "a network with machines stays up" 1 "*'web' is still using*" virsh net-destroy default
virsh destroy web >/dev/null

says "PXE is refused by name" 1 "*<bootp file='x'> in <dhcp>*" virsh net-define "$(network_xml lan "<bootp file='x'/>")"
says "and so is a foreign address" 1 "*10.6.0.9*" virsh net-define "$(network_xml lan "<host mac='$mac' ip='10.6.0.9'/>")"
require "a network can have a long name" virsh net-define --validate "$(network_xml Long_Network "<host mac='$mac' ip='10.5.0.9'/>")"
says "it isn't up yet" 0 "*Active: *no*" virsh net-info Long_Network
says "ferry knows it" 0 "*long-*10.5.0.0/24*" ferry net ls
says "its subnet is taken" 1 "*subnet*overlaps*" virsh net-define "$(network_xml lan)"
require "a domain joins it" start_in Long_Network
says "by that name" 0 "*network *Long_Network*" virsh domiflist web
check "and gets its reserved address" await has_lease Long_Network 10.5.0.9
check "the reservation changes" virsh net-update Long_Network modify ip-dhcp-host "<host mac='$mac' ip='10.5.0.8'/>"
virsh destroy web >/dev/null
require "the domain starts again" start_in Long_Network
check "with the new address" await has_printed web "net ready.* ip=10.5.0.8"
check "its card has no filter" described web '.nets[0].router'
virsh net-dumpxml Long_Network >"$work/net.xml"
check "the network accepts its own XML" virsh net-define "$work/net.xml"
sed -i 's/10\.5\./10.7./g' "$work/net.xml"
says "another subnet has to wait" 1 "*Stop it*" virsh net-define "$work/net.xml"
check "until the network is down" virsh "destroy web; net-destroy Long_Network; net-define $work/net.xml; net-start Long_Network"
says "then the host has that address" 0 "*10.7.0.1/24*" ip address
says "an undefined network is transient" 0 "*Long_Network*active*" virsh -q "net-undefine Long_Network; net-list --transient"
says "and ends for good" 1 "*not found*" virsh "net-destroy Long_Network; net-info Long_Network"

says "a range must be in the subnet" 1 "*<range>*10.5.0.0/24*" \
    sh -c "sed s/10.5.0.254/10.6.0.1/ $(network_xml few) | virsh net-define /dev/stdin"
sed -i "s/10.5.0.2'/10.5.0.40'/; s/10.5.0.254/10.5.0.40/" "$work/few.xml"
says "a network keeps its DHCP range" 0 "*start='10.5.0.40' end='10.5.0.40'*" virsh "net-define $work/few.xml; net-dumpxml few"
require "a domain starts there" start_in few
check "and gets an address of that range" await has_lease few 10.5.0.40
virsh destroy web >/dev/null

nic() { echo "<interface type='network'><source network='$1'/><mac address='$mac'/>${2:-}</interface>"; }
has_filter() { described "$1" '.nets[0].router | not'; }
virsh define "$(domain_xml safe idle "$(nic default "<filterref filter='clean-traffic'/>")")" >/dev/null
check "<filterref> gives a card ferry's filter" has_filter safe
virsh dumpxml safe | sed /filterref/d | virsh define /dev/stdin >/dev/null
check "until it is removed" not has_filter safe
run own idle --net default >/dev/null
virsh dumpxml own | sed /filterref/d | virsh define /dev/stdin >/dev/null
check "a card that ferry has made keeps its filter" eval 'ferry inspect --next own | jq -e ".nets[0].router | not"'
ferry net create mine >/dev/null
virsh define "$(domain_xml guest idle "$(nic mine)")" >/dev/null
check "and so does a network that ferry has made" has_filter guest
says "an unknown attribute is refused" 1 "*<bridge zone='dmz'>*" \
    sh -c "echo \"<network><name>z</name><bridge zone='dmz'/></network>\" | virsh net-define /dev/stdin"

ip link add outer up type bridge
echo "<network><name>out</name><forward mode='bridge'/><bridge name='outer'/></network>" >"$work/net.xml"
check "a network uses a bridge of the host" virsh net-create "$work/net.xml"
says "a transient network has no autostart" 1 "*transient*" virsh net-autostart out
virsh net-dumpxml out >"$work/net.xml"
check "and ends" virsh net-destroy out
virsh net-define "$work/net.xml" >/dev/null
sed "s/outer/other/" "$work/net.xml" >"$work/other.xml"
says "a defined network doesn't start with other settings" 1 "*different settings*" virsh net-create "$work/other.xml"
says "but with its own" 0 "*Active: *yes*Persistent: *yes*" virsh "net-create $work/net.xml; net-info out"
virsh 'net-destroy out; net-undefine out' >/dev/null
check "the bridge stays" ip link show outer

ip link add card0 up type veth peer name card1
direct() { virsh define "$(domain_xml direct idle "<interface type='direct'><source dev='card0' mode='$1'/></interface>")"; }
says "a macvtap's other modes are refused" 1 "*mode='private'*" direct private
direct bridge >/dev/null
check "a macvtap" described direct '.nets[0] | .kind == "macvtap" and .interface == "card0"'
says "is in the dump" 0 "*type='direct'*dev='card0' mode='bridge'*" virsh dumpxml direct

ferry kill own >/dev/null && virsh "net-destroy default; net-undefine default" >/dev/null
ip link add virbr0 up type bridge
require "beside libvirtd, a domain starts in default" start_in default
says "and joins libvirtd's bridge" 0 "*master virbr0*" ip link
virsh "destroy web; net-undefine default; net-destroy default" >/dev/null
check "which stays" ip link show virbr0
finish
