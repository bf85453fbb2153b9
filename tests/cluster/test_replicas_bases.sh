#!/bin/sh
# test: check kvm namespaces leases
# A replica includes the contents of its base image, so a failover doesn't wait for the base's storage.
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
require "another machine doesn't use that server" eval 'create_writer mail "" --replica h2 && await replica_is mail current h2'
kill -STOP "$server"
check "its replica can be turned off while the server hangs" quiet on 3 set mail --replica off
power_off 1
check "the first machine fails over" await runs_on db h2
invariant "with the base's contents" cmp "$work/exported/base.img" "$work/ssd2/thin.img"
finish
