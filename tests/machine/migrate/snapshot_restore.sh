#!/bin/sh
# test: check kvm
# A restore checks first, and replaces only the machine's own disks. The data can be read without ferry.
. tests/lib/machine.sh
machines=$FERRY_RUNTIME_DIR/.machines
stop() { ferry kill "$1" >/dev/null && await is_state "$1" ended; }
noise() { { head -c 4096 /dev/zero && head -c "$2" /dev/urandom; } >"$1"; }
disk() { ferry inspect "$1" | jq -r ".disks[$2].${3:-path}"; }
has_written() { await grep -q result=pass "$FERRY_RUNTIME_DIR/$1/console.log"; }
edit() { jq "$2" "$1" >"$work/edited" && cp "$work/edited" "$1"; }
refuses() { # WHAT MESSAGE
    cp "$work/system" "$work/before"
    says "$1" 1 "$2" ferry restore web first --yes
    check "the machine runs on" is_state web running
    check "with its disk" cmp "$work/system" "$work/before"
    check "and no copy is left" [ -z "$(find "$work" -name '*.restored*[0-9]')" ]
}

# ---- what the machine needs is checked first ----
for file in system base tools; do noise "$work/$file" 1M; done
cp "$work/system" "$work/original"
ln "$work/system" "$work/hard"
ln -s system "$work/soft"
echo mine >"$work/system.restored"
mkdir "$work/sockets"
require "a machine starts" run web idle --disk "$work/soft" --disk "$work/tools,ro" --disk "$work/data,base=$work/base" \
    --net "socket=$work/sockets/net,listen"
require "it gets a snapshot" ferry snapshot web first
says "which is intact" 0 "first: intact" ferry snapshot verify web
echo later 1<>"$work/system"
mv "$work/tools" "$work/aside"
refuses "a read-only disk is gone" "*tools*Nothing was restored*"
noise "$work/tools" 1M
refuses "or has other contents" "*tools' was modified*"
cp "$work/aside" "$work/tools"
mv "$work/sockets" "$work/away"
refuses "a network is gone" "*sockets/net*"
mv "$work/away" "$work/sockets"
if [ "$(disk web 2 base)" != null ]; then
    mv "$work/base" "$work/aside"
    refuses "a base is gone" "*/base'*"
    mv "$work/aside" "$work/base"
fi
memory=$machines/web/snapshots/first/state
cp "$memory" "$work/memory"
printf damage | dd of="$memory" bs=1 seek=$(($(stat -c %s "$memory") - 9999)) conv=notrunc status=none
refuses "the memory is damaged" "*memory*corrupt*--disks-only*"
says "verify finds that" 1 "*memory*corrupt*" ferry snapshot verify web
cp "$work/memory" "$memory"
mkdir "$work/alone" && cp "$(command -v ferry)" "$work/alone"
printf '#!/bin/sh\n[ "$3" = trial ] && exec "%s" "$@"\n' "$(command -v ferry-machine)" >"$work/alone/ferry-machine"
chmod +x "$work/alone/ferry-machine"
says "a restore whose machine can't start" 1 "*restore was rolled back*" "$work/alone/ferry" restore web first --yes
check "is undone, also for hard links" cmp "$work/hard" "$work/before"
says "with the same contents in new files, it works" 0 web ferry restore web first --yes
check "hard links have the restored disk" cmp "$work/hard" "$work/original"
check "a symbolic link stays" [ -L "$work/soft" ]
check "and so does a file with a similar name" grep mine "$work/system.restored"

# ---- other disks under the same IDs and paths ----
stop web
ferry set web --remove disk1 --remove disk2 >/dev/null
rm "$work/data" "$work/data.map"
noise "$work/data" 2M
cp "$work/data" "$work/other"
require "another file becomes disk1" ferry set web --disk "$work/data"
says "a removed disk comes back as a new file" 0 "*disk2*restored to a new file*" ferry restore web first --yes --disks-only
check "the other file is unchanged" cmp "$work/data" "$work/other"
says "the memory needs the disks of its time" 0 "*detached '*data'*isn't in the snapshot*" ferry restore web first --yes
says "the read-only disk is still read-only" 0 true disk web 1 read_only

# ---- the machine isn't believed ----
edit "$machines/web/description.json" 'del(.disks[1])'
rm "$FERRY_RUNTIME_DIR/.run-web" # as if the process had failed to write its record
check "a disk that is only plugged in counts" ferry snapshot web plugged
mv "$work/other" "$work/tools"
says "a file that the machine only names doesn't" 1 "*saved configuration*doesn't match*" \
    ferry snapshot web named
stop web

# ---- a stopped machine ----
rm -r "$FERRY_RUNTIME_DIR/web"
check "a snapshot after the host's boot" ferry snapshot web booted
FERRY_RUNTIME_DIR=$work/elsewhere run writer idle --disk "$work/system" >/dev/null
says "but not while another process writes" 1 "*is locked for writing*" ferry snapshot web torn
says "an export replaces no other file" 1 "*data' already exists*" ferry snapshot export web booted "$work/data"

# ---- a map that grows in the pause ----
run busy "blk mode=bench op=write depth=1 rate=50 seconds=600" --disk "$work/busy,size=3T,base=$work/base" >/dev/null
has_data() { [ "$(stat -c %b "$1")" -gt 64 ]; }
await has_data "$work/busy"
for name in first second; do
    check "a guest that writes all over a huge overlay gets its $name snapshot" ferry snapshot busy $name --disks-only
done
stop busy
check "their checksums are right" ferry snapshot verify busy

# ---- without ferry ----
noise "$work/image" 6M
cp "$work/image" "$work/plain"
run plain "blk mode=write offset=1M size=2M exit=none" --disk "$work/plain" >/dev/null
run thin "blk mode=write offset=1M size=1M exit=none" --disk "$work/thin,base=$work/image" >/dev/null
has_written plain && stop plain
has_written thin && ferry snapshot thin first --disks-only >/dev/null
stop thin
sed -i s/offset=1M/offset=2M/ "$machines/thin/description.json"
ferry start thin >/dev/null
has_written thin && ferry snapshot thin second --disks-only >/dev/null
stop thin
exports() { ferry disk export "$@" && qemu-img compare -f "${2##*.}" -F raw "$2" "$work/plain"; }
check "an overlay is exported with its base" exports thin/disk0 "$work/out.qcow2"
check "and so is its snapshot" exports thin/disk0 "$work/out.raw" --snapshot second
says "but not over another file" 1 "*out.raw' already exists*" ferry disk export thin/disk0 "$work/out.raw"
says "nor a disk that is being written" 1 "*--snapshot*" ferry disk export web/disk0 "$work/torn"
ferry set thin --remove disk0 >/dev/null
check "a detached disk is exported" exports "$work/thin" "$work/detached.raw"
describes() { qemu-img compare -F raw "$(python3 packaging/share/ferry-to-qcow2.py "$@")" "$work/plain"; }
check "qcow2 headers describe an overlay" describes "$work/thin" "$work/headers1" --base "$work/image"
check "and the layers of its snapshot" describes "$machines/thin/snapshots/second" "$work/headers2"
says "nothing can be written through them" 1 "*" qemu-io -c "write 0 4k" "$work/headers1/disk.qcow2"
if [ "$(ferry disk inspect "$work/thin" | jq -r .base)" != null ]; then
    says "qemu-img refuses an overlay" 1 "*use ferry disk export*" qemu-img convert "$work/thin" "$work/half"
    dd if="$work/image" of="$work/thin" count=1 conv=notrunc status=none
    says "an import does so whatever its first block has" 1 "*is an overlay*" \
        ferry image import -q --image-dir "$work/images" "$work/thin"
fi
layer=$machines/thin/snapshots/second/0.layer
[ ! -e "$layer" ] || says "qemu-img refuses a layer" 1 "*use ferry disk export*" qemu-img convert "$layer" "$work/half"

# ---- the copy of a machine whose seed has another name, as after a migration ----
truncate -s 16M "$work/tiny"
mkfs.ext4 -q "$work/tiny"
export FERRY_DATA_DIR="$work/home"
machines=$FERRY_DATA_DIR/machines
ferry image import -q "$work/tiny" --name tiny >/dev/null
require "a machine from an image" run origin idle tiny --net none --no-wait --disk-size 16M
stop origin
mv "$machines/origin/seed.iso" "$machines/origin/disk1"
sed -i 's/seed\.iso/disk1/' "$machines/origin/description.json"
ferry snapshot origin first >/dev/null
check "is copied" ferry restore origin first --name branch
says "with only a seed of its own" 0 "$machines/branch/seed.iso" disk branch '1:]['

# ---- a copy that can't start ----
noise "$work/lent" 1M
ferry set origin --disk "$work/lent,ro" >/dev/null
ferry snapshot origin second >/dev/null
require "another machine writes to a read-only disk" run borrower idle --disk "$work/lent"
says "so a copy fails" 1 "*is locked for writing*add --disks-only" ferry restore origin second --name spare
check "and leaves nothing" [ ! -e "$machines/spare" ]
says "a stopped copy can be made" 0 spare ferry restore origin second --name spare --disks-only
stop borrower
check "and starts later" ferry start spare
stop spare

# ---- a file with the name of another disk ----
touch "$machines/origin/disk0"
path_of() { ferry disk inspect "$1" | jq -r .path; }
says "an ID means the machine's disk" 0 "$machines/origin/disk" path_of origin/disk0
says "and the file has another name" 0 "$machines/origin/disk0" path_of origin/./disk0
rm "$machines/origin/disk0"

# ---- a backup that consists of hard links ----
for name in third fourth; do
    echo $name 1<>"$machines/origin/disk"
    ferry snapshot origin $name >/dev/null
done
cp -al "$machines/origin" "$work/linked" && cp -a "$machines/origin" "$work/copied"
check "a snapshot that a backup links is restored" ferry restore origin third --yes
says "with its data" 0 third head -n 1 "$machines/origin/disk"
for name in third first; do check "the snapshot $name is merged" ferry snapshot rm origin $name --wait; done
check "the backup is unchanged" diff -r "$work/linked" "$work/copied"

# ---- a data directory that has moved ----
stop branch
cp "$GUEST" "$machines/origin/kernel" # where a migration puts the kernel
sed -i "s|\"kernel\": *\"[^\"]*\"|\"kernel\": \"$machines/origin/kernel\"|" "$machines/origin/description.json"
ferry snapshot origin fifth >/dev/null
ferry set origin --remove disk0 >/dev/null
mkdir -p "$work/home/images/one" && noise "$work/home/images/one/tools" 4096
ferry set origin --disk "$work/home/images/one/tools,ro" >/dev/null
mv "$work/home" "$work/moved"
FERRY_DATA_DIR=$work/moved
check "a base that only a snapshot names is found" ferry snapshot verify origin
check "so is a snapshot's kernel" ferry snapshot export origin fifth "$work/fifth.ova"
rm "$work/moved/images/one/tools"
says "a file of the image store that is missing gets its new path, too" 0 "*/moved/images/one/tools*" ferry inspect origin

# ---- snapshots of the previous release ----
old=$(scripts/previous-release 2>"$work/output") || skip_all "no previous release: $(tail -n 1 "$work/output")"
rounds() { grep -c "blk loop requests" "$FERRY_RUNTIME_DIR/old/console.log"; }
more_than() { [ "$(rounds)" -gt "$1" ]; }
goes_on() { await more_than "$(rounds)" && ! grep "blk error" "$FERRY_RUNTIME_DIR/old/console.log"; }
"$old/ferry" run "$GUEST" --name old --detach --memory 32M --append "test=blk mode=loop size=1M seconds=0" \
    --disk "$work/old,base=$work/image" --disk "$work/tools,ro" >/dev/null
goes_on && "$old/ferry" pause old >/dev/null && "$old/ferry" resume old >/dev/null
for name in a b; do "$old/ferry" snapshot old $name >/dev/null; done
check "a machine of the previous release gets a new snapshot" ferry snapshot old c
check "it can be dumped" ferry dump old "$work/old.core"
check "and so can its old snapshot" ferry dump old "$work/a.core" --snapshot a
says "the old ones are verified, too" 0 "a: intact*b: intact*c: intact" ferry snapshot verify old
check "an old one is merged" ferry snapshot rm old a --wait
for name in b c; do
    says "the snapshot $name is restored" 0 old ferry restore old $name --yes
    check "its memory fits its disk" goes_on
done
stop old
ferry set old --remove disk0 >/dev/null
rm "$work/old" "$work/old.map"
cp "$work/plain" "$work/old"
ferry set old --disk "$work/old" >/dev/null
check "with another disk at the old path" ferry restore old b --yes
check "which keeps its data" cmp "$work/old" "$work/plain"

# The disk's storage isn't mounted.
mkdir "$work/nas" && ln -s nas "$work/vms"
run away idle --disk "$work/vms/away.img,size=1M" >/dev/null && ferry kill away >/dev/null && ferry snapshot away one >/dev/null
rm "$work/nas/away.img"
echo "nas:/vm $work/nas nfs defaults 0 0" >"$work/fstab"
with_fstab() { unshare --mount sh -c 'mount --bind "$0" /etc/fstab && exec "$@"' "$work/fstab" "$@"; }
if with_fstab true 2>/dev/null; then
    says "a restore doesn't write into an empty mount point" 1 "*nas' is listed in /etc/fstab but isn't mounted*" \
        with_fstab ferry restore away one --yes
    says "nor does a disk move there" 1 "*isn't mounted*" with_fstab ferry disk move away/disk0 "$work/vms/moved.img"
fi
# A mount that no fstab names: the disk's mount point is recorded.
mkdir "$work/point" "$work/volume"
with_mount() { unshare --mount sh -c 'mount --bind "$0/volume" "$0/point" && exec "$@"' "$work" "$@"; }
if with_mount true 2>/dev/null; then
    with_mount ferry run --kernel "$GUEST" --detach --name mounted --memory 32M --append test=idle --disk "$work/point/disk,size=1M" >/dev/null &&
        ferry kill mounted >/dev/null && with_mount ferry snapshot mounted one >/dev/null
    says "a restore knows the mount point of a disk" 1 "*point' isn't mounted*'mounted' has a disk*" \
        ferry restore mounted one --yes
    says "so does a start" 1 "*isn't mounted*" ferry start mounted
    says "and another machine" 1 "*isn't mounted*" run other idle --disk "$work/point/other,size=1M"
    cat >"$work/ssh" <<END
#!/bin/sh
while [ "\$1" != -- ]; do shift; done
SSH_CONNECTION='127.0.0.1 1 127.0.0.1 22' FERRY_RUNTIME_DIR=$FERRY_RUNTIME_DIR FERRY_DATA_DIR=$FERRY_DATA_DIR exec sh -c "\$3"
END
    chmod +x "$work/ssh"
    FERRY_RUNTIME_DIR=$work/guests FERRY_DATA_DIR=$work/guests.data run visitor idle --disk "$work/visitor,size=1M" >/dev/null
    says "and a migration" 1 "*isn't mounted*" \
        env PATH="$work:$PATH" FERRY_DATA_DIR="$work/guests.data" \
        ferry migrate visitor here --runtime-dir "$work/guests" --disks copy --new-disks "$work/point"
    ferry kill visitor --runtime-dir "$work/guests" >/dev/null
    check "the mount point stays empty" test -z "$(ls -A "$work/point")"
    check "with the mount, the machine starts" with_mount ferry start mounted
    ferry kill mounted >/dev/null && cp -a "$work/volume/disk" "$work/point"
    says "a copy in the mount point is no substitute" 1 "*may be an outdated copy*" ferry start mounted
    says "which a check of the disks reports" 1 "*mounted/disk0*may be an outdated copy*" ferry disk check
    says "it gets into no snapshot" 1 "*may be an outdated copy*" ferry snapshot mounted two
    ferry set mounted --disk "$work/second,size=1M" >/dev/null 2>&1
    says "also after a change of the machine" 1 "*may be an outdated copy*" ferry start mounted
    check "unless the user says so" ferry start mounted --force
    ferry kill mounted >/dev/null
    check "once" ferry start mounted
    ferry kill mounted >/dev/null && cp -a "$work/point/disk" "$work/point/synced" && mv "$work/point/synced" "$work/point/disk"
    check "a machine whose disk was copied to its place can be cloned" ferry clone mounted --name synced --no-start
fi
says "a restore tells that it has made a missing file" 0 "*missing file '*away.img'*" ferry restore away one --yes

# ---- another file at a disk's path ----
noise "$work/mine" 1M
run owner idle --disk "$work/mine" >/dev/null && ferry snapshot owner first >/dev/null && stop owner
cp "$work/mine" "$work/expected"
rm "$work/mine" && echo precious >"$work/mine"
says "a restore leaves a file that has taken a disk's place" 1 "*mine', which isn't the file*--force*" ferry restore owner first --yes
check "as it is" grep -q precious "$work/mine"
check "unless it is forced" ferry restore owner first --yes --force --disks-only
check "then the file is the disk" cmp "$work/mine" "$work/expected"
check "also for the next restore" ferry restore owner first --yes --disks-only
finish
