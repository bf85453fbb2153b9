#!/bin/sh
# test: quick kvm
# Machines of other systems: OVA archives, OVF, and domains of libvirt.
. tests/lib/image.sh
mkdir "$work/vm"
for disk in 1 2; do
    disk "$work/disk$disk.qcow2" $disk
    qemu-img convert -O vmdk -o subformat=streamOptimized "$work/disk$disk.qcow2" "$work/vm/disk$disk.vmdk"
done
item() { # RESOURCE-TYPE ELEMENT...
    echo "<Item>"
    printf '<rasd:%s</rasd:%s>\n' "$2" "${2%%>*}" "$3" "${3%%>*}" "ResourceType>$1" ResourceType
    echo "</Item>"
}
{
    echo '<?xml version="1.0"?><Envelope xmlns:ovf="a" xmlns:rasd="b"><References>
<File ovf:href="disk1.vmdk" ovf:id="file1"/><File ovf:href="disk2.vmdk" ovf:id="file2"/></References><DiskSection>
<Disk ovf:diskId="d1" ovf:fileRef="file1"/><Disk ovf:diskId="d2" ovf:fileRef="file2"/></DiskSection>
<VirtualSystem ovf:id="shop"><VirtualHardwareSection>'
    item 3 "VirtualQuantity>2" "ElementName>CPUs"
    item 4 "VirtualQuantity>96" "AllocationUnits>byte * 2^20"
    item 10 "ElementName>card" "Address>1"
    item 10 "ElementName>card" "Address>2"
    item 35 "ElementName>sound card" "Address>3"
    item 17 "HostResource>ovf:/disk/d2" "ElementName>disk"
    item 17 "HostResource>ovf:/disk/d1" "ElementName>disk"
    echo '</VirtualHardwareSection></VirtualSystem></Envelope>'
} >"$work/vm/vm.ovf"
tar -C "$work/vm" -cf "$work/vm.ova" vm.ovf disk1.vmdk disk2.vmdk
import_beside() { ferry image import -q --allow-file "$work/vm/disk1.vmdk" --allow-file "$work/vm/disk2.vmdk" "$@" </dev/null; }

tar -C "$work/vm" -cf "$work/half.ova" vm.ovf disk1.vmdk
says "an archive that lacks a disk" 1 "*'disk2.vmdk' not found in the archive" ferry image import -q "$work/half.ova"
says "leaves no image" 0 0 images
fails_to_start() { ferry run "$work/vm.ova" --kernel "$GUEST" --net none --disk "$work/nowhere/disk,size=1M"; }
says "a machine that fails to start" 1 "*nowhere*" fails_to_start
says "leaves none either" 0 0 images

says "what ferry doesn't have is named" 0 "*not imported: device 'sound card'*" \
    ferry image import -q "$work/vm.ova" --name shop
check "its first disk is the image" is_image shop "$work/disk2.qcow2"
ferry image inspect shop >"$work/shop"
check "the other one is an image, too" [ "$(images)" = 2 ]
check "its size is kept" jq -e '.machine | .cpus == 2 and .memory == 96 * 1048576 and .nets == 2' "$work/shop"
check "a description beside its disks" import_beside "$work/vm/vm.ovf" --name beside
says "a failed start keeps the images that were there" 1 "*nowhere*" fails_to_start
check "the second import takes no further space" [ "$(images)" = 2 ]

ferry run "$work/vm.ova" --name web --kernel "$GUEST" --append test=idle --net none --no-wait >/dev/null 2>&1
ferry inspect web >"$work/web.json"
check "a machine of that size, with both disks" \
    jq -e '.cpus == 2 and .memory == 96 * 1048576 and ([.disks[] | select(.base)] | length) == 2' "$work/web.json"
ferry run shop --name small --kernel "$GUEST" --append test=idle --memory 64M --cpus 1 --net none --no-wait >/dev/null 2>&1
ferry inspect small >"$work/small.json"
check "options come first" jq -e '.cpus == 1 and .memory == 64 * 1048576' "$work/small.json"
ferry kill web small >/dev/null

# An appliance with several sizes, as VirtualBox writes its firmware and the names of devices.
{
    sed -n '1,/<.DiskSection>/p' "$work/vm/vm.ovf"
    echo '<Configuration ovf:id="s"/><Configuration ovf:id="m" ovf:default="true"/><Configuration ovf:id="medium-rare"/>
<VirtualSystem ovf:id="sizes"><Property ovf:key="password"/><Firmware type="EFI"/>'
    item 3 "VirtualQuantity>1" "ElementName>CPUs"
    item 3 "VirtualQuantity>2" "ElementName>CPUs" | sed 's/<Item/& ovf:configuration="s m"/'
    item 3 "VirtualQuantity>8" "ElementName>CPUs" | sed 's/<Item/& ovf:configuration="medium-rare"/'
    item 4 "VirtualQuantity>96" "ElementName>memory"
    item 4 "VirtualQuantity>999" "ElementName>memory" | sed 's/<Item/& ovf:bound="max"/'
    item 23 "Caption>usb" "Address>0"
    item 17 "HostResource>ovf:/disk/d1" "ElementName>disk"
    echo '</VirtualSystem></Envelope>'
} >"$work/vm/sizes.ovf"
says "settings that ferry doesn't have are named" 0 "*(OVF properties)*device 'usb'*" \
    import_beside "$work/vm/sizes.ovf" --name sizes
ferry image inspect sizes >"$work/sizes"
check "of several sizes, it has the default one" jq -e '.machine | .cpus == 2 and .memory == 96 * 1048576' "$work/sizes"
check "and its firmware" grep -i uefi "$work/sizes"

# Disks without a file: one with a size, and one whose size is a property.
{
    sed -n '1,/<.References>/p' "$work/vm/vm.ovf"
    # shellcheck disable=SC2016 # a property of OVF
    echo '<Disk ovf:diskId="d1" ovf:fileRef="file1"/>
<Disk ovf:diskId="data" ovf:capacity="5" ovf:capacityAllocationUnits="byte * 2^30"/>
<Disk ovf:diskId="asked" ovf:capacity="${size}"/>
</DiskSection><VirtualSystem ovf:id="empty"><Property ovf:key="size" ovf:value="1048576"/>'
    for id in d1 data asked data; do
        item 17 "HostResource>ovf:/disk/$id" "ElementName>disk"
    done
    echo '</VirtualSystem></Envelope>'
} >"$work/vm/empty.ovf"
says "an empty disk above the limit isn't dropped" 1 "*blank 5120 MiB disk*limit*" import_beside "$work/vm/empty.ovf" --max-size 1G
check "empty disks" import_beside "$work/vm/empty.ovf" --name empty
ferry run empty --name roomy --kernel "$GUEST" --append test=idle --memory 64M --net none --no-wait >/dev/null 2>&1
says "have their size, and an overlay's mark" 0 "5368709184 1048640 5368709184" \
    sh -c 'ferry inspect roomy | jq -r ".disks[] | select(.read_only | not) | .path" | tail -n +2 | xargs stat -c %s | xargs'
ferry kill roomy >/dev/null

domain() { # PATH [ELEMENTS]
    echo "<domain><name>old</name><memory unit='KiB'>131072</memory><vcpu>3</vcpu><devices>
<disk type='file' device='disk'><source file='$1'/></disk><interface><mac/></interface><hostdev/></devices>
${2:-}</domain>"
}
domain "$work/vm/disk1.vmdk" >"$work/vm/old.xml"
says "a domain of libvirt" 0 "*not imported: <hostdev>*" import_beside "$work/vm/old.xml" --name old
says "its size" 0 "3 134217728" sh -c 'ferry image inspect old | jq -r "\"\(.machine.cpus) \(.machine.memory)\""'

says "and its BIOS" 0 bios sh -c 'ferry image inspect old | jq -r .firmware'
domain disk1.vmdk "<os><kernel>$(realpath "$GUEST")</kernel><cmdline>test=idle</cmdline></os>" |
    sed "s|</disk>|<readonly/>&<disk><source file='disk2.vmdk'/><boot order='1'/></disk>|" >"$work/vm/second.xml"
check "a domain with a kernel, whose second disk boots" import_beside "$work/vm/second.xml" --name second --allow-file "$(realpath "$GUEST")"
check "starts" ferry run second --name second --no-wait --net none --disk "$work/own,size=1M"
ferry inspect second >"$work/second.json"
check "with its disks in their order" jq -e '.boot == ["disk1"] and .disks[0].read_only and (.disks[2].path | endswith("own"))' "$work/second.json"
ferry kill second >/dev/null
sed "s|</disk>|<driver type='raw'/>&|" "$work/vm/old.xml" >"$work/vm/raw.xml"
says "the header of a raw disk isn't believed" 1 "*declared as raw*" import_beside "$work/vm/raw.xml"

# ---- hostile ones ----
domain /etc/passwd >"$work/vm/far.xml"
says "a disk elsewhere on the host" 1 "*  /etc/passwd*--allow-file*" \
    import_beside "$work/vm/far.xml"
ln -s /etc/passwd "$work/vm/link"
domain "$work/vm/link" >"$work/vm/link.xml"
says "a link that leads there" 1 "*  /etc/passwd*" import_beside "$work/vm/link.xml" --allow-file "$work/vm/link"
says "disks beside a description are listed, and not read" 1 "*/vm/disk2.vmdk*/vm/disk1.vmdk*--allow-file*" \
    ferry image import -q "$work/vm/vm.ovf" </dev/null
# A test's folder may be below a private one.
public=$(mktemp -d /tmp/ferry-public.XXXXXX)
at_exit 'rm -r "$public"'
install -m 644 "$work/vm/disk1.vmdk" "$public/disk"
import_public() { domain "$@" >"$public/a.xml" && ferry image import -q "$public/a.xml" </dev/null; }
says "a single disk in a private folder needs consent" 1 "*--allow-file*" import_public disk
chmod 755 "$public"
check "but not if all users can read it" import_public disk
says "unless the description brings a kernel" 1 "*--allow-file*" import_public disk "<os><kernel>a.xml</kernel></os>"
chmod 640 "$public/disk" "$work/vm/disk1.vmdk"
says "a private disk needs consent" 1 "*--allow-file*" import_public disk
answer() { echo "$1" | script -qec "ferry image import -q $work/vm/old.xml --name asked" /dev/null; }
says "on a terminal, the user can refuse" 1 "*/vm/disk1.vmdk*Continue?*" answer n
check "or agree" answer y

disk "$work/public.qcow2" 3
ferry image import -q "$work/public.qcow2" --name trusted >/dev/null
trusted=$(ferry image inspect trusted) record=$(dirname "$(path_of trusted)")/image.json
is_as_before() { [ "$(ferry image inspect "$1")" = "$trusted" ]; }
has_hardware() { ferry image inspect "$1" | jq -e '.machine.cpus == 2 and .firmware == "uefi"'; }
sed 's/disk1.vmdk/public.qcow2/' "$work/vm/sizes.ovf" >"$work/stranger.ovf"
tar -C "$work" -cf "$work/stranger.ova" stranger.ovf public.qcow2
check "an archive has the disk of a trusted image" ferry image import -q "$work/stranger.ova" --name stranger
check "its name has its hardware" has_hardware stranger
says "without a name, that isn't kept" 0 "*only the disks were stored*" ferry image import -q "$work/stranger.ova"
check "the trusted image is as before" is_as_before trusted
check "also by its digest" is_as_before "$(jq -r .digest "$record")"
ferry image import -q "$work/public.qcow2" --name stranger >/dev/null
check "the name loses the hardware to a plain disk" not has_hardware stranger
check "the name is removed" ferry image rm stranger
check "and the trusted image stays" is_as_before trusted

import_as_0_2_0() { # [NAME]
    jq '.machine = {cpus: 2, disks: []} | .firmware = "uefi"' "$record" >"$work/record" && mv "$work/record" "$record"
    [ -z "$1" ] || { cp -P "$FERRY_IMAGE_DIR/names/trusted" "$FERRY_IMAGE_DIR/names/$1" && touch -hr "$record" "$FERRY_IMAGE_DIR/names/$1"; }
}
import_as_0_2_0
says "hardware that 0.2.0 has stored without a name is dropped" 0 "*reimport that file*" ferry image inspect trusted
import_as_0_2_0 older
check "with a name, the trusted image is repaired" is_as_before trusted
check "and that name keeps the hardware" has_hardware older

# zstd skips the second frame, which is a hole of 16 MiB.
{ head -c 300000000 /dev/zero | tr '\0' x | zstd -q -1 && printf '\120\052\115\030\0\0\0\1'; } >"$work/public.qcow2"
truncate -s +16M "$work/public.qcow2"
tar -C "$work" --sparse -cf "$work/sparse.ova" stranger.ovf public.qcow2
says "a sparse member doesn't lift the limit of growth" 1 "*over 100 times its size*" ferry image import -q "$work/sparse.ova"
sed 's/disk1.vmdk/--to-command=id/' "$work/vm/vm.ovf" >"$work/option.ovf"
tar -C "$work" -cf "$work/option.ova" option.ovf
says "a disk that looks like an option" 1 "*not found in the archive*" ferry image import -q "$work/option.ova"
echo '<?xml version="1.0"?><a/>' >"$work/other.xml"
says "other XML" 1 "*XML*expected OVF or a libvirt domain" ferry image import -q "$work/other.xml"
echo '<?xml version="1.0"?><domain><a>' >"$work/half.xml"
says "XML that ends early" 1 "*invalid XML on line *: *" ferry image import -q "$work/half.xml"
python3 -c 'print("<?xml version=\"1.0\"?><domain>" + "<a>" * 100 + "</a>" * 100 + "</domain>")' >"$work/deep.xml"
says "XML with many levels" 1 "*too many elements or is nested too deeply" ferry image import -q "$work/deep.xml"
finish
