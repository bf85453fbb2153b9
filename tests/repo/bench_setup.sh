#!/bin/sh
# test: quick
# A case of the benchmarks installs and builds only what it needs.
. tests/lib/test.sh

# needs CASE WHAT: a package or program
needs() {
    { scripts/setup --list bench "$1" | sed 's/:.*//' && make -n bench CASE="$1" | grep -v 'tests/performance/run'; } | grep "$2" >/dev/null
}

check "all cases need etcd" sh -c 'scripts/setup --list bench | grep -q ^etcd-server:'
check "start needs no etcd" not needs start etcd-server
check "no libvirt" not needs start libvirt
check "and no load generator" not needs start store_load
check "store-put-1 needs etcd" needs store-put-1 etcd-server
check "so do all of the store's" needs 'store-*' store_load
check "virsh-start needs libvirt" needs virsh-start libvirt-daemon
check "the published cases need the load generator" needs published store_load
finish
