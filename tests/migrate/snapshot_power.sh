#!/bin/sh
# The host loses power while a snapshot is made, restored or removed: at each step, and at random moments. Afterwards each
# snapshot that has a name is whole, and the machine's disks are all of one moment.
# needs: kvm
. "$(dirname "$0")/lib.sh"

store=$work/store
mkdir "$store"
truncate -s 48M "$store.img"
if [ "$TEST_PLACE" = lab ] || ! { mkfs.ext4 -q "$store.img" && mount -o loop "$store.img" "$store"; } 2>/dev/null; then
    skip "power failures" "no file system can be mounted here"
    exit
fi
trap 'umount -l "$store"; clean_up' EXIT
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
    # Another mount namespace may keep the dead file system. A copy is a new one.
    umount -l "$store" && cp "$store.img" "$store.new" && mv "$store.new" "$store.img" && mount -o loop "$store.img" "$store"
}
fill() { # MOMENT: both disks consist of this word
    for disk in one two; do
        yes "$1" | head -c 1M | dd of="$store/$disk" conv=notrunc,fsync status=none
    done
}
moment_of() { cat "$@" | uniq | sort -u | xargs; } # FILE...
list() { ferry snapshot ls web --format json; }
are_whole() {
    for name in $(list | jq -r '.[].name'); do
        [ "$(moment_of "$snapshots/$name/0" "$snapshots/$name/1")" = "$name" ] && cmp "$snapshots/$name/0" "$snapshots/$name/1" || return
    done
    # shellcheck disable=SC2016 # for jq
    list | jq -e '([.[].name] + [""]) as $names | all(.parent as $parent | $names | index($parent)) and any(.name == "old")'
}
# The next start completes an interrupted restore.
starts_from() { # MOMENT...: one of them
    ferry start web && ferry kill web && await is_state web ended || return
    for moment in "$@"; do
        [ "$(moment_of "$store/one" "$store/two")" = "$moment" ] && return
    done
    moment_of "$store/one" "$store/two"
    return 1
}
dies_at() { # POINT ARGUMENT...
    point=$1
    shift
    FERRY_FAILURE_POINT=$point "$DEFECTS/ferry" "$@"
    [ $? = 137 ] && lose_power && are_whole
}

fill old
run web idle --disk "$store/one,format=raw" --disk "$store/two,format=raw" >/dev/null
ferry kill web >/dev/null
check "a snapshot" ferry snapshot web old
lose_power
check "is whole after a power failure" are_whole

for step in unsynced unnamed named; do
    fill new
    check "the power fails when a snapshot is $step" dies_at "snapshot-$step" snapshot web new
done
check "it exists once it is named" [ -d "$snapshots/new" ]

for step in copied:now committed:old first-file:old all-files:old; do
    fill now
    check "the power fails at the step '${step%:*}' of a restore" dies_at "restore-${step%:*}" restore web old --yes
    check "the machine has the disks of '${step#*:}'" starts_from "${step#*:}"
done

ferry restore web new --yes >/dev/null
fill end
ferry snapshot web end >/dev/null
for step in unlinked unnamed; do
    check "the power fails when a snapshot in the middle is $step" dies_at "remove-$step" snapshot rm web new
done
says "the next one follows the one before" 0 "old" sh -c 'ferry snapshot ls web --format json | jq -r ".[1].parent"'
check "the next command" ferry snapshot rm web end
check "removes what was left" [ "$(ls -A "$snapshots" | xargs)" = ".present old" ]

at_random() {
    fill new
    lose_power ferry snapshot web new && are_whole || return
    lose_power ferry restore web old --yes && starts_from new old || return
    lose_power ferry snapshot rm web new && are_whole || return
    [ ! -d "$snapshots/new" ] || ferry snapshot rm web new
}
for round in 1 2 3 4 5; do
    check "the power fails at random moments, round $round" at_random
done
finish
