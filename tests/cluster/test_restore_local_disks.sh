#!/bin/sh
# test: check kvm namespaces leases
# A cluster is restored from a backup that is older than the migration of a local disk. The records then name the wrong
# host. The real disk is kept, and the operator learns where it is. So is a disk in a "local" pool that the hosts share.
# A third host stays lost, and its machine with shared disks starts when an operator has adopted their storage.
security=
. tests/lib/hosts.sh
lease_times="--lease 8s --deadline 7s --stop 500ms --renew 400ms"

mkdir "$work/nfs" "$work/all"
for i in 1 2; do
    mkdir "$work/own$i"
    facts "$i" --host-pool "own=$work/own$i,local" --host-pool "nfs=$work/nfs,local" --host-pool "all=$work/all"
done
facts 3 --host-pool "all=$work/all"
require "two hosts form a cluster" hosts_start 2 1
create() { # NAME [POOL]
    quiet on 1 vm create "$1" --wait --kernel "$guest" --append test=idle --memory 32M --host h2 --disk "${2:-own}:1M" &&
        quiet on 1 vm set "$1" --any-host
}
require "two machines have local disks" eval 'create db && create spare && quiet on 1 kill spare'
members=3
network_add 3
host_boot 3 --role learner --join "$(on 1 cluster token --quiet)@$(member_address 1)"
await hosts_alive 3
require "a third host has a machine with shared disks" quiet on 1 vm create mail --wait --kernel "$guest" --append test=idle \
    --memory 32M --host h3 --disk all:1M --disk "$shared/mail.img,size=1M"
quiet on 1 vm set mail --any-host
await machine_runs_with mail .deadline
require "a backup is made" on 1 cluster backup "$work/saved"
require "one of them migrates, with a snapshot" eval 'quiet on 1 snapshot db first && quiet on 1 migrate db h1'
disk=$work/own1/$(machine_field db 'description.disks[0].path[4:]')
printf newest | dd of="$disk" conv=notrunc 2>/dev/null

power_off 3
for i in 1 2; do
    daemons_kill "$i"
    mv "$work/data$i" "$work/old$i"
done
ferryd_start 1
require "the backup is restored" await on 1 cluster restore "$work/saved"
ferryd_start 2 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
require "the third host is declared dead" await on 1 cluster declare-dead h3 --yes
require "the machine fails on its former host" await status_warns "'db' is stuck: it keeps failing"

check "the status says how the lost host's machine can start" await status_warns "'mail'.*adopt-storage"
check "an operator adopts its pool" on 1 cluster adopt-storage h1 all
is_adopted() { on 1 cluster storage --host h1 | grep "all: *shared"; }
await is_adopted
invariant "which says nothing about its other pool" eval 'on 1 vm explain mail | grep -q "^h1.*not verified to share"'
check "and that pool" on 1 cluster adopt-storage h1 shared
check "then the machine starts" await machine_is mail running

check "the status says how to find the disk" status_warns "'db'.*ferry disk check --cluster"
says "and that command names the host" 1 "*db/disk0 on h1: the machine may have migrated here*" on 1 disk check --cluster
state_on() { on 1 disk ls --cluster --format json | jq -r ".[] | select(.name == \"db/disk0\" and .host == \"$1\") | .state"; }
check "the copy that was left behind isn't called current" test "$(state_on h2)" = old
check "the real disk can't be removed" refuses "'db' may still need" on 1 disk rm db/disk0 --host h1
check "nor its snapshots" refuses "'db' may still need" on 1 disk rm db/snapshots --host h1
check "nor the old copy, which the records name" refuses "'db' is using" on 1 disk rm db/disk0 --host h2
check "the host of the stopped machine isn't called lost" not eval 'on 1 why spare 2>&1 | grep "was lost"'
check "the machine starts where its disk is" eval 'quiet on 1 stop db && quiet on 1 set db --host h1 && quiet on 1 start db'
invariant "with its newest data" test "$(head -c 6 "$disk")" = newest

require "a stopped machine has its disk in the pool that the hosts share" eval 'create web nfs && quiet on 1 kill web'
says "the check doubts the other host's copy" 1 "*web/disk0 on h1: *may be the machine's actual disk*" on 1 disk check --cluster
check "which can't be outdated" refuses "'web' may still need" on 1 disk outdate web/disk0 --host h1
check "or removed" refuses "'web' may still need" on 1 disk rm web/disk0 --host h1
invariant "so the machine still starts" quiet on 1 start web
ferryd_kill 1 && ferryd_start 1 # which examines the pools immediately
check "the status names the pool" await status_warns "'h1' and 'h2' share pool 'nfs'.* local"
check "a migration doesn't call the disk a copy" refuses "same file as the source" on 1 migrate web h1
check "no machine ran twice" check_traces
finish
