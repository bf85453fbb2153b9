#!/bin/sh
# test: quick kvm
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
described() { at "$1" ferry inspect "$2" | jq -r "$3"; }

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
check "to the kernel that it had there" [ "$(described a booted .kernel)" = "$work/kernel" ]
at a ferry kill booted >/dev/null

# ---- other machines ----
at b run taken idle >/dev/null
at b ferry kill taken >/dev/null
cp "$work/b/.machines/taken/description.json" "$work/before"
at a run taken idle >/dev/null
admit b
says "no machine replaces a stopped one with its name" 1 "*already a machine named 'taken'*" move a taken
receive b
says "nor does one with a terminal" 1 "*already a machine named 'taken'*" move a taken
check "the stopped one is as it was" cmp "$work/before" "$work/b/.machines/taken/description.json"
at a run twice idle >/dev/null
admit b
check "a machine migrates" move a twice
at a ferry start --force twice >/dev/null
at a ferry kill twice >/dev/null
admit a
says "it doesn't replace a copy that has run since" 1 "*may be newer*" move b twice

# ---- disks ----
mkdir "$work/shared" "$work/new"
truncate -s 16M "$work/shared/disk" "$work/secret"
at a run linked idle --disk "$work/shared/disk" >/dev/null
admit b
check "a machine migrates with a disk that both hosts reach" move a linked
at b ferry kill linked >/dev/null
mv "$work/shared/disk" "$work/shared/other"
ln -s "$work/secret" "$work/shared/disk"
says "a link that replaces the disk isn't followed" 1 "*shared/disk' can't be opened*" at b ferry start linked

truncate -s 16M "$work/large"
truncate -s 1M "$work/new/large-disk.img"
at a run large idle --disk "$work/large" >/dev/null
admit b --new-disks "$work/new"
says "an existing disk isn't used for a new one" 1 "*there is a disk *large-disk.img' here already*" \
    move a large --disks copy
check "nor enlarged" [ "$(stat -c %s "$work/new/large-disk.img")" = 1048576 ]

# An operator of a cluster may only use files below one directory.
mkdir "$work/operators" "$work/outside"
ln -s "$work/outside" "$work/operators/link"
truncate -s 1M "$work/fixed"
at a run confined idle --disk "$work/fixed,ro" >/dev/null
described a confined ".disks[0].path = \"$work/operators//.//link/disk\"" >"$work/config"
admit b --config "$work/config" --lease "uuid=$(described a confined .uuid),epoch=1,deadline=none,new-disks=1"
says "a new disk isn't made through a link" 1 "*making the disk*" move a confined --disks copy
check "nothing is made outside" [ -z "$(ls -A "$work/outside")" ]
finish
