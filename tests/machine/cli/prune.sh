#!/bin/sh
# test: quick kvm
# ferry prune deletes only what it listed and ferry can replace, and killed commands free their temporary files.
. tests/lib/image.sh
serve
for name in unused custom before after legacy late; do
    { head -c 510 /dev/urandom && printf '\125\252'; } >"$web/$name.raw"
    truncate -s 1M "$web/$name.raw"
    entry $name "\"url\": \"$url/$name.raw\", \"checksums\": \"SUMS\","
done
(cd "$web" && sha256sum -- *.raw >SUMS)
pull() { ferry image pull -q "$1" >/dev/null; }
import() { ferry image import -q "$web/$1.raw" --name "$1" >/dev/null; }
names() { ferry image ls --format json | jq -r 'map(.name) | sort | join(" ")'; }

# ---- images ----
says "a new host has nothing to prune" 0 "Nothing to prune" ferry prune
says "an unknown kind is rejected" 2 "*images, disks or templates*" ferry prune machines
pull unused && import custom && import before && pull before && pull after && import after && pull legacy
sed -i '/"origin"/d' "$(dirname "$(path_of legacy)")/image.json"
pull legacy
says "--dry-run lists the download and its size" 0 "TYPE*image*unused?Deleting these items will free *" ferry prune --dry-run --yes
says "without a terminal, --yes is required" 1 "*unused*nothing was deleted*--yes*" sh -c 'echo y | ferry prune'
says "the user can decline" 1 "*nothing was deleted*" sh -c 'echo n | script -qec "ferry prune" /dev/null'
says "another kind excludes images" 0 "Nothing to prune" ferry prune disks --yes
says "Docker's options delete the download" 0 "unused removed" sh -c 'ferry prune -af --format json | jq -r ".[] | .name + \" \" + .state"'
says "imports and images of unknown origin are kept" 0 "after before custom legacy" names

pull unused
{ await grep -qs Continue "$work/asked" && import unused && pull late; echo y; } | script -qefc "ferry prune" "$work/asked" >/dev/null
check "an item that changed during the question is skipped" grep "skipped 'unused'" "$work/asked"
says "and an unlisted one is kept" 0 "after before custom late legacy unused" names
says "the user can confirm" 0 "*late*Freed*" sh -c 'echo y | script -qec "ferry prune" /dev/null'

# ---- killed commands ----
{ cat "$web/late.raw" && head -c 1M /dev/urandom; } >"$work/disk"
require "a machine runs" run web "pattern size=1M rate=1" --disk "$work/disk,format=raw"
await sh -c 'ferry logs web | grep -q "pattern ready"'
large_files() { find "$work" -type f -size +900k | sort; }
# survives_kills ARGUMENT...: kills the command at each step until it gets far enough to leave a result, which must match $result.
survives_kills() {
    large_files >"$work/files"
    for step in $(seq 0 100); do
        # The pipe remains open until the cleanup is complete.
        LD_PRELOAD="${LD_PRELOAD:-} $PWD/build/tests/machine/disks/kill_at_step.so" FERRY_DEBUG_KILL_AT_STEP=$step \
            FERRY_DEBUG_SPARE_CHILDREN=1 ferry "$@" 2>&1 | cat
        large_files | comm -13 "$work/files" - >"$work/new"
        grep -v "$result" "$work/new" && return 1
        [ -s "$work/new" ] && return 0
    done
    return 1
}
result=/snapshots/first/ && check "a killed snapshot leaves nothing behind" survives_kills snapshot web first
ferry kill web >/dev/null
result=/images/images/ && check "nor does a commit, with its template and import" survives_kills commit web mine
result='/export.raw$' && check "nor does an export" survives_kills disk export web/disk0 "$work/export.raw"

# ---- an interrupted restore, and what a host crash leaves behind ----
FERRY_FAILURE_POINT=restore-copied:stop "$DEFECTS/ferry" restore web first --yes --disks-only &
await grep -q '^State:.T' /proc/$!/status
partial=$FERRY_RUNTIME_DIR/.machines/web/snapshots/.partial
says "a running command's files aren't listed" 0 "Nothing to prune" ferry prune disks --yes
copy=$(echo "$work"/disk.restored*)
kill -KILL $!
check "a killed restore frees its copy" await test ! -e "$copy"
flock "${partial%/*}" true
mkdir "$partial" "$FERRY_IMAGE_DIR/work/import-1"
for file in "$copy" "$partial/0" "$FERRY_IMAGE_DIR/work/import-1/source"; do cp "$work/disk" "$file"; done
says "prune finds what a crash leaves behind" 0 "*/.partial*disk.restored*import-1*Freed*" ferry prune --yes
check "and deletes it" test ! -e "$copy" -a ! -e "$partial" -a ! -e "$FERRY_IMAGE_DIR/work/import-1"
check "the snapshot is intact" ferry restore web first --yes --disks-only
finish
