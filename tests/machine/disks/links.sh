#!/bin/sh
# test: check kvm
# A path is resolved when a user names it. Later, no command follows another link, whenever that appears.
. tests/lib/machine.sh
export FERRY_DATA_DIR="$work/data"
refused="*path contains a symbolic link*"
path_of() { ferry inspect "$1" | jq -r "$2"; }
ends() { ferry kill "$1" >/dev/null; }

# ---- a user's own links ----
mkdir "$work/boot" "$work/real" "$work/private" "$work/common" && mkdir -m 777 "$work/public"
chmod 755 "$work/boot" "$work/common"
cp "$GUEST" "$work/boot/linux-1" && ln -s linux-1 "$work/boot/linux" && ln -s ../real "$work/public/disks"
truncate -s 1M "$work/real/data.img" "$work/private/data.img"
require "a machine starts through links" ferry run "$work/boot/linux" --name own -d --append test=idle --memory 32M \
    --disk "$work/public/disks/data.img"
says "the directory of all machines is private" 0 700 stat -c %a "$FERRY_DATA_DIR/machines"
says "a link that others can change is resolved" 0 "*/real/data.img" path_of own '.disks[0].path'
says "one that they can't change stays" 0 "$work/boot/linux" path_of own .kernel
ends own
mv "$work/boot/linux-1" "$work/boot/linux-2" && ln -sf linux-2 "$work/boot/linux"
check "so an update of the kernel works" ferry start own
ends own
mv "$work/real" "$work/real.moved" && ln -s private "$work/real"
says "a link that wasn't there is refused" 1 "$refused" ferry start own
rm "$work/real" && mv "$work/real.moved" "$work/real"

says "sharing ferry's own directory gets a warning" 0 "*warning:*contains the ferry directory*" run wide idle --share "$work,ro"
ferry rm --force wide >/dev/null

# ---- the folder of another machine ----
ln -s ../real/data.img "$work/common/current.img" && ln -s ../real "$work/common/early"
mkdir "$work/common/tools" && ln -s "$work/private" "$work/common/tools/latest"
require "a machine uses a link" run reader idle --disk "$work/common/current.img,ro"
require "another machine gets that link's folder" run sharer idle --share "$work/common"
ends reader
check "the link still works" ferry start reader
ends reader
ln -sf ../private/data.img "$work/common/current.img"
says "but that guest can't give it another target" 1 "$refused" ferry start reader
says "nor can a user name its link, which leads out" 2 "*link in a shared folder*" run next idle --disk "$work/common/current.img"
ln -s ../private "$work/common/out"
says "also not for an export" 1 "*link in a shared folder*" ferry disk export own/disk0 "$work/common/out/own.raw"
says "or for arriving disks" 2 "*link in a shared folder*" timeout 60 ferry receive --listen tcp://127.0.0.1:0 --token auto --new-disks "$work/common/out"
says "or an import" 1 "*link in a shared folder*" ferry image import "$work/common/current.img" --name stolen
truncate -s 1M "$work/common/inside.img" && ln -s inside.img "$work/common/latest.img"
check "a link within the folder works" run inside idle --disk "$work/common/latest.img"
check "so does one that is older than the sharing" run early idle --disk "$work/common/early/data.img,ro"
ends inside && ends early
mv "$work/common/tools" "$work/common/results"
says "unless the guest has moved its directory" 1 "*link in a shared folder*" ferry disk export own/disk0 "$work/common/results/latest/own.raw"
mkdir "$work/alias"
with_alias() { unshare --mount sh -c 'mount --bind "$0/common" "$0/alias" && exec "$@"' "$work" "$@"; }
if with_alias true 2>/dev/null; then
    says "a bind mount doesn't hide the folder" 1 "*link in a shared folder*" with_alias ferry disk export own/disk0 "$work/alias/out/own.raw"
fi
ends sharer

# ---- the data directory ----
require "a machine has a disk in the data directory" run inner idle --disk "$FERRY_DATA_DIR/inner.img,size=1M"
ends inner
mv "$FERRY_DATA_DIR" "$work/public/data" && ln -s public/data "$FERRY_DATA_DIR"
check "the data directory can move, and leave a link" ferry start inner
ends inner
ferry disk move inner/disk0 "$work/real/" >/dev/null
require "a clone has a disk in its own directory" ferry clone inner --name twin --no-start
mv "$FERRY_DATA_DIR/machines/twin" "$work/twin" && ln -s "$work/twin" "$FERRY_DATA_DIR/machines/twin"
check "which can move, too" ferry start twin
ends twin

# ---- descriptions of ferry 0.3.0 ----
old_machine() {
    mkdir -m 700 "$FERRY_DATA_DIR/machines/$1"
    jq --arg name "$1" --arg uuid "$(cat /proc/sys/kernel/random/uuid)" ".name = \$name | .uuid = \$uuid | .disks = [$2]" \
        "$FERRY_DATA_DIR/machines/own/description.json" >"$FERRY_DATA_DIR/machines/$1/description.json"
}
ln -s ../real "$work/public/sent"
old_machine old "{path: \"$work/public/disks/data.img\", read_only: true}"
old_machine sent "{path: \"$work/public/sent/data.img\", read_only: true, no_links: true}"
mkdir -m 755 "$work/stable" && ln -s ../real "$work/stable/disks" && truncate -s 1M "$work/real/spare.img"
ferry set own --disk "$work/real/spare.img" >/dev/null && ferry set own --remove disk1 >/dev/null
sed -i 's,real/spare,stable/disks/spare,' "$FERRY_DATA_DIR/machines/own/disks.json"
rmdir "$FERRY_DATA_DIR/machines.resolved" && chmod 755 "$FERRY_DATA_DIR/machines"
check "a stored path is resolved" ferry start old
says "and the old directory of all machines becomes private" 0 700 stat -c %a "$FERRY_DATA_DIR/machines"
ends old
check "a detached disk keeps its link" ferry disk export own/spare.img "$work/spare.raw"
ln -sfn ../private "$work/public/disks"
says "but only once" 1 "$refused" ferry start old
says "and not if a migration's source has named it" 1 "$refused" ferry start sent

# ---- links that come and go ----
mkdir "$work/race"
check "each command has run while its files were exchanged with links" eval '/usr/bin/python3 tests/machine/disks/links.py "$GUEST" "$work/race" >"$work/touched"'
says "none has read or changed a file outside" 1 "" grep -v ': untouched$' "$work/touched"
says "a repository can't be in a shared folder" 1 "*folder shared with machine 'web'*" ferry backup own --to "$work/race/share/repository"
finish
