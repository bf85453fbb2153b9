#!/bin/sh
# test: check kvm
# Pools and volumes through virsh and virt-clone: no command loses a disk that is needed, or guesses a format.
. tests/lib/libvirt.sh
libvirt_serve
pool=$work/deep/pool
head -c 700k /dev/urandom >"$work/data.bin"
volume() { virsh "vol-$1" --pool images "${2:-}" ${3:+"$3"} ${4:+"$4"}; }
has_format() { volume dumpxml "$1" | grep -m 1 '<format' | grep "'$2'"; }
volume_xml() { echo "<disk type='volume'><source pool='images' volume='$1'/><target dev='$2'/></disk>"; }

# ---- pools ----
says "only directories are pools" 1 "*only directory pools*" virsh pool-define-as lvm logical --target /dev/vg
require "a pool is defined" virsh pool-define-as images dir --target "$pool/"
says "it needs its directory" 1 "*pool-build*" virsh pool-start images
require "it starts" virsh pool-start images --build
says "a directory has one pool" 1 "*already uses directory*" virsh pool-define-as again dir --target "$pool/../pool"
says "a read-only client changes nothing" 1 "*forbidden*" virsh -r pool-destroy images
says "a transient pool ends for good" 1 "*not found*" virsh "pool-create-as t dir --target $work; pool-destroy t; pool-info t"

# ---- volumes ----
check "a volume is made" volume create-as a.img 700k
check "it is raw" has_format a.img raw
check "an upload" volume upload a.img "$work/data.bin"
echo "<volume><name>e</name><capacity>512</capacity><allocation/></volume>" >"$work/e.xml"
check "an empty allocation counts as missing" virsh "vol-create images $work/e.xml; vol-delete e images"
sed -i 's,<allocation/>,<target size="1"/>,' "$work/e.xml"
says "an unknown attribute is refused" 1 "*<target size='1'>*" virsh vol-create images "$work/e.xml"
virsh pool-dumpxml images | sed 's/<target>/<target size="1">/' >"$work/e.xml"
says "also for a pool" 1 "*<target size='1'>*" virsh pool-define "$work/e.xml"
says "a volume isn't replaced" 1 "*exists already*" volume create-as a.img 1M
says "names stay in the pool" 1 "*no '/'*" volume create-as ../out 1M
says "also when a volume is deleted" 1 "*not found*" volume delete ../../data.bin
says "a name can't be that of a disk's map" 1 "*reserved for another disk*" volume create-as a.img.map 1M
says "a volume that doesn't fit" 1 "*set the volume size*" volume create-as huge 7E
says "leaves nothing" 0 a.img ls -A "$pool"
check "a clone" volume clone a.img b.img
check "is downloaded" volume download b.img "$work/back.bin"
check "with the same bytes" cmp "$work/data.bin" "$work/back.bin"
truncate -s 600k "$work/holes.bin" && head -c 100k /dev/urandom >>"$work/holes.bin"
volume clone a.img old.img >/dev/null
check "a sparse upload over old data" volume upload old.img "$work/holes.bin" --sparse
check "puts each byte in its place" cmp "$work/holes.bin" "$pool/old.img"
rm "$pool/old.img"
says "shrinking must be asked for" 1 "*--shrink*" volume resize b.img 1k
check "a volume grows" volume resize b.img 324k --delta
says "by that much" 0 1048576 stat -c %s "$pool/b.img"

check "a complete upload frees the volume, even if the client never finishes the stream" /usr/bin/python3 -c '
import libvirt
connection = libvirt.open()
volume, stream = connection.storagePoolLookupByName("images").storageVolLookupByName("b.img"), connection.newStream()
volume.upload(stream, 512, 4)
stream.send(b"data")
volume.resize(1 << 20)'

qemu-img create -q -f vpc "$pool/foreign.vhd" 1M
says "a file in another format doesn't grow" 1 "*Only raw and qcow2*" volume resize foreign.vhd 9M
rm "$pool/foreign.vhd"

# ---- qcow2 ----
volume create-as up 700k >/dev/null && volume upload up "$work/data.bin"
virsh -q vol-create-as images above 1M --format qcow2 --backing-vol up --backing-vol-format raw
check "an uploaded volume without a file system is a backing file" volume clone above whole
rm "$pool/up" "$pool/above" "$pool/whole"
check "an overlay" virsh vol-create-as images top 1M --format qcow2 --backing-vol b.img --backing-vol-format raw
check "keeps its format under any name" has_format top qcow2
check "and grows" volume resize top 2M
says "as QEMU confirms" 0 "*virtual size: 2 MiB*" qemu-img info "$pool/top"
says "its backing file can't be deleted" 1 "*the backing file for*" volume delete b.img
says "or overwritten" 1 "*the backing file for*" volume upload b.img "$work/data.bin"
cp "$pool/top" "$pool/found.img"
check "contents don't make a volume qcow2" not has_format found.img qcow2
says "so a domain has to say" 1 "*Specify <driver*" virsh define "$(domain_xml web idle "$(volume_xml found.img vda)")"
qemu-img create -q -f qcow2 -b "$work/data.bin" -F raw "$pool/evil.qcow2"
says "a header can't lead out of the pools" 1 "*<backingStore>*" virsh define "$(domain_xml web idle "$(volume_xml evil.qcow2 vda)")"
says "nor can it for a clone" 1 "*<backingStore>*" volume clone evil.qcow2 stolen
mkdir "$work/share" && cp "$pool/b.img" "$work/share/base.img"
require "a guest has a shared folder" run sharing idle --share "$work/share"
echo "<volume><name>linked</name><target><format type='qcow2'/></target>
    <backingStore><path>$work/share/base.img</path><format type='raw'/></backingStore></volume>" >"$work/linked.xml"
require "with the backing file of a volume" virsh vol-create images "$work/linked.xml"
ln -sf "$pool/b.img" "$work/share/base.img"
says "its link leads to no other volume" 1 "*symbolic link in a shared folder*" volume clone linked stolen
require "a pool lies in the shared folder" virsh pool-create-as inner dir --target "$work/share/inner" --build
rmdir "$work/share/inner" && ln -s "$pool" "$work/share/inner"
says "a link in its place shows no other files" 0 "" virsh -q vol-list inner
rm "$work/share/inner" && virsh pool-destroy inner >/dev/null
ferry rm --force sharing >/dev/null
rm "$pool/linked"

# ---- the volumes of a domain ----
require "a domain has volumes" virsh define "$(domain_xml web idle "$(volume_xml a.img vda)$(volume_xml top vdb)")"
check "with their backing files" described web ".disks[1].backing == [\"$pool/b.img\"]"
says "and their capacity" 0 "Capacity: *2097152*" virsh domblkinfo web vdb
qemu-img create -q -f qcow2 -b a.img -F raw "$pool/evil.qcow2"
says "a header can't lead to that domain's disk" 1 "*<backingStore>*" volume clone evil.qcow2 stolen
rm "$pool/evil.qcow2" "$pool/found.img"
says "a stopped domain keeps its disk" 1 "*'web' depends on*" volume delete a.img
says "and the disk's end" 1 "*'web' depends on*" volume resize a.img 1k --shrink
check "virt-clone copies the domain" virt-clone --original web --name copy --file "$pool/c.img" --file "$pool/c.qcow2"
check "with its raw disk" cmp "$pool/a.img" "$pool/c.img"
invariant "and its qcow2 disk" qemu-img compare -F qcow2 "$pool/top" "$pool/c.qcow2"
require "the original starts" virsh start web
check "and so does the copy" virsh start copy
says "a running disk takes no upload" 1 "*in use*" volume upload a.img "$work/data.bin"
says "no other size" 1 "*in use*" volume resize a.img 9M
says "and isn't cloned" 1 "*another process or machine is writing*" volume clone a.img torn
volume create-as plugged.img 1M >/dev/null
check "a volume is plugged in" virsh attach-disk web "$pool/plugged.img" vdc
says "and stays, although no description has it" 1 "*in use*" volume delete plugged.img
says "a machine's own files stay, too" 1 "*belongs to machine 'web'*" \
    virsh "pool-create-as own dir --target $FERRY_DATA_DIR/machines/web; vol-delete description.json own"
check "a domain goes with its storage" virsh "destroy web; undefine web --remove-all-storage"
check "then the backing file can go" volume delete b.img
says "a pool with volumes stays" 1 "*not empty*" virsh "pool-destroy images; pool-delete images"
says "the rest is left" 0 "c.img?c.qcow2?plugged.img" ls -A "$pool"
finish
