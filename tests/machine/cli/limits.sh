#!/bin/sh
# test: quick kvm
# The programs that serve a machine can't take the host's memory, whatever a disk or a guest gives them.
. tests/lib/machine.sh

# has_limit PROGRAM: of the programs that this test's machine has started.
has_limit() {
    for pid in $(pgrep -x "$1"); do
        ls -l "/proc/$pid/fd" 2>/dev/null | grep -q "$work/disk.qcow2" || grep -qs "$work/folder" "/proc/$pid/mountinfo" || continue
        grep '^Max data size *2147483648 *2147483648' "/proc/$pid/limits"
        return
    done
    return 1
}
mkdir "$work/folder"
qemu-img create -q -f qcow2 "$work/disk.qcow2" 1M
require "a machine has a qcow2 disk and a shared folder" run web idle --disk "$work/disk.qcow2" --share "$work/folder"
check "qemu-nbd has a limit" has_limit qemu-nbd
check "and so has virtiofsd" has_limit virtiofsd
with_large_stacks() { (prlimit --pid "$(exec sh -c 'echo $PPID')" --stack=1073741824: && "$@"); }
qemu-img create -q -f qcow2 "$work/second.qcow2" 1M
check "a large \`ulimit -s\` doesn't use up the limit" with_large_stacks run second idle --disk "$work/second.qcow2"
finish
