#!/bin/sh
# test: check kvm
# The host loses power while a snapshot is made, restored or merged: at each step, and at random moments. Afterwards each
# snapshot that has a name is whole, and the machine's disks are all of one moment.
. tests/lib/migration.sh

store=$work/store
mkdir "$store"
truncate -s 24M "$store.img"
if ! { mkfs.ext4 -q "$store.img" && mount -o loop "$store.img" "$store"; } 2>/dev/null; then
    skip_all "power failures" "no file system can be mounted here"
fi
at_exit 'umount -l "$store"'
FERRY_RUNTIME_DIR=$store/run
snapshots=$FERRY_RUNTIME_DIR/.machines/web/snapshots

# EXT4_IOC_SHUTDOWN without a flush: what isn't on the disk yet is lost. The command, if any, runs until a random moment.
lose_power() { # [COMMAND...]
    python3 - "$store" "$@" <<'END'
import fcntl, os, random, struct, subprocess, sys, time
store = os.open(sys.argv[1], os.O_RDONLY)
command = subprocess.Popen(sys.argv[2:] or ["true"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
time.sleep(random.uniform(0, 0.25) ** 2)
fcntl.ioctl(store, 0x8004587D, struct.pack("I", 2))
command.wait()
END
    continue_with "$store.img"
}
# Another mount namespace may keep the dead file system. A copy is a new one.
continue_with() { # IMAGE
    umount -l "$store" && cp "$1" "$store.new" && mv "$store.new" "$store.img" && mount -o loop "$store.img" "$store"
}
fill() { # WORD FIRST COUNT: these blocks of both disks consist of the word, and the next one is a hole
    for disk in one two; do
        yes "$1 $disk" | dd of="$store/$disk" bs=4K seek="$2" count="$3" iflag=fullblock conv=notrunc,fsync status=none
        fallocate -p -o $((($2 + $3) * 4096)) -l 4096 "$store/$disk" && sync "$store/$disk"
    done
}
keep() { cat "$store/one" "$store/two" >"$work/$1.expected"; } # MOMENT
take() { fill "$@" && keep "$1" && ferry snapshot web "$1"; }  # NAME FIRST COUNT
list() { ferry snapshot ls web --format json; }
are_whole() {
    list >"$work/list" || return
    # shellcheck disable=SC2016 # for jq
    jq -e '([.[].name] + [""]) as $names | all(.parent as $parent | $names | index($parent)) and length > 0' "$work/list" &&
        jq -r '.[].name' "$work/list" | xargs python3 tests/machine/migrate/snapshot_contents.py "$snapshots" "$work"
}
# The next start completes an interrupted restore.
starts_from() { # MOMENT...: one of them
    ferry start web && ferry kill web || return
    for moment in "$@"; do
        cat "$store/one" "$store/two" | cmp - "$work/$moment.expected" && return
    done
    return 1
}
dies_at() { # POINT ARGUMENT...
    point=$1
    shift
    FERRY_FAILURE_POINT=$point "$DEFECTS/ferry" "$@"
    [ $? = 137 ] && lose_power && are_whole
}

fill old 0 256
keep old
run web idle --disk "$store/one,format=raw" --disk "$store/two,format=raw" >/dev/null
ferry kill web >/dev/null
check "a snapshot" ferry snapshot web old
lose_power
check "is whole after a power failure" are_whole

fill new 10 40
keep new
for step in layer-created layer-compared snapshot-unsynced snapshot-unnamed snapshot-named; do
    check "the power fails at the step '$step'" dies_at "$step" snapshot web new
done
check "it exists once it is named" [ -d "$snapshots/new" ]

for step in copied:now committed:old first-file:old all-files:old; do
    fill now 0 100
    keep now
    check "the power fails at the step '${step%:*}' of a restore" dies_at "restore-${step%:*}" restore web old --yes
    check "the machine has the disks of '${step#*:}'" starts_from "${step#*:}"
done

# old, a whole copy, has the children new and side. new has the children left and right.
grow_tree() {
    ferry restore web old --yes && take side 200 20 && ferry restore web new --yes && take left 5 10 &&
        ferry restore web new --yes && take right 40 20 && lose_power && are_whole
}
check "a tree of layers" grow_tree
sync -f "$store"
cp "$store.img" "$work/tree.img"
merge_dies_at() { # POINT SNAPSHOT [SNAPSHOT THAT GOES BEFORE]
    continue_with "$work/tree.img" && ferry snapshot rm web ${3:+"$3"} --wait || return
    dies_at "merge-$1" snapshot rm web "$2" --wait && jq -e --arg name "$2" 'all(.name != $name)' "$work/list" || return
    ferry snapshot rm web --wait && are_whole && [ ! -e "$snapshots/$2" ] && [ ! -e "$snapshots/.merged" ]
}
for step in waiting unsynced copied marked given first-child emptied unnamed; do
    check "the power fails at the step '$step' of the merge of a layer" merge_dies_at "$step" new
done
says "its children follow its parent" 0 "old old" sh -c 'ferry snapshot ls web --format json | jq -r ".[2:][].parent" | xargs'
for step in unsynced copied renamed first-child; do
    check "the power fails at the step '$step' when a whole copy goes to two children" merge_dies_at "$step" old
done
for step in unsynced copied renamed given; do
    check "the power fails at the step '$step' when it goes to one" merge_dies_at "$step" old side
done
check "a snapshot above it can be restored" ferry restore web left --yes
check "with all that it had" starts_from left

at_random() {
    continue_with "$work/tree.img" && fill more 30 100 && keep more || return
    lose_power ferry snapshot web more && are_whole || return
    lose_power ferry restore web left --yes && starts_from more left || return
    lose_power ferry snapshot rm web new old --wait && are_whole && ferry snapshot rm web --wait && are_whole
}
for round in 1 2 3; do
    check "the power fails at random moments, round $round" at_random
done
finish
