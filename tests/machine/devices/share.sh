#!/bin/sh
# test: quick kvm
# Shared folders from outside: what is refused, and that virtiofsd comes and goes with the machine. The guest doesn't use them.
. tests/lib/machine.sh

mkdir "$work/folder"
has_share() { ferry inspect "$1" | jq -e ".shares | map(del(.slot)) == [{path: \"$work/folder\", tag: \"share0\", mount: \"/srv\", read_only: true}]"; }
# Other tests have their own virtiofsd. This one's has the environment of this test.
serves() {
    for process in $(pgrep -f 'virtiofsd --fd'); do
        grep -q "$work" "/proc/$process/environ" && return
    done
    return 1
}
makes_no_devices() {
    for process in $(pgrep -f 'virtiofsd --fd'); do
        grep -q "$work" "/proc/$process/environ" || continue
        rights=$(sed -n 's/^CapEff:\s*/0x/p' "/proc/$process/status")
        [ $((rights >> 27 & 1)) = 0 ] || return 1 # CAP_MKNOD
    done
}
has_exited() { ! serves; }

says "a missing folder" 1 "*cannot share '/nowhere': *No such file*" run missing hello --share /nowhere
says "an unknown option" 2 "*unknown option 'rw'*" run missing hello --share "$work/folder,rw"
check "a machine with a folder starts" run sh idle --share "$work/folder:/srv,ro"
check "its description has the folder" has_share sh
check "virtiofsd runs" serves
check "without the right to make device files" await makes_no_devices
says "a snapshot is refused" 1 "*snapshot the machine*shared folder '$work/folder'*ferry stop sh" ferry snapshot sh "$work/snapshot"
says "and a migration" 1 "*migrate the machine: shared folder '$work/folder'*set --remove*" ferry migrate sh "tcp://127.0.0.1:9"
check "the machine ends" ferry kill sh
check "and virtiofsd with it" await has_exited
finish
