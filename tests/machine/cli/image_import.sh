#!/bin/sh
# test: check cpu
# ferry image import, and images that machines use.
. tests/lib/image.sh
disk "$work/disk.qcow2" 1
imports() { ferry image import -q "$@"; }

for format in vmdk vhdx vdi vpc; do
    qemu-img convert -O $format "$work/disk.qcow2" "$work/disk.$format"
    check "$format" imports "$work/disk.$format" --name $format
    check "$format: the same disk" is_image $format "$work/disk.qcow2"
done
qemu-img convert -O raw "$work/disk.qcow2" "$work/disk.raw"
for program in xz gzip zstd; do
    $program -c "$work/disk.raw" >"$work/disk.$program"
    check "raw, with $program" imports "$work/disk.$program" --name $program
    check "$program: the same disk" is_image $program "$work/disk.qcow2"
done
# OpenWrt signs its images behind the compressed data.
{ cat "$work/disk.gzip" && echo '{"metadata_version": "1.1"}'; } >"$work/signed.gz"
check "gzip with data behind it" imports "$work/signed.gz" --name signed
check "signed: the same disk" is_image signed "$work/disk.qcow2"
ferry image rm signed >/dev/null
head -c 100000 "$work/disk.gzip" >"$work/half.gz"
says "half a gzip file" 1 "*gzip failed with \"*unexpected end of file\"" imports "$work/half.gz"
xz -c "$work/disk.qcow2" >"$work/disk.qcow2.xz"
check "under a hard limit of the user" prlimit --cpu=30 ferry image import -q "$work/disk.qcow2" --name limited --image-dir "$work/limited"
check "qcow2, with xz" imports "$work/disk.qcow2.xz" --name both
check "both: the same disk" is_image both "$work/disk.qcow2"
says "inspect" 0 "*\"name\": \"vmdk\"*\"path\": *" ferry image inspect vmdk
head -c 100000 /dev/urandom | base64 >"$work/text"
says "a text is no disk" 1 "*not a disk image*" imports "$work/text"
xz -k "$work/text"
says "nor is it one when it is compressed" 1 "*not a disk image*" imports "$work/text.xz"
cp --sparse=never "$work/disk.raw" "$work/full.raw"
check "raw" imports "$work/full.raw" --name raw
check "raw: the same disk" is_image raw "$work/disk.qcow2"
# shellcheck disable=SC2046 # two numbers
check "it takes no space for zeros" [ $(stat -c %b "$(path_of raw)") -lt $(stat -c %b "$work/full.raw") ]
check "the same file again" imports "$work/disk.raw" --name again
check "takes no further space" [ "$(images)" = 9 ]
check "a known file isn't converted" sh -c '! ferry image import "$1" 2>&1 | grep converting' - "$work/disk.vmdk"
# Under another name, its conversion begins before its digest is known.
cp "$work/disk.vmdk" "$work/renamed"
check "nor does it matter if that fails" imports "$work/renamed" --max-size 10M
says "the catalogue's user, for a name of the catalogue" 0 "debian" sh -c \
    'ferry image import -q "$1" --name debian:12 >/dev/null; ferry image ls --format json | jq -r ".[].user | select(. != \"\")"' - "$work/disk.qcow2"
says "found by another name" 0 "debian:bookworm" ferry image rm debian:bookworm
imports "$work/disk.qcow2" --name debian:bookworm >/dev/null
says "and stored under the catalogue's" 0 "debian:12" ferry image rm debian:12

# ---- refused ----
qemu-img create -q -f qcow2 -F qcow2 -b disk.qcow2 "$work/overlay.qcow2"
says "a backing file" 1 "*depends on a parent or backing file*" imports "$work/overlay.qcow2"
qemu-img create -q -f qcow2 -o data_file="$work/data" "$work/external.qcow2" 1M
says "data in another file" 1 "*external data file*" imports "$work/external.qcow2"
qemu-img create -q -f vmdk -o subformat=monolithicFlat "$work/flat.vmdk" 1M
says "a VMDK disk in another file" 1 "*flat-flat.vmdk*--allow-file*" imports "$work/flat.vmdk" </dev/null
qemu-img convert -O vmdk "$work/disk.qcow2" "$work/parent.vmdk"
qemu-img create -q -f vmdk -F vmdk -b parent.vmdk "$work/child.vmdk"
says "a VMDK disk with a parent" 1 "*depends on a parent or backing file*" imports "$work/child.vmdk"
says "a damaged image" 1 "*qemu-img failed with \"*" sh -c 'head -c 200000 "$1/disk.qcow2" >"$1/cut.qcow2"
    printf "\377\377\377\377" | dd of="$1/cut.qcow2" bs=1 seek=36 conv=notrunc 2>/dev/null; ferry image import -q "$1/cut.qcow2"' - "$work"
xz -c "$work/disk.xz" >"$work/twice.xz"
says "compressed twice" 1 "*nested compression isn't supported" imports "$work/twice.xz"
says "a directory" 1 "*is not a regular file" imports "$work"
says "a wrong name" 1 "*invalid image name '../x'*" imports "$work/disk.raw" --name ../x

# Small files with huge disks.
qemu-img create -q -f qcow2 "$work/huge.qcow2" 300G
says "a huge disk" 1 "*(307200 MiB) exceeds the 262144 MiB limit*" imports "$work/huge.qcow2"
truncate -s 3M "$work/zeros"
gzip -c "$work/zeros" >"$work/zeros.gz"
says "a file that unpacks to more than allowed" 1 "*unpacked file exceeds the 2 MiB limit" imports "$work/zeros.gz" --max-size 2M
head -c 300000000 /dev/zero | tr '\0' x | zstd -q -1 >"$work/bomb.zst"
says "a file that would fill the disk" 1 "*over 100 times its size*" imports "$work/bomb.zst"
# All clusters of this disk are the same one of the file: each entry of its L2 table is a copy of the first one. Numbers in
# qcow2 are big-endian; the header has the L1 table's place at 40.
qemu-img create -q -f qcow2 "$work/same.qcow2" 512M
qemu-io -f qcow2 -c "write -P 1 0 64k" "$work/same.qcow2" >/dev/null
python3 - "$work/same.qcow2" <<'END'
import struct, sys
with open(sys.argv[1], "r+b") as file:
    def number(at):
        file.seek(at)
        return struct.unpack(">Q", file.read(8))[0]
    table = number(number(40)) & 0x00fffffffffffe00
    entry = number(table)
    file.seek(table)
    file.write(struct.pack(">Q", entry) * 8192)
END
says "a disk that repeats one cluster" 1 "*is corrupt*" imports "$work/same.qcow2"
qemu-img create -q -f qcow2 -o cluster_size=512k,compression_type=zstd "$work/packed.qcow2" 1G
for at in 0 1 2 3 4 5 6 7; do echo "write -c -P 1 $((at * 100))M 100M"; done | qemu-io -f qcow2 "$work/packed.qcow2" >/dev/null
says "a compressed disk that would fill the host's" 1 "*over 100 times its size*" imports "$work/packed.qcow2"

# ---- wrong sizes ----
# size NAME BYTES: a qcow2 disk whose header gives this size, in hexadecimal bytes with \x before each.
size() {
    cp "$work/disk.qcow2" "$work/$1.qcow2"
    # shellcheck disable=SC2059 # the bytes are the format
    printf "$2" | dd of="$work/$1.qcow2" bs=1 seek=24 conv=notrunc 2>/dev/null
}
size none '\0\0\0\0\0\0\0\0'
says "a disk without a size" 1 "*qemu-img *" imports "$work/none.qcow2"
size negative '\377\377\377\377\377\377\377\377'
says "a disk with a negative size" 1 "*corrupt qcow2 header*" imports "$work/negative.qcow2"
size larger '\0\0\0\020\0\0\0\0'
says "a disk that is larger than its tables" 1 "*qemu-img failed with \"*" imports "$work/larger.qcow2"
head -c 5000001 "$work/disk.raw" >"$work/odd.raw"
check "half a sector at the end" imports "$work/odd.raw" --name odd
says "becomes a whole one" 0 5000192 stat -c %s "$(path_of odd)"
check "nothing is left of the others" [ -z "$(ls "$FERRY_IMAGE_DIR/work")" ]

# ---- a disk that once was an installer ----
truncate -s 8M "$work/server"
printf '\1CD001\1' | dd of="$work/server" bs=2048 seek=16 conv=notrunc 2>/dev/null
says "a CD is no disk" 1 "*is a CD or installer*" imports "$work/server"
printf 'label: gpt\nstart=2048, size=2048, type=U\n' | PATH=$PATH:/usr/sbin sfdisk -q "$work/server"
check "it is one with partitions" imports "$work/server" --name server

# ---- how an image boots ----
firmware_of() { ferry image ls --format json | jq -r --arg name "$1" '.[] | select(.name == $name) | .firmware'; }
# partition TYPE: a disk with one active partition of this type, and boot code.
partition() {
    truncate -s 1M "$work/$1"
    printf '\353' | dd of="$work/$1" conv=notrunc 2>/dev/null
    # shellcheck disable=SC2059 # the type is part of the bytes
    printf "\\200\\0\\0\\0\\$1\\0\\0\\0\\1\\0\\0\\0\\1\\0\\0\\0" | dd of="$work/$1" bs=1 seek=446 conv=notrunc 2>/dev/null
    printf '\125\252' | dd of="$work/$1" bs=1 seek=510 conv=notrunc 2>/dev/null
}
partition 203 # Linux
imports "$work/203" --name debian:12 >/dev/null
says "by BIOS, although the catalogue prefers UEFI" 0 bios firmware_of debian:12
partition 357 # an EFI system partition
imports "$work/357" --name efi >/dev/null
says "by UEFI" 0 uefi firmware_of efi
# A GPT whose entries are as large and as many as numbers can be, and lie behind the end.
partition 356
{
    printf 'EFI PART\0\0\1\0'
    head -c 60 /dev/zero
    head -c 20 /dev/zero | tr '\0' '\377'
} | dd of="$work/356" bs=512 seek=1 conv=notrunc 2>/dev/null
check "a malformed partition table" imports "$work/356" --name malformed
says "of which only the boot code counts" 0 bios firmware_of malformed

# ---- large raw disks, which are mostly zeros ----
truncate -s 4G "$work/large"
printf '\125\252' | dd of="$work/large" bs=1 seek=510 conv=notrunc 2>/dev/null
# Counts what all processes of the import read.
# shellcheck disable=SC2016 # the inner shell's variables
check "its holes aren't read" sh -c 'ferry image import -q "$1" --name large >/dev/null &&
    [ "$(sed -n "s/^rchar: //p" /proc/$$/io)" -lt 100000000 ]' - "$work/large"
cp --sparse=always "$work/large" "$work/copy"
dd if=/dev/zero of="$work/copy" bs=1M seek=100 count=8 conv=notrunc 2>/dev/null
before=$(images)
check "a copy with other holes" imports "$work/copy" --name copy
check "is the same image" [ "$(images)" = "$before" ]
# These are the bytes that are hashed of another such disk: the offset 0, a piece of data, and the size.
{ head -c $((8 + 65536)) "$work/large" && printf '\0\0\0\0\1\0\0\0'; } >"$work/imitation"
says "a small file with the digest of a large disk" 1 "*isn't a disk image*may be malicious*" imports "$work/imitation"
# A machine's record may name it by the checksum of all bytes. Without "force", a partial KVM refuses firmware.
cat >"$work/description" <<END
{"name": "m", "uuid": "6f1c2a10-5d3e-4b6a-9c77-0123456789ab", "force": true,
    "disks": [{"path": "$work/machine/disk"}, {"path": "$work/machine/seed.iso"}],
    "image": {"name": "large", "url": "", "user": "u", "seed": {"name": "m", "user": "u", "keys": []},
        "checksum": "sha256:e230d630bc8db30880cd2f0207ab67f7c0a2780fd942de0655940ce584c07085"}}
END
check "a machine from an image with an older checksum" ferryd __worker make "$work/description"
check "gets its disk" cmp -n 4096 "$work/machine/disk" "$work/large"
sed -i 's/sha256:e2/sha256:00/' "$work/description"
mv "$work/machine" "$work/first"
says "but not one with another checksum" 1 "*Import the same file here*" ferryd __worker make "$work/description"
finish
