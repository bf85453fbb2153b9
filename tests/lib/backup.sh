# shellcheck shell=dash
# For tests of backups: the repository $repository, which ferry and restic open without options.
. tests/lib/machine.sh
repository=$work/repository
machines=$FERRY_RUNTIME_DIR/.machines
export RESTIC_PASSWORD=open-sesame RESTIC_REPOSITORY="$repository" RESTIC_CACHE_DIR="$work/cache"
unset RESTIC_PASSWORD_FILE RESTIC_REST_USERNAME RESTIC_REST_PASSWORD AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN
require "an empty repository is made" tests/lib/restic_repository.py "$repository" $RESTIC_PASSWORD

# random_disk FILE: has data, a hole, and data in a last block that is short.
random_disk() { head -c 1200K /dev/urandom >"$1" && truncate -s 9M "$1" && head -c 1536 /dev/urandom >>"$1"; }
# scribble FILE OFFSET_IN_KIB
scribble() { dd if=/dev/urandom of="$1" bs=1K seek="$2" count=1 conv=notrunc status=none; }
# json_is FILTER COMMAND...: the filter is true for the command's JSON, which stays in $work/json.
json_is() {
    local filter="$1"
    shift
    "$@" --format json >"$work/json" && cat "$work/json" && jq -e "$filter" "$work/json"
}
# restic_has FILE: the newest backup's disk0 has these contents.
restic_has() { restic --no-lock dump latest /disk0/disk0.raw | cmp - "$1"; }
