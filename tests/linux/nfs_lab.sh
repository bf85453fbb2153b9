#!/bin/sh
# test: soak lab
# A machine's whole life, and disks with a base image, on an NFS server. Runs itself in the lab, which has the kernel's server.

if [ "$1" != inside ]; then
    server=$(scripts/debian-package nfs-kernel-server)/usr/sbin || exit
    exec scripts/lab --timeout 500 --file "$server/exportfs:build/nfs/exportfs" --file "$server/rpc.mountd:build/nfs/rpc.mountd" \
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
serve && mount -t nfs4 -o vers=4.2,addr=127.0.0.1,clientaddr=127.0.0.1 127.0.0.1:/ /tmp || exit
tests/machine/disks/network_storage.sh mounted && exec tests/machine/devices/overlay.sh
