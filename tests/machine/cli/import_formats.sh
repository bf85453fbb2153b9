#!/bin/sh
# test: check cpu
# Archives and disk formats: good files give exactly their disk, and damaged ones are refused.
. tests/lib/image.sh
cd "$work" || exit 1
imports() { ferry image import -q --name it "$@" </dev/null; }
gives() { imports "$@" && cmp "$(ferry image inspect it | jq -r .path)" disk.raw; }
poke() { printf %b "$3" | dd of="$1" bs=1 seek="$2" conv=notrunc status=none; }
head -c 1M /dev/zero >disk.raw
head -c 1M /dev/urandom >>disk.raw
echo start=2048 | PATH=$PATH:/usr/sbin sfdisk -q disk.raw

# ---- files that are cut off ----
for format in raw qcow2 "qcow2 -c" vmdk "vmdk -o subformat=streamOptimized" vdi "vpc -o force_size"; do
    # shellcheck disable=SC2086 # with options
    qemu-img convert -f raw -O $format disk.raw part
    check "$format" gives part
    for cut in 2K 512K; do
        # A compressed block is padded.
        case $cut$format in 2K*stream*) continue ;; esac
        truncate -s -$cut part
        says "$format without its last $cut" 1 "*cannot import 'part': *" imports part
    done
done
{ printf 'XFSB\0\0\20\0\0\0\0\0\0\0\0\2' && head -c 4K /dev/zero; } >part
says "half of an XFS file system" 1 "*is truncated*8192*" imports part

# ---- VHD ----
qemu-img convert -f raw -O vpc -o subformat=fixed,force_size disk.raw fixed.vhd
check "a fixed VHD loses its footer" gives fixed.vhd
says "and is not a raw disk" 2 "*must be raw or qcow2*" ferry run --kernel nowhere --disk fixed.vhd
change_footer() { # FILE POSITION OFFSET HEX
    python3 -c 'import sys
with open(sys.argv[1], "r+b") as file:
    file.seek(int(sys.argv[2]))
    footer, at = bytearray(file.read(512)), int(sys.argv[3])
    footer[at:at + 4], footer[64:68] = bytes.fromhex(sys.argv[4]), bytes(4)
    footer[64:68] = (~sum(footer) & 0xffffffff).to_bytes(4, "big")
    file.seek(-512, 1)
    file.write(footer)' "$@"
}
change_footer fixed.vhd 2097152 28 76626f78 # made by VirtualBox
change_footer fixed.vhd 2097152 56 003c0411 # 60 cylinders, 4 heads, 17 sectors
check "the size isn't rounded down to cylinders" gives fixed.vhd
qemu-img convert -f raw -O vpc disk.raw delta.vhd
change_footer delta.vhd 0 60 00000004
says "a differencing VHD" 1 "*depends on a parent or backing file*" imports delta.vhd

# ---- VMDK ----
qemu-img convert -f raw -O vmdk disk.raw delta.vmdk
sed -i s/parentCID=ffffffff/parentCID=12345678/ delta.vmdk
says "a delta that doesn't name its parent" 1 "*depends on a parent or backing file*" imports delta.vmdk
mkdir split
head -c 1M disk.raw >first
qemu-img convert -f raw -O vmdk -o subformat=twoGbMaxExtentSparse first split/d.vmdk
cp disk.raw "split/the rest"
sed -i '/^RW/a rw 2048 flat "the rest" 2048' split/d.vmdk
says "extents need consent" 1 "*d-s001.vmdk*the rest*--allow-file*" imports split/d.vmdk
says "which doesn't include subdirectories" 1 "*--allow-file*" imports split/d.vmdk --allow-file .
check "a sparse and a flat extent" gives split/d.vmdk --allow-file split/
says "one extent alone" 1 "*a single extent*" imports split/d-s001.vmdk
bsdtar -acf split.zip split
check "a split disk in an archive" gives split.zip
truncate -s -1K "split/the rest"
says "an extent that is cut off" 1 "*truncated*" imports split/d.vmdk --allow-file split
sed -i "s|the rest|$work/disk.raw|" split/d.vmdk
tar -cf split.tar split
says "an archive can't name the host's files" 1 "*not found in the archive*" imports split.tar
descriptor() { printf '# Disk DescriptorFile\nCID=1\nparentCID=ffffffff\ncreateType="monolithicFlat"\n%s\nddb.a="1"\n' "$1"; }
descriptor 'RW 1 SPARSE "inner"' >outer
{ printf 'KDMV\1' && head -c 507 /dev/zero && descriptor 'RW 1 FLAT "/etc/ld.so.cache" 0'; } >inner
poke inner 28 '\01'
says "nor can a descriptor inside an extent" 1 "*depends on a parent or backing file*" imports outer --allow-file inner

# ---- archives and compression ----
echo text >README
for kind in tar.gz tar.bz2 zip 7z; do
    bsdtar -acf disk.$kind README disk.raw
    says "$kind" 0 "*not imported: file 'README'*" gives disk.$kind
    poke disk.$kind 500000 damage
    says "$kind with wrong bytes" 1 "*cannot import*" imports disk.$kind
done
bzip2 -k disk.raw
check "bzip2" gives disk.raw.bz2
{ printf '\120\052\115\030\4\0\0\0\0\0\0\0' && zstd -qc disk.raw; } >parallel.zst
check "pzstd" gives parallel.zst
tar -cf two.tar disk.raw fixed.vhd
says "two disks without a description" 1 "*more than one*image*'disk.raw' and 'fixed.vhd'*" imports two.tar
ln -s "$work/disk.raw" link
tar -cf link.tar link
says "a link is no member" 1 "*no disk image or OVF descriptor found*" imports link.tar
head -c 4096 /dev/zero >secret
poke secret 0 'LUKS\0272\0276'
says "LUKS" 1 "*encrypted*" imports secret

qemu-img convert -f raw -O qcow2 disk.raw box.img
box() { echo "{\"provider\": \"libvirt\", $1}" >metadata.json && tar -czf a.box ./metadata.json ./box.img ./secret; }
box '"format": "qcow2", "virtual_size": 1, "colour": 1'
says "a Vagrant box" 0 '*not imported: "colour"*' gives a.box
box '"disks": [{"path": "box.img"}, {"path": "secret"}]'
check "with a second disk of any content" gives a.box
says "which is kept" 0 1 sh -c 'ferry image inspect it | jq ".machine.disks | length"'
says "and can't be removed alone" 1 "*imported machine 'it'*" ferry image rm "$(ferry image inspect it | jq -r '.machine.disks[0]')"
says "a cluster would lose the second disk" 1 "*extra disks*" ferry vm create it --image it --pool data --dry-run
says "--pool takes no directory" 1 "*host-pool = srv=/srv*--pool srv*" ferry vm create it --image it --pool /srv --dry-run
part=$(ferry image inspect it | jq -r '.machine.disks[0]')
ferry image rm it >/dev/null && ferry prune images --yes >/dev/null
check "pruning removes the disks of a removed machine" [ ! -e "$FERRY_IMAGE_DIR/images/$part" ]
# Earlier imports lost the name, but prune keeps them.
ferry image ls --format json | jq -r '.[].digest' | xargs -r ferry image rm >/dev/null
box '"architecture": "arm64"'
says "for another processor" 1 "*arm64*" imports a.box

# ---- OVF ----
mkdir shop
cp box.img "shop/my disk"
{
    echo '<!-- a comment --><Envelope><File id="f" href="./my%20disk"/><Info>'
    head -c 2M /dev/zero | tr '\0' x
    echo '</Info><Item><ResourceType>17</ResourceType><HostResource>/file/f</HostResource></Item></Envelope>'
} >shop/a.ovf
iconv -t UTF-16 shop/a.ovf >wide.ovf
cp box.img "my disk"
check "UTF-16" gives wide.ovf --allow-file "my disk"
for sum in sha1sum sha256sum sha512sum; do
    (cd shop && $sum --tag a.ovf "my disk" >a.mf)
    tar -cf shop.ova ./shop
    check "a large description in a folder, with $sum" imports shop.ova
    poke "shop/my disk" 1000000 $sum
    tar -cf shop.ova ./shop
    says "$sum shows damage" 1 "*checksum in the manifest*" imports shop.ova
done
says "also without an archive" 1 "*checksum in the manifest*" imports shop/a.ovf --allow-file shop

truncate -s 9M disk.raw
tar --format=oldgnu -Sczf sparse.tar.gz disk.raw
check "a sparse member that ends with a hole" gives sparse.tar.gz
imports disk.raw --name alias >/dev/null
says "each name is listed" 0 "*alias *it *" ferry image ls
check "no work files are left" [ -z "$(ls "$FERRY_IMAGE_DIR/work")" ]
finish
