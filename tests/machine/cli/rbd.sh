#!/bin/sh
# test: quick
# Disks of Ceph where there is no librbd or no cluster. The tests with a cluster: tests/machine/devices/rbd_soak.sh.
. tests/lib/machine.sh

run_with() { ferry run --name m --detach --kernel "$0" --memory 32M --disk "$1"; }
# A library that can't be loaded hides the one of the system.
mkdir "$work/lib"
: >"$work/lib/librbd.so.1"
LD_LIBRARY_PATH=$work/lib says "without librbd it names the package" 1 "*apt-get install librbd1*" run_with rbd:fast/one
CEPH_CONF=$work/none says "without a configuration it names the file" 1 "*read Ceph configuration '$work/none'*" run_with rbd:fast/one
says "an address has a pool and an image" 2 "*rbd:?USER@?POOL?/NAMESPACE?/IMAGE*" run_with rbd:one
says "an image has its size from Ceph" 2 "*size=*only supported for files*" run_with rbd:fast/one,size=1G
finish
