#!/bin/sh
# test: quick kvm
# test[full-kvm]: check linux slow-in-lab boot=devices
# Snapshots: a file that holds all of a machine, and what becomes of one that doesn't.
. tests/lib/migration.sh
disk=$work/disk.img
snap=$work/snap
truncate -s 4M "$disk"

# The VM generation ID: 16 bytes of guest memory (docs/internals/boot.md).
generation() {
    echo "{\"id\":1,\"method\":\"memory.read\",\"params\":{\"gpa\":$((0xe0810)),\"length\":16}}" |
        socat -t 60 - "UNIX-CONNECT:$work/$1/$2/control.sock" | jq -r 'select(.id == 1) | .result.data'
}

subtests build/tests/machine/migrate/registers

# Of the copies below.
at a run clock "gap seconds=0" --memory 32M >/dev/null
check "a guest that watches its clock" await grep -q 'gap cpu=0 ' "$work/a/clock/console.log"
original=$(generation a clock)
says "its snapshot" 0 "*written (disks not included)" at a ferry snapshot clock "$work/clock"
taken=$(date +%s)
at a ferry kill clock >/dev/null

at a run p "pattern size=2M seconds=3000" --memory 64M --cpus 2 --disk "$disk" >/dev/null
find_parts a p
says "a snapshot of a running machine" 0 "*snap: * written (disks not included)" at a ferry snapshot p "$snap"
check "zero pages are holes" sh -c '[ "$(du -k "$1" | cut -f 1)" -lt 32768 ]' sh "$snap"
check "nothing is left of the way" [ ! -e "$snap.partial" ]
check "the machine goes on" moves_on a p
says "a restore of a machine that runs is refused" 1 "*a machine named 'p' is already running*" at a ferry restore --allow-dir "$work" --detach "$snap"
says "its disk is locked" 1 "*disk*" at b ferry restore --allow-dir "$work" --detach --force "$snap"
check "nothing is left of the refused one" nothing_left b p
at a ferry kill p >/dev/null

# ---- it may use only what the user allows ----
says "without a word of its disk it is refused" 1 "*--disk disk0=$disk" at b ferry restore --detach "$snap"
says "also from another directory" 1 "*--disk disk0=$disk" at b ferry restore --allow-dir "$work/b" --detach "$snap"
says "the option that the message names is enough" 0 "p" at b ferry restore --detach "$snap" \
    "$(at b ferry restore --detach "$snap" 2>&1 | grep -o -- "--disk [^ ]*" | sed 's/ /=/')"
at b ferry kill p >/dev/null

# ---- the way back ----
says "restore by mapping" 0 "p" at b ferry restore --allow-dir "$work" --detach "$snap"
check "it runs" moves_on b p
at b ferry pause p >/dev/null
check "and its pattern is whole" pattern_holds b p
at b ferry resume p >/dev/null

# A page that was never touched since the restore is still in the file only: it must migrate as well.
receive a
says "it doesn't replace the machine of which it is a copy" 1 "*may contain newer*" at b ferry migrate p "$place" --downtime 2s
says "the command that the refusal names works at once" 0 "*" at a ferry rm p
receive a
says "it migrates to another host" 0 "*p migrated to*" at b ferry migrate p "$place" --downtime 2s
await is_at a p running
at a ferry pause p >/dev/null
check "with its pattern" pattern_holds a p
says "a paused machine's snapshot" 0 "*snap2: *" at a ferry snapshot p "$work/snap2"
says "a reset forgets the file" 0 "p: paused" at a ferry reset p
at a ferry kill p >/dev/null
says "restored whole under another name" 0 "q" at b ferry restore --allow-dir "$work" --detach --preload "$work/snap2" q
rm "$work/snap2"
cp "$work/parts.p" "$work/parts.q"
check "it is paused, as it was" is_at b q paused
check "with its pattern, though the file is gone" pattern_holds b q
at b ferry resume q >/dev/null
check "and goes on" moves_on b q
at b ferry kill q >/dev/null

# ---- what must be refused ----
touch -d '2001-01-01' "$disk"
says "a disk that has changed" 1 "*disk.img' has changed since the snapshot*" at b ferry restore --allow-dir "$work" --detach "$snap"
says "unless forced" 0 "p" at b ferry restore --allow-dir "$work" --detach --force "$snap"
at b ferry kill p >/dev/null
head -c 200000 "$snap" >"$work/cut"
says "a snapshot that is cut off" 1 "*snapshot '*cut': *" at b ferry restore --detach "$work/cut"
cp "$snap" "$work/damaged"
printf 'x' | dd of="$work/damaged" bs=1 seek=5000 conv=notrunc 2>/dev/null
says "one with damaged metadata" 1 "*corrupt*" at b ferry restore --detach "$work/damaged"
says "a file that is none" 1 "*not a snapshot*" at b ferry restore --detach --file "$GUEST"
at b ferry rm p >/dev/null

# ---- a full disk ----
mkdir "$work/small"
if mount -t tmpfs -o size=1M none "$work/small" 2>/dev/null; then
    at a run r "pattern size=2M seconds=3000" --memory 64M >/dev/null
    find_parts a r
    says "a full disk" 1 "*No space left on device*" at a ferry snapshot r "$work/small/snap"
    check "leaves no file" sh -c '[ -z "$(ls -A "$1")" ]' sh "$work/small"
    check "and the machine running" moves_on a r
    umount "$work/small"
    says "and the next snapshot is whole" 0 "*written (disks not included)" at a ferry snapshot r "$work/snap3"
    at a ferry kill r >/dev/null
    says "as its restore shows" 0 "r" at a ferry restore --allow-dir "$work" --detach "$work/snap3"
    at a ferry pause r >/dev/null
    check "with the pattern" pattern_holds a r
    at a ferry kill r >/dev/null
else
    skip "a full disk" "no tmpfs can be mounted here"
fi

# ---- two machines of one snapshot ----
some_time_passed() { [ $(($(date +%s) - taken)) -gt 10 ]; }
check "a while after the snapshot" await some_time_passed
passed=$(($(date +%s) - taken - 1))
says "the first copy" 0 "first" at a ferry restore --detach "$work/clock" first
says "the second, whose clock doesn't follow" 0 "second" at b ferry restore --detach --keep-clock "$work/clock" second
first=$(generation a first)
second=$(generation b second)
check "each has a generation ID of its own" [ "$(printf '%s\n' "$original" "$first" "$second" | grep -xE '[0-9a-f]{32}' | sort -u | wc -l)" = 3 ]
jumps() { # HOST NAME: for each report, by how many seconds the guest's clock once advanced
    sed -n 's/.*gap cpu=0 .*kvmclock_max_us=\([0-9]*\) .*/\1/p' "$work/$1/$2/console.log" | awk '{print int($1 / 1000000)}'
}
# The first report can be older than the snapshot.
has_reported() { [ "$(jumps "$@" | wc -l)" -ge 2 ]; }
check "the first one reports its clock" await has_reported a first
check "it advanced by the time since the snapshot" [ "$(jumps a first | tail -1)" -ge "$passed" ]
check "the second one reports its clock" await has_reported b second
check "it did not advance" [ "$(jumps b second | tail -1)" -lt "$passed" ]
keeps_generation() { [ "$(generation "$1" first)" = "$first" ]; }
at a ferry pause first >/dev/null
at a ferry resume first >/dev/null
check "a pause keeps the ID" keeps_generation a
at a ferry reset first >/dev/null
check "a reset too" keeps_generation a
receive b
says "the copy migrates" 0 "*first migrated to*" at a ferry migrate first "$place" --downtime 3s
check "with its ID" keeps_generation b
at b ferry kill first second >/dev/null
finish
