#!/bin/sh
# test: check kvm
# Migrates machines whose disks the target doesn't have. They are copied while the guest writes and checks them.
. tests/lib/migration.sh

# The hosts share this computer's files, but host b doesn't see these.
mkdir "$work/own"
take() { # HOST [OPTION]...: waits for a machine
    take_host=$1 hidden=$work/own
    [ "$1" = b ] || hidden=$work/nothing
    mkdir -p "$hidden"
    shift
    heard=$(mktemp "$work/heard.XXXXXX")
    FERRY_IMAGE_DIR=$work/images FERRY_RUNTIME_DIR=$work/$take_host unshare -m sh -c 'mount -t tmpfs -o size=4M none "$0" && exec ferry receive "$@"' "$hidden" \
        --listen tcp://127.0.0.1:0 --token secret "$@" >"$heard" 2>&1 </dev/null &
    receiver=$!
    echo $receiver >>"$work/receivers"
    await grep -q '^token ' "$heard"
    place=$(sed -n 's/^listening at //p' "$heard")
}
move() { # FROM NAME [OPTION]...
    from=$1 name=$2
    shift 2
    at "$from" ferry migrate "$name" "$place" --token secret --downtime 1s "$@" >"$work/output" 2>&1 && return
    cat "$work/output" "$heard" "$work/$from/$name/log"
    return 1
}
requests() { grep -c 'blk loop requests=' "$work/$1/$2/console.log"; }
works_on() { # HOST NAME: it continues to compare each block with what it has written last, on whichever host
    requests_before=$(requests "$1" "$2")
    await more_requests "$1" "$2" && ! grep 'result=fail\|error' "$work/$1/$2/console.log"
}
more_requests() { [ "$(requests "$1" "$2")" -gt "$requests_before" ]; }
disk_of() { at "$1" ferry inspect "$2" | jq -r '.disks[0].path'; }

# ---- a guest that writes ----
truncate -s 1G "$work/own/disk"
head -c 64M /dev/urandom | dd of="$work/own/disk" bs=1M seek=100 iflag=fullblock conv=notrunc 2>/dev/null
at a run web "blk mode=loop size=16M seconds=0" --disk "$work/own/disk" >/dev/null
check "the guest writes" works_on a web
take b
check "it migrates with its disk" move a web
sed 's/^/# /' "$work/output"
check "and finds all that it has written" works_on b web
check "holes stay holes" [ "$(du -k "$(disk_of b web)" | cut -f1)" -lt 105000 ]
check "a snapshot there has the disk" at b ferry snapshot web before --disks-only
says "the old copy doesn't start" 1 "*was migrated to*" at a ferry start web
take a --allow-images
check "it migrates back" move b web --streams 3 --disks copy --no-snapshots
check "the user learns that its snapshot stays" grep -q "snapshots remain on this host" "$work/output"
check "and finds all that it has written there" works_on a web
check "what hasn't changed wasn't sent" [ "$(sent b web)" -lt 40 ]
at a ferry kill web >/dev/null
check "it starts again from the disk that it brought" at a ferry start web
old=$work/b/.machines/web/disk
cp "$old" "$work/own/old"
PATH=$DEFECTS:$PATH FERRY_FAILURE_POINT=target-before-loaded:kill take b
check "the target dies before the machine is back there" eval '! move a web --disks copy >/dev/null'
check "the machine goes on" works_on a web
check "and the old copy is as it was" cmp "$old" "$work/own/old"
none_arrives() { ! ls "$1".incoming-*; }
check "the unfinished one is removed" await none_arrives "$old"
take b --allow-images
check "the old copy is replaced" move a web --disks copy
check "and it works on" works_on b web
check "again, what hasn't changed wasn't sent" [ "$(sent a web)" -lt 40 ]
check "the disk has its old path" [ "$(disk_of b web)" = "$old" ]
at b ferry kill web >/dev/null
check "it starts again from the new one" at b ferry start web
check "a snapshot from before can be restored" at b ferry restore web before --yes --disks-only
check "the machine then has the snapshot's disk" cmp "$(disk_of b web)" "$work/b/.machines/web/snapshots/before/0"

truncate -s 2M "$work/own/busy"
at a run busy "blk mode=loop size=384K seconds=0" --disk "$work/own/busy" >/dev/null
works_on a busy
take b
# The link is so slow that the guest is faster on a busy computer, too.
check "a guest that writes faster than the link carries migrates" move a busy --bandwidth 128K --downtime 800ms
check "it says first how much of the disk it sends" grep '^disk0 (2 MiB) will be copied: .*iB to send' "$work/output"
check "the progress has disks and memory" grep '^copying, round 1, .*%: .* disk and .* memory left' "$work/output"
check "because its writes were slowed" grep -q 'limiting guest disk changes' "$work/a/busy/log"
check "which they aren't afterwards" works_on b busy
at b ferry kill busy >/dev/null

# The guest changes its disk faster than it is sent. It has touched little of its memory.
head -c 8M /dev/urandom >"$work/own/watched"
at a run watched "blk mode=loop size=4M seconds=0" --disk "$work/own/watched" --memory 1G >/dev/null
works_on a watched
take b
move a watched --bandwidth 2M --detach
watch() {
    at a ferry migrate watched --status --format json 2>>"$work/complaints" | tee -a "$work/statuses" |
        jq -e '.phase == "completed" or .error'
}
await watch
says "there is a status at each moment, also while the process ends" 0 "" cat "$work/complaints"
# shellcheck disable=SC2016 # for jq
check "the progress never runs backwards" jq -se '.[-1].percent == 100 and ([.[:-1], .[1:]] | transpose | all(. as [$a, $b] |
    (($b.converging | not) or $a.percent <= $b.percent) and ($a.round < $b.round or $a.remaining_bytes >= $b.remaining_bytes)))' "$work/statuses"
check "untouched memory doesn't count" jq -se 'all(.remaining_bytes < 256 * 1024 * 1024)' "$work/statuses"
at b ferry kill watched >/dev/null

# ---- other kinds of disks ----
head -c 64M /dev/urandom >"$work/own/image"
printf '\125\252' | dd of="$work/own/image" bs=1 seek=510 conv=notrunc 2>/dev/null # a boot sector
head -c 100K /dev/urandom >"$work/own/seed"
import() { # STORE: prints the image's path in it
    FERRY_IMAGE_DIR=$1 ferry image import -q "$work/own/image" >/dev/null &&
        FERRY_IMAGE_DIR=$1 ferry image ls --format json | jq -r '.[0].path'
}
at a run layers "blk mode=loop size=8M seconds=0 zeroes=1" --disk "$work/own/layer,size=80M,base=$(import "$work/own/images")" \
    --disk "$work/own/seed,ro" >/dev/null
check "a guest writes to a layer above an image" works_on a layers
import "$work/images" >/dev/null
take b --allow-images
check "it migrates to a host that has the image in its own store" move a layers
check "and finds all that it has written" works_on b layers
check "the image wasn't sent" [ "$(sent a layers)" -lt 32 ]
check "nor copied" [ "$(du -m "$(disk_of b layers)" | cut -f1)" -lt 32 ]
check "there it can't be removed while the machine exists" [ "$(FERRY_IMAGE_DIR=$work/images ferry image ls --format json |
    jq '.[0].machines')" = 1 ]
at a run private idle --disk "$work/own/private,size=80M,base=$(import "$work/own/images")" >/dev/null
take b
check "another machine migrates to a host with the image, which doesn't allow its use" move a private
check "so the image is sent" [ "$(sent a private)" -ge 64 ]
take a
check "it migrates back to its old copy" move b private --disks copy
check "which isn't used either" [ "$(sent b private)" -ge 64 ]
at a ferry kill private >/dev/null
rm -rf "$work/images" "$work/own/images"
take a --allow-images --new-disks "$work/a"
check "it migrates to a host without the image" move b layers
check "and finds all that it has written there" works_on a layers
check "the rest is that of the image" cmp -i 8388608 -n 58720256 "$work/own/image" "$work/own/layer"
check "the read-only disk is the same" cmp "$work/own/seed" "$(at a ferry inspect layers | jq -r '.disks[1].path')"
at a ferry kill layers >/dev/null

truncate -s 16M "$work/shared"
at a run reached "blk mode=loop size=4M seconds=0" --disk "$work/shared" >/dev/null
take b
check "a disk that both hosts reach migrates without an option" move a reached
check "and isn't copied" [ "$(disk_of b reached)" = "$work/shared" ]
take a
check "unless a user wants that" move b reached --disks copy
check "then the target has its own" [ "$(disk_of a reached)" != "$work/shared" ]
at a ferry kill reached >/dev/null

mkdir "$work/both"
truncate -s 16M "$work/own/back"
at a run back "blk mode=loop size=4M seconds=0" --disk "$work/own/back" >/dev/null
take b --new-disks "$work/both"
check "a disk is copied to where both hosts reach it" move a back
take a
check "the machine comes back" move b back
check "and finds all that it has written" works_on a back
arrives_slowly() {
    take b --new-disks "$work/both"
    move a back --disks copy --bandwidth 4K >/dev/null &
    await is_at b back created
}
require "it sets out again" arrives_slowly
says "it can't go onward before it has arrived" 1 "*still migrating to this host*" at b ferry migrate back tcp://127.0.0.1:1 --token secret
says "a second migration is refused" 1 "*is migrating to*" at a ferry migrate back tcp://127.0.0.1:1 --token secret
says "and the first one continues" 0 "*running (migrating to*" at a ferry ps
at a ferry migrate back --cancel >/dev/null
wait $! "$receiver"
says "and doesn't start there after that attempt" 1 "*was migrated to*" at b ferry start back
require "it sets out once more" arrives_slowly
at b ferry kill back >/dev/null
wait $! "$receiver"
says "nor after a kill of the incomplete copy" 1 "*was migrated to*" at b ferry start back
at a ferry kill back >/dev/null
check "the file that the user has named is its disk again" [ "$(disk_of a back)" = "$work/own/back" ]

# ---- failures: the machine keeps running where it was, and no copy is left ----
PATH=$DEFECTS:$PATH
await_seconds=180 # a target that has loaded the machine waits 70 s for questions of the source
goes_on() { # NAME
    await gone "$receiver" && works_on a "$1" && await nothing_new "$1"
}
nothing_new() { [ ! -e "$work/b/.machines/$1" ]; }
survives() { # NAME [SOURCE-FAILURE] [TARGET-FAILURE]
    truncate -s 64M "$work/own/$1"
    FERRY_FAILURE_POINT=$2 at a run "$1" "blk mode=loop size=16M seconds=0" --disk "$work/own/$1" >/dev/null
    works_on a "$1" || return
    FERRY_FAILURE_POINT=$3 take b
    ! move a "$1" >"$work/failed" || { echo "it has migrated"; return 1; }
    goes_on "$1" || { cat "$work/failed"; return 1; }
    take b
    move a "$1" && works_on b "$1" || return
    at b ferry kill "$1" >/dev/null
}
for point in target-building target-round target-state target-before-loaded; do
    check "the target dies at $point" survives "$point" '' "$point:kill"
done
for point in source-first-round source-frozen source-before-commit; do
    check "the link breaks at $point" survives "$point" "$point:cut" ''
done
truncate -s 64M "$work/own/gone"
at a run gone "blk mode=loop size=16M seconds=0" --disk "$work/own/gone" >/dev/null
check "a guest writes" works_on a gone
take b
move a gone --bandwidth 1M >"$work/failed" &
# The file exists a moment before the target opens it for the data.
check "its copy arrives" await grep -q "migration: rounds" "$work/a/gone/log"
rm "$work/b/.machines/gone/disk"
wait $!
says "when it is removed, the migration fails" 0 "*copy of disk0 was deleted*" cat "$work/failed"
check "and the machine goes on" goes_on gone
at a ferry kill gone >/dev/null
# It may have written to its disk there, and the source may have given up its copy.
supervisors() { # HOST
    for pid in $(pgrep -x ferry-keeper); do
        tr '\0' '\n' 2>/dev/null <"/proc/$pid/environ" | grep -qx "FERRY_RUNTIME_DIR=$work/$1" && return
    done
    return 1
}
no_supervisors() { ! supervisors "$1"; }
truncate -s 64M "$work/own/late"
at a run late "blk mode=loop size=16M seconds=0" --disk "$work/own/late" >/dev/null
check "a guest writes" works_on a late
take b
move a late
take a
check "it was on the other host before" move b late --disks copy
check "and has come back" works_on a late
FERRY_FAILURE_POINT=target-after-start:kill take b
move a late --disks copy >"$work/failed" &
check "the target dies when the machine has just started there" await gone "$receiver"
check "its supervisor ends, too" await no_supervisors b
check "the disk has replaced the old copy" none_arrives "$work/b/.machines/late/disk"
check "and isn't taken for an old one" [ "$(at b ferry disk inspect late/disk0 | jq -c '[.missing, .state != "old", (.history | length)]')" = '[false,true,3]' ]
at a ferry kill late >/dev/null
wait $!
head -c 8M /dev/urandom >"$work/own/small"
truncate -s 1M "$work/own/second"
at a run small "blk mode=loop size=16M seconds=0" --disk "$work/own/small" --disk "$work/own/second" >/dev/null
take b --new-disks off
says "a target that takes no disks names the options" 1 "*--disk*" move a small
take b --new-disks "$work/own" # which has 4 MiB there
says "a target without space says so" 1 "*need 8*MiB*only*free*" move a small
says "a limit is a size" 2 "*'/srv,size=0'*: expected DIR,size=SIZE*" ferry receive --new-disks /srv,size=0
take b --new-disks "$work/b,size=8M"
says "a target takes no larger machine than it wants" 1 "*disks exceed that host's 8 MiB limit*" move a small
check "and makes no disk for it" [ ! -e "$work/b/small-disk.img" ]
check "and the machine goes on" works_on a small
take b --new-disks "$work/b,size=9M"
check "it takes one of that size" move a small
check "which works on there" works_on b small

# ---- host a can reach the data directory of host b ----
truncate -s 8M "$work/own/trip"
at a run trip "blk mode=loop size=1M seconds=0" --disk "$work/own/trip" >/dev/null
take b
require "a machine migrates with its disk" move a trip
take a
check "and back" move b trip
check "where it has its own file again" [ "$(disk_of a trip)" = "$work/own/trip" ]
take b
require "it leaves again" move a trip
take c
require "host c gets a copy" move b trip --disks copy
take b
check "it returns to host b, which reaches that copy" move c trip
check "and has ferry's file on host b again" [ "$(disk_of b trip)" = "$work/b/.machines/trip/disk" ]
check "so host c can remove its own" at c ferry rm -y trip
take c
require "it goes on to a host that shares host b's file" move b trip
at c ferry kill trip >/dev/null
says "host b keeps that file" 1 "*would delete*only copy*" at b ferry rm -y trip

# ---- the kernel and the initrd ----
head -c 3M /dev/urandom >"$work/initrd"
at a run heavy idle --initrd "$work/initrd" --disk "$work/own/heavy,size=1M" >/dev/null
take b --new-disks "$work/b,size=2M"
says "the limit also holds for a kernel and an initrd" 1 "*kernel and initrd exceed that host's 2 MiB*" move a heavy
check "which aren't stored" await nothing_new heavy
truncate -s 130M "$work/initrd"
at a run huge idle --initrd "$work/initrd" --memory 256M >/dev/null
take b --new-disks off --detach
says "a target that takes no disks has a limit of its own" 1 "*exceed that host's 128 MiB*" move a huge

# ---- a return that fails ----
logs_of() { (cd "$work/$1/$2" && cksum -- *log*); }
head -c 8M /dev/urandom >"$work/own/twice"
at a run twice idle --disk "$work/own/twice" >/dev/null && end_machine a twice && at a ferry start twice >/dev/null
take b
require "a machine that has run twice leaves" move a twice
await is_at a twice ended
logs_of a twice >"$work/logs"
take a
move b twice --bandwidth 64K --downtime 1ms --detach
await test -S "$work/a/twice/console.sock"
at b ferry migrate twice --cancel >/dev/null
await gone "$receiver"
check "its failed return leaves the logs of both runs" eval "logs_of a twice | diff $work/logs -"
finish
