#!/bin/sh
# test: quick kvm namespaces
# A machine whose disk is based on a template arrives as an overlay on the template's image, if the target has that image.
. tests/lib/migration.sh
. tests/lib/guest_program.sh
use_fake_ssh
export HOME="$work" FERRY_RUNTIME_DIR="$work/a" FERRY_IMAGE_DIR="$work/a/.images"
start_guest_programs "$FERRY_RUNTIME_DIR"
on() { # HOST COMMAND...
    local FERRY_IMAGE_DIR="$work/$1/.images"
    at "$@"
}
base_of() { on "$1" ferry inspect "$2" | jq -r '.disks[0].base'; } # HOST NAME
image_of() { on "$1" ferry ps -a --format json | jq -r --arg name "$2" '.[] | select(.name == $name) | .image'; }
has_contents() { on "$1" ferry disk export "$2/disk0" "$work/actual" && cmp "$work/actual" "$work/expected" && rm "$work/actual"; }
# shellcheck disable=SC2086 # several words
job() { ferry run $command_image "$@" -- true; }
check_base() { # NAME
    if cp --reflink=always "$work/tiny.raw" "$work/reflink" 2>/dev/null; then
        skip "$1 is an overlay on the target's image" "this file system makes a reflink copy instead"
        return
    fi
    says "$1 is an overlay on the target's image" 0 "$work/b/.images/images/*/disk" base_of b "$1"
    says "which ps shows" 0 tiny image_of b "$1"
}
mkdir -m 700 "$work/b"
require "the target has the image too" on b ferry image import "$work/tiny.raw" --name tiny

require "a first job fills the cache" job --name first
require "a second one runs" job --name cached
require "from a cached boot" [ -e "$work/a/cached/console.earlier" ]
ferry disk export cached/disk0 "$work/expected" >/dev/null
require "it migrates" ferry migrate cached b --offline
check_base cached
check "and has the same contents" has_contents b cached

# ---- a template that differs from its image ----
require "a guest overwrites its disk" run writer "blk mode=loop size=256K seconds=1" --disk "$work/own,base=$(echo "$FERRY_IMAGE_DIR"/images/*/disk)"
require "and stops" await is_at a writer ended
ferry set writer --append test=idle >/dev/null
require "it has three clones" ferry clone writer -n 3
template=$(base_of a writer-1)
rm "$work/expected"
ferry disk export writer/disk0 "$work/expected" >/dev/null
require "whose template differs from the image" not cmp -s "$work/expected" "$work/tiny.raw"
require "one has a snapshot" ferry snapshot writer-1 before --disks-only
require "it migrates live" ferry migrate writer-1 b --downtime 10s
end_machine b writer-1
check_base writer-1
check "it has the template's contents" has_contents b writer-1
require "it returns" on b ferry migrate writer-1 a --offline
check "with those contents" has_contents a writer-1
says "and is based on its template again" 0 "$template" base_of a writer-1
require "it leaves again" ferry migrate writer-1 b --offline
require "its snapshot can be restored there" on b ferry restore writer-1 before --yes
end_machine b writer-1 2>/dev/null
check "with the same contents" has_contents b writer-1

require "the second one migrates to a host without the image" ferry migrate writer-2 c --downtime 10s
end_machine c writer-2
says "as a full copy" 0 null base_of c writer-2
check "with the same contents" has_contents c writer-2

# ---- a source that doesn't know the image's digest ----
find "$work/a" -path '*templates/*' -name '*.json' -exec sed -i 's/"digest": *"[0-9a-f]*"/"digest": "tiny"/' {} +
require "the third one refers to the image by name" ferry migrate writer-3 b --downtime 10s
says "which gives it no access to that image" 0 null base_of b writer-3
finish
