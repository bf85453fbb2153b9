#!/bin/sh
# test: quick kvm network
# Whatever a source names, other files and machines of the target stay as they are, and no guest gets them. The two hosts
# have the same files, so a machine of host a names files of host b.
. tests/lib/migration.sh
at_exit 'pgrep -x ferry >>"$work/receivers"'

admit() { # HOST [OPTION]...: waits for a machine, which has no terminal there
    admit_host=$1
    shift
    heard=$(at "$admit_host" ferry receive --listen tcp://127.0.0.1:0 --token secret --detach "$@")
    place=$(printf '%s\n' "$heard" | sed -n 's/^listening at //p')
}
move() { # FROM NAME [OPTION]...
    move_host=$1 move_name=$2
    shift 2
    at "$move_host" ferry migrate "$move_name" "$place" --token secret --downtime 3s "$@"
}
described() { at "$1" ferry inspect "$2" 2>/dev/null | jq -r "$3"; }

# ---- the kernel ----
cp "$GUEST" "$work/kernel"
at a ferry run --name booted --kernel "$work/kernel" --append test=idle --memory 32M --detach >/dev/null
admit b
check "a machine migrates" move a booted
at b ferry kill booted >/dev/null
echo "a secret of host b" >"$work/kernel"
check "it starts again with the kernel that it has brought" at b ferry start booted
check "and not with a file of that host" [ "$(described b booted .kernel)" = "$work/b/.machines/booted/kernel" ]
admit a
check "it comes back" move b booted
check "and brings its kernel again" cmp "$(described a booted .kernel)" "$GUEST"
at a ferry kill booted >/dev/null

# ---- other machines ----
at b run taken idle >/dev/null
at b ferry kill taken >/dev/null
cp "$work/b/.machines/taken/description.json" "$work/before"
at a run taken idle >/dev/null
admit b
says "no machine replaces a stopped one with its name" 1 "*machine 'taken' already exists*" move a taken
receive b
says "nor does one with a terminal" 1 "*machine 'taken' already exists*" move a taken
check "the stopped one is as it was" cmp "$work/before" "$work/b/.machines/taken/description.json"
at a run twice idle >/dev/null
admit b
check "a machine migrates" move a twice
at a ferry start --force twice >/dev/null
at a ferry kill twice >/dev/null
admit a
says "it doesn't replace a copy that has run since" 1 "*may contain newer*" move b twice

# ---- ports, limits and policies ----
host_part='[.restart, .cpu_time.weight, (.nets[] | .forward[0], .limits.operations_per_second)] | map(. // "-") | join(" ")'
greedy() { at a run "$1" idle --restart always --cpu-weight 900 --net "user,tcp=$2,iops=77" >/dev/null; }
greedy ports 4443
at a ferry snapshot ports "$work/state" >/dev/null
admit b
says "a source opens no port" 1 "*--net net0=user,tcp=4443*" move a ports
says "nor does a snapshot" 1 "*--net net0=user,tcp=4443*" at b ferry restore "$work/state" -d --allow-net user
admit b --net net0=user,tcp=4444,iops=5
says "the user learns what stays behind" 0 "*restart policy, CPU time, I/O limits*" move a ports
says "the target's options decide" 0 "- - tcp=4444 5" described b ports "$host_part"
admit a --net net0=user,tcp=4443,allow=none
check "a machine returns with a new rule" move b ports
says "which also counts for its next start" 0 none jq -r '.nets[0].allow[]' "$work/a/.machines/ports/description.json"
check "the snapshot is restored" at b ferry restore "$work/state" second -d --net net0=user
says "without its settings" 0 "- - - -" described b second "$host_part"
at a ferry snapshot taken "$work/state" >/dev/null
says "a snapshot doesn't get another machine's name" 1 "*machine 'taken' already exists*" at b ferry restore "$work/state" -d

use_fake_ssh
greedy honest 4445
at a live_change honest --net user,tcp=4446 >/dev/null
at a ferry set honest --net net1,iops=9 >/dev/null
check "a user who can log in migrates a machine" at a ferry migrate honest b --downtime 3s
says "with all that the source has given to it" 0 "always 900 tcp=4445 77 tcp=4446 9" described b honest "$host_part"
at b ferry set honest --restart on-failure --cpu-weight 60 >/dev/null
check "it comes back with changes" at b ferry migrate honest a --downtime 3s
at a ferry kill honest >/dev/null
says "which count at its next start, unlike the card for one run" 0 "on-failure 60 tcp=4445 77" described a honest "$host_part"
greedy older 4448
rm "$work/a/.run-older" # as if the process had failed to write its record
check "a process without a record migrates" at a ferry migrate older b --downtime 3s
says "with its saved description" 0 "always 900 tcp=4448 77" described b older "$host_part"
# After a change of the host's record, what the process says is a lie.
record() { jq -c ".description |= ($2)" "$work/a/.run-$1" >"$work/record" && cp "$work/record" "$work/a/.run-$1"; }
greedy liar 4447
at a ferry set liar --restart no >/dev/null
record liar '.cpus = 2'
says "a process that reports other sizes is refused" 1 "*vCPU or memory mismatch*" at a ferry migrate liar b --downtime 3s
record liar '.cpus = 1 | del(.restart, .cpu_time, .nets[0].forward, .nets[0].limits)'
check "one that claims more settings migrates" at a ferry migrate liar b --downtime 3s
says "and gets none of them" 0 "- - - -" described b liar "$host_part"

# ---- disks ----
mkdir "$work/shared" "$work/new"
truncate -s 16M "$work/shared/disk" "$work/secret"
at a run linked idle --disk "$work/shared/disk" >/dev/null
admit b
check "a machine migrates with a disk that both hosts reach" move a linked
at b ferry kill linked >/dev/null
mv "$work/shared/disk" "$work/shared/other"
ln -s "$work/secret" "$work/shared/disk"
says "a link that replaces the disk isn't followed" 1 "*shared/disk'*path contains a symbolic link*" at b ferry start linked

truncate -s 16M "$work/large"
truncate -s 1M "$work/new/large-disk.img"
at a run large idle --disk "$work/large" >/dev/null
admit b --new-disks "$work/new"
says "an existing disk isn't used for a new one" 1 "*large-disk.img' already exists*" \
    move a large --disks copy
check "nor enlarged" [ "$(stat -c %s "$work/new/large-disk.img")" = 1048576 ]

# A directory becomes a link after the receiver has started.
mkdir -p "$work/operators/link" "$work/outside"
truncate -s 1M "$work/fixed"
at a run confined idle --disk "$work/fixed,ro" >/dev/null
described a confined ".disks[0].path = \"$work/operators/link/disk\"" >"$work/config"
admit b --config "$work/config" --lease "uuid=$(described a confined .uuid),epoch=1,deadline=none,new-disks=1"
rmdir "$work/operators/link" && ln -s "$work/outside" "$work/operators/link"
says "a new disk isn't made through a link" 1 "*create disk '*" move a confined --disks copy
check "nothing is made outside" [ -z "$(ls -A "$work/outside")" ]

# A cluster has its target copy both disks, but the guest has ejected one.
at a run ejected idle --disk "$work/first,size=64K" --disk "$work/second,size=64K" >/dev/null
described a ejected '.disks[].path += ".copy"' >"$work/config"
at a ferry set ejected --remove disk1 --force >/dev/null
admit b --config "$work/config" --lease "uuid=$(described a ejected .uuid),epoch=1,deadline=none,new-disks=3"
says "no disk of a cluster's record stays behind" 1 "*disk1 can't be copied*don't match*" move a ejected --disks copy
finish
