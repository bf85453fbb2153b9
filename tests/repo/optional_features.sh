#!/bin/sh
# test: check kvm
# ferry builds without the headers of Ceph, sanlock and VNC, says so, and refuses these features.
. tests/lib/machine.sh

# A copy of the objects saves the build of all the rest.
mkdir -p "$work/build/obj" "$work/headers/rbd" "$work/headers/rfb" "$work/pool"
cp -a "$build/gen" "$work/build"
for folder in "$build"/obj/*; do
    [ "${folder##*/}" = tests ] || cp -a "$folder" "$work/build/obj"
done
for header in rbd/librbd.h sanlock.h rfb/rfb.h; do echo '#error missing' >"$work/headers/$header"; done
build_copy() { env -u MAKEFLAGS "$@" make -s B="$work/build" WERROR=1; }
says "the build says what it has left out" 0 "*built without: ceph sanlock vnc.*" \
    build_copy CPPFLAGS="-I$work/headers" LDFLAGS=-Wl,-rpath,/from/ldflags
passing || finish
check "LDFLAGS reach the linker" grep -q /from/ldflags "$work/build/ferry"
PATH=$work/build:$PATH

says "so does ferry version" 0 "ferry 0.*built without: ceph sanlock vnc" ferry version
says "and ferry doctor" 0 "*built without VNC*built without sanlock*" sh -c 'ferry doctor; true'
says "a Ceph disk is refused" 1 "*built without ceph*librbd-dev*" run ceph idle --disk rbd:pool/one
truncate -s 1M "$work/pool/disk" "$work/pool/ferry-lockspace"
says "a shared disk isn't used without its lease" 1 "*built without sanlock*libsanlock-dev*" run shared idle \
    --disk "$work/pool/disk" --lease uuid=6f1c2a10-5d3e-4b6a-9c77-0123456789ab,epoch=1,deadline=9000000000000000000,new-disks
require "other machines run" run pc idle --screen
says "a viewer is refused" 1 "*built without vnc*libvncserver-dev*" timeout 60 ferry screen pc --socket "$work/vnc"

check "the next build finds headers that were installed meanwhile" build_copy
says "and has all features" 0 "ferry 0.*)" ferry version
finish
