#!/bin/sh
# test: quick kvm
# Clones and their templates. The model of disks checks the contents of their disks.
. tests/lib/migration.sh
use_fake_ssh
FERRY_RUNTIME_DIR=$work/a
machines=$work/a/.machines

distinct() { for name in web web-1 web-2 web-3; do ferry inspect $name; done | jq -s "map($1) | unique | length"; }
maps_template() { grep -q '/state' "/proc/$(ferry ps --format json | jq ".[] | select(.name == \"$1\") | .pid")/maps"; }
remove() { ferry kill "$@" && ferry rm "$@"; }
has_pattern() { cp "$work/parts.web" "$work/parts.$2" && moves_on "$1" "$2" && at "$1" ferry pause "$2" && pattern_holds "$1" "$2"; }

head -c 300K /dev/urandom >"$work/disk"
require "a machine runs" run web "pattern size=64K rate=1" --disk "$work/disk,format=raw" --vsock "cid=3,socket=$work/vsock"
find_parts a web
ferry pause web >/dev/null
read_pages a web >"$work/original"

# ---- a running machine ----
says "it gets clones, and a warning without ferry's program" 0 "web-1?web-2*same addresses*" ferry clone web -n 2
says "the next clone gets the next name" 0 '*"name":*"web-3"*' ferry clone web --preload --format json
says "each has its own UUID" 0 4 distinct .uuid
says "disk" 0 4 distinct '.disks[0].uuid'
says "and vsock socket" 0 4 distinct .vsock.socket
check "a clone continues with the memory" has_pattern a web-1
check "and doesn't boot" not grep -q "pattern ready" "$work/a/web-1/console.log"
read_pages a web >"$work/now"
check "the original sees none of its writes" cmp "$work/original" "$work/now"
check "a clone maps the template" maps_template web-2
check "but not with --preload" not maps_template web-3
check "nor does the original" not maps_template web
says "which has no snapshot" 0 "" snapshot_names a web
says "a name exists once" 1 "*'web-1' already exists*" ferry clone web --name web-1
says "an unknown machine" 1 "*machine 'nope' not found*" ferry clone nope
says "an unknown snapshot" 1 "*no snapshot named 'nope'*" ferry clone web/nope
remove web-2 web-3 >/dev/null 2>&1

if ferry inspect web-1 | jq -e '.disks[0].base' >/dev/null; then # with reflinks, no disk needs a template
    says "a template goes with its last clone" 0 web-1 templates '.[].used_by | join(" ")'
    id=$(templates '.[0].template')
    says "the inventory lists its disk" 0 "*$id/disk0 *template*web-1*" ferry disk ls
    ferry kill web-1 >/dev/null
    says "it stays for a stopped clone" 0 "Nothing to prune" ferry prune templates --yes
    mv "$machines/web-1/description.json" "$work"
    says "also if the clone's description is lost" 0 "Nothing to prune" ferry prune templates --yes
    mv "$work/description.json" "$machines/web-1"
    check "the clone starts again" ferry start web-1
fi
remove web-1 >/dev/null 2>&1

# ---- a snapshot ----
ferry snapshot web ready >/dev/null
both() {
    ferry clone web/ready --name t1 &
    ferry clone web/ready --name t2 --rm && wait $!
}
check "two commands clone a snapshot at once" both
says "and share one template" 0 web/ready templates '.[].source'
ferry kill t2 >/dev/null
check "--rm removes a clone" not test -e "$machines/t2"
check "a clone has snapshots" ferry snapshot t1 first
check "and migrates" ferry migrate t1 b --downtime 10s --vsock "cid=3,socket=$work/vsock.b"
ferry rm t1 2>/dev/null
says "the snapshot keeps its template" 0 web/ready templates '.[].source'
state=$(ferry disk ls --format json | jq -r '.[].path | select(endswith("/state"))')
chmod u+w "$state" && truncate -s 1M "$state"
check "a changed template isn't used" ferry clone web/ready --name t3
check "but replaced" not test -e "$state"
remove t3 >/dev/null 2>&1
mkdir "$work/vsock.x-2"
says "if one clone fails" 1 "*'x-2'*No clones were created*" ferry clone web/ready --name x -n 3
says "none is left" 0 web sh -c 'ferry ps -a --format json | jq -r ".[].name"'
ferry snapshot rm web ready --wait >/dev/null
says "the template goes with the snapshot" 0 0 templates length
check "the migrated clone needs no template" has_pattern b t1
check "nor does its snapshot" at b ferry restore t1 first --yes
check "which has the disk" cmp "$work/disk" "$(first_disk b t1)"

# ---- a stopped machine ----
ferry kill web >/dev/null
says "a stopped machine has no memory to preload" 1 "*--preload requires*memory*" ferry clone web --preload
says "and the refusal leaves nothing" 0 0 templates length
says "its clone boots" 0 "web-1?note*" ferry clone web
check "from the beginning" find_parts a web-1
ferry set web --net "socket=$work/wire,listen" >/dev/null 2>&1
says "a socket can't be shared" 1 "*net0*can't be shared*" ferry clone web
check "the original can go before its clone" ferry rm web
finish
