#!/bin/sh
# test: check kvm namespaces leases
# A replica includes the contents of its base image, so it's protected when the base's pool is gone, and a
# failover doesn't wait for that pool.
security=
. tests/lib/hosts.sh
. tests/lib/replicas.sh
lease_seconds=8 lease_times="--lease 8s --deadline 7s --stop 500ms --renew 400ms" # long enough for a busy computer
[ -w /dev/fuse ] || skip_all "storage that hangs" "no permission to open /dev/fuse"
mkdir "$work/exported" "$work/nas"
yes base | head -c 2M >"$work/exported/base.img"
env -u LD_PRELOAD bindfs -f "$work/exported" "$work/nas" 2>/dev/null &
server=$!
at_exit "kill -KILL $server; umount -l $work/nas"
await mountpoint -q "$work/nas"
for i in 1 2; do echo "--host-pool nas=$work/nas" >>"$work/facts$i"; done
require "two hosts and a witness form a cluster" replica_hosts_start
require "an overlay has its base on a file server" eval 'create_writer db "" --replica h2 --disk ssd:thin.img,base=nas:base.img &&
    await replica_is db current h2'

# ---- a pool that is removed from the holder's configuration ----
require "it's stopped" eval 'quiet on 3 stop db && await replica_is db exact h2'
cp "$work/facts1" "$work/all-facts"
restart_without() { grep -v "$1=" "$work/all-facts" >"$work/facts1" && ferryd_kill 1 && ferryd_start 1; } # POOL
restart_without nas
await eval 'on 3 disk check --cluster | grep "pool with its base"'
says "without the base's pool, the replica is protected" 1 "*only copy of disk2*pool with its base*" on 3 set db --replica off
restart_without ssd
await eval '! on 3 cluster storage | grep "^h1 .*ssd:"'
says "it's also protected without the disk's own pool" 1 "*only copy of disk0*pool is missing*" on 3 set db --replica off
says "--force must apply to one thing" 2 "*ambiguous*" on 3 set db --replica off --remove disk1 --force
restart_without nothing
require "it starts again" eval 'await quiet on 3 start db && await replica_is db current h2'

# ---- a replica's host that can't see a shared ISO ----
head -c 1M /dev/zero >"$work/exported/cd.iso"
require "a stopped machine has an ISO on the file server" eval 'create_writer cd "" --replica h2 --disk nas:cd.iso,ro &&
    quiet on 3 stop cd && await replica_is cd exact h2'
rm "$work/nas/cd.iso"
says "without it, the machine doesn't move to its replica" 1 "*disk2*pool is missing*" on 3 start cd --from-replica --yes
quiet on 3 vm rm cd --yes --wait

# ---- a file server that hangs ----
require "another machine doesn't use that server" eval 'create_writer mail "" --replica h2 && await replica_is mail current h2'
kill -STOP "$server"
check "its replica can be turned off while the server hangs" quiet on 3 set mail --replica off
check "the status explains why the first machine's replica is behind" await status_warns "'db'.*base images isn't responding" 3
kill -CONT "$server"
require "it catches up" await replica_is db current h2
kill -STOP "$server"
power_off 1
check "the first machine fails over" await runs_on db h2
check "without waiting for a search for old copies" not grep "cannot delete old disk copies" "$work/log2"
invariant "with the base's contents" cmp "$work/exported/base.img" "$work/ssd2/thin.img"
finish
