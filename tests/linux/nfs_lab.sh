#!/bin/sh
# test: soak lab
# A machine's whole life, disks with a base image, and a cluster's proofs, on an NFS server.
# Runs itself in the lab, which has the kernel's server.

if [ "$1" != inside ]; then
    server=$(scripts/debian-package nfs-kernel-server)/usr/sbin || exit
    exec scripts/lab --timeout 900 --file "$server/exportfs:build/nfs/exportfs" --file "$server/rpc.mountd:build/nfs/rpc.mountd" \
        --file "$server/rpc.nfsd:build/nfs/rpc.nfsd" --file /etc/netconfig -- sh tests/linux/nfs_lab.sh inside
fi

# One directory, by version 4.2 of the protocol, which needs no other servers.
serve() {
    modprobe nfsd && modprobe nfsv4 || return
    mkdir -p /srv/disks /var/lib/nfs/v4recovery /run/rpc_pipefs
    mount -t tmpfs disks /srv/disks
    mount -t nfsd nfsd /proc/fs/nfsd
    # Until then the server waits for clients of its last run.
    echo 10 >/proc/fs/nfsd/nfsv4leasetime
    echo 10 >/proc/fs/nfsd/nfsv4gracetime
    echo '/srv/disks *(rw,sync,no_root_squash,no_subtree_check,insecure,fsid=0)' >/etc/exports
    echo 'nfs 2049/tcp' >>/etc/services
    touch /var/lib/nfs/etab /var/lib/nfs/rmtab
    PATH=$PWD/build/nfs:$PATH
    exportfs -a && rpc.mountd --no-nfs-version 3 && rpc.nfsd --no-nfs-version 3 --no-udp 2
}
attach() { mkdir -p "$1" && mount -t nfs4 -o "vers=4.2,addr=127.0.0.1,clientaddr=127.0.0.1$2" 127.0.0.1:/ "$1"; }

# Each mount has caches and locks of its own, as a host has. The third host is the server itself, and then has a copy.
prove() (
    . tests/lib/hosts.sh
    mkdir /srv/disks/pool "$work/copy"
    attach "$work/nfs1" ,nosharecache && attach "$work/nfs2" ,nosharecache || exit
    at_exit 'umount -l "$work/nfs1" "$work/nfs2"'
    facts 1 --host-pool "data=$work/nfs1/pool"
    facts 2 --host-pool "data=$work/nfs2/pool"
    facts 3 --host-pool data=/srv/disks/pool
    require "three hosts form a cluster" hosts_start 3
    has_states() { [ "$(on 1 cluster storage --format json | jq -r '[.[] | select(.storage == "data:") | .state] | join(" ")')" = "$1" ]; }
    require "a machine gets a disk on NFS" quiet on 1 vm create db --wait --timeout 200s --kernel "$guest" --append test=idle \
        --memory 32M --host h1 --disk data:1M
    check "all hosts prove the pool" await has_states "shared shared shared"
    quiet on 1 vm set db --any-host
    cp -a /srv/disks/pool/. "$work/copy"
    ferryd_kill 3
    facts 3 --host-pool "data=$work/copy"
    ferryd_start 3
    check "a host that has shared the storage does not accept a copy" await has_states "shared shared missing"
    await machine_runs_with db .deadline
    power_off 1
    check "the machine fails over to the other client of the server" await machine_runs_with db '.host == "h2"' 2
    finish
)

serve && prove && attach /tmp || exit
tests/machine/disks/network_storage.sh mounted && exec tests/machine/devices/overlay.sh
