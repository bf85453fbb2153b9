#!/bin/sh
# test: check kvm namespaces leases
# A cluster is restored from a backup that is older than a failover. The records then name the host with the outdated
# disks, which have no mark that says so. This test follows the guide.
security=
. tests/lib/hosts.sh
. tests/lib/replicas.sh
lease_seconds=8 lease_times="--lease 8s --deadline 7s --stop 500ms --renew 400ms" # long enough for a busy computer
require "two hosts and a witness form a cluster" replica_hosts_start
require "one machine fails over automatically" create_writer db "" --replica h2
require "and another one doesn't" create_writer files "" --replica h2 --no-ha
await replica_is db current h2 && await replica_is files current h2
require "a backup is made" on 1 cluster backup "$work/saved"

power_off 1
require "the first machine fails over" await runs_on db h2
await records_field db found found >/dev/null
quiet on 3 stop db
disk=$(machine_field db 'description.disks[0].path[4:]' 3)
printf newest | dd of="$work/ssd2/$disk" bs=1 seek=8388000 conv=notrunc status=none
outdated=$(cksum <"$work/ssd1/$disk")

for i in 2 3; do daemons_kill "$i"; done
for i in 1 2 3; do mv "$work/data$i" "$work/old$i"; done
host_boot 1
require "the backup is restored" await on 1 cluster restore "$work/saved"
ferryd_start 2 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
ferryd_start 3 --role witness --join "$(on 1 cluster token --quiet)@$(member_address 1)"
check "the status says why the machine waits" await status_warns "'db'.*may predate a failover.*ferry disk check --cluster"
invariant "its outdated disk is unchanged" test "$(cksum <"$work/ssd1/$disk")" = "$outdated"
says "the check names the host with the newest disks" 1 "*db/disk0 on h2: the machine may have moved here*epoch*" on 1 disk check --cluster
check "and doesn't mistake a replica for them" not eval 'on 1 disk check --cluster 2>&1 | grep "files/disk0 on h2"'

quiet on 1 stop files
check "a machine that didn't fail over starts where it was" eval 'quiet on 1 start files --force && await replica_is files current h2'
check "and its replica is recognized" eval 'on 1 disk ls --cluster | grep "^files/disk0 *h2 *replica"'
quiet on 1 stop db
check "the other one starts on the named host" eval 'quiet on 1 set db --replica off --host h2 && quiet on 1 start db --force'
check "and is replicated again" eval 'quiet on 1 set db --any-host --replica auto && await replica_is db current h1'
invariant "with its newest data" grep -q newest "$work/ssd1/$disk"
invariant "the outdated disk is kept" test "$(cat "$work/ssd1/$disk".lost-*[0-9] | cksum)" = "$outdated"

# ---- the hosts swap roles after a backup, and the new holder is lost ----
require "a machine keeps its role" create_writer twin "" --replica h2
await replica_is twin current h2
require "another backup is made" on 1 cluster backup "$work/later"
require "before another machine is created" create_writer late "" --host h1
late=$(machine_field late uuid)
require "and the hosts swap roles" eval 'quiet on 1 migrate files h2 && await replica_is files current h1'
power_off 2
for i in 1 3; do daemons_kill "$i" && mv "$work/data$i" "$work/older$i"; done
ferryd_start 1
require "it's restored on the surviving host" await on 1 cluster restore "$work/later"
require "which rejoins" await hosts_alive 1
await quiet on 1 cluster declare-dead h2 --yes && quiet on 1 stop files
quiet on 1 stop twin
says "a machine that didn't swap can't claim its own disks as a replica" 1 "*on host 'h2', which is down*" \
    on 1 cluster api vm.start name=twin from_replica=true
check "the other one starts from its replica" eval 'quiet on 1 start files --from-replica --yes && machine_runs_with files ".host == \"h1\"" 1'
says "as the events confirm" 0 "*files is starting on h1 from its replica*" on 1 events --since 5m --once
check "the status reports the machine that the backup is missing" await status_warns "'h1' has a machine.*no record"
check "until it's stopped" eval 'quiet on 1 kill "$late" && await not status_warns "no record"'
invariant "no machine ran twice" check_traces
finish
