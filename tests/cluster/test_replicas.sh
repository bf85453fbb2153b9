#!/bin/sh
# test: check kvm namespaces leases
# Failover to a replica: when it's automatic, when a person has to decide, and what happens to the old host's disks.
security=
. tests/lib/hosts.sh
. tests/lib/replicas.sh
lease_seconds=6 lease_times="--lease 6s --deadline 5s --stop 500ms --renew 400ms" # long enough for a busy computer
echo --metrics 10.77.0.1:9100 >>"$work/facts1"
require "two hosts and a witness form a cluster" replica_hosts_start
is_fenced() { status_warns "host 'h$1'.*lost its lease" 3; }
lost_disks() { (cd "$work/ssd$1" && ls -d ./*.lost-*[0-9] 2>/dev/null) | sed 's,^\./,,'; }
# The store's ports stay open. Otherwise one host might be fenced just before the other one is lost.
cut_replication() { ip netns exec "$net-1" nft add rule inet cut in ip saddr 10.77.0.2 tcp dport != 7000-7001 tcp sport != 7000-7001 drop; }
has_written() { [ "$(records_field db wrote wrote)" -gt "$1" ]; }

require "a replicated machine runs" create_writer db "" --replica auto --max-loss 9s
require "its replica becomes current" await replica_is db current h2
says "the list shows the lag" 0 "*REPLICA*h2, * s*" on 3 vm ls
says "ferry info names the possible loss" 0 "*can lose up to 9s*" on 3 info db
says "so do the metrics" 0 "*ferry_replica_lag_seconds{*" hub curl -s http://10.77.0.1:9100/metrics
says "a running machine can't start from its replica" 1 "*still assigned*ferry migrate*" on 3 start db --from-replica --yes

# ---- an automatic failover ----
await has_written 100
await replica_is db current h2
power_off 1
(cd "$work/ssd1" && cat db-???????? | cksum) >"$work/sum"
require "the machine fails over" await runs_on db h2
invariant "with a consistent prefix of its records" await found_records db 1
check "the status says that it's now unprotected" await status_warns "'db'.*can't fail over" 3
host_boot 1
require "the old host takes over the replica" await replica_is db current h1
invariant "and keeps its old disks unchanged" test "$(cd "$work/ssd1" && lost_disks 1 | xargs cat | cksum)" = "$(cat "$work/sum")"
check "which the status reports" await status_warns "ferry disk rm --host h1 ssd:db-.*lost" 3
on 3 prune --yes >/dev/null 2>&1
check "prune leaves them" test "$(lost_disks 1 | wc -l)" = 2
for disk in $(lost_disks 1); do quiet on 3 disk rm --host h1 "ssd:$disk"; done
check "a person deletes them" test -z "$(lost_disks 1)"

# ---- a replica that is behind ----
cut_replication
require "an unreachable replica leaves the machine unprotected" await replica_is db behind h1
check "the status says why" await status_warns "'db'.*behind: .*host 'h1'" 3
check "but its guest keeps writing" await has_written $(($(records_field db wrote wrote) + 100))
power_off 2
heal
require "its host is lost" await is_fenced 2
says "the replica can't start while the old process may be running" 1 "*may still be running*declare-dead*" \
    on 3 start db --from-replica --yes
check "a person declares it dead" quiet on 3 vm declare-dead db --yes
says "a plain start doesn't use the replica" 1 "*--from-replica*" on 3 start db --timeout 2s
says "a manual failover shows the loss, and asks" 1 "*as of 2*will lose*--yes*" on 3 start db --from-replica
invariant "nothing has started so far" machine_is db pending 3
host_boot 2
require "if the old host returns first, it runs the machine" await runs_on db h2
invariant "with all of its records" test -z "$(lost_disks 2)"
require "the replica catches up" await replica_is db current h1

cut_replication
await replica_is db behind h1
power_off 2
heal
await is_fenced 2
quiet on 3 vm declare-dead db --yes
check "a person accepts the loss" quiet on 3 start db --from-replica --yes
check "and the machine starts from the replica" await runs_on db h1
invariant "which is consistent" await found_records db 1
host_boot 2
require "the roles have swapped again" await replica_is db current h2

# ---- machines that are removed before their old host returns ----
require "a machine is running, and another is stopped" eval 'create_writer busy "" --replica h1 && create_writer idle "" --replica h1 &&
    quiet on 3 snapshot busy one && quiet on 3 snapshot idle one &&
    quiet on 3 stop idle && await replica_is idle exact h1'
require "a third one is running, too" eval 'create_writer wiped "" --replica h1 && await replica_is wiped current h1 &&
    await replica_is busy current h1'
power_off 2
require "they fail over" eval 'await runs_on busy h1 && await runs_on wiped h1 && quiet on 3 start idle && runs_on idle h1'
require "and are removed" eval 'quiet on 3 rm --force --yes busy && quiet on 3 rm --force --yes idle &&
    quiet on 3 vm kill wiped && quiet on 3 vm rm --all-disks --yes wiped'
host_boot 2
check "the old host deletes the disks that had no unsent writes" await eval '! ls "$work/ssd2" | grep ^idle-'
check "and reports the others" await status_warns "ferry disk rm --host h2 ssd:busy-.*lost" 3
invariant "whose snapshots it keeps" ls "$work"/ssd2/busy-*.ferry-*/snapshots/one
check "but --all-disks deletes diverged disks, too" await eval '! ls "$work/ssd2" | grep ^wiped-'
require "the remaining machine is protected again" await replica_is db current h2

# ---- a stopped machine ----
require "another machine has a disk that its user named" create_writer mail "" --replica h2 --disk ssd:mail.img,size=1M
quiet on 3 stop mail && await replica_is mail exact h2
echo initrd >"$work/ssd1/initrd"
create_writer old "" --replica h2 --initrd ssd:initrd && quiet on 3 stop old && await replica_is old exact h2
quiet on 3 stop db
require "a stopped machine gets a last update" await replica_is db exact h2
invariant "after which both copies are identical" await replica_matches db
power_off 1
await is_fenced 1
check "so a plain start can use the replica" eval 'quiet on 3 start db && runs_on db h2'
cp "$work/ssd1/testguest.elf" "$work/ssd2/kernel"
check "a new machine doesn't need the lost host's copy of a read-only file" \
    quiet on 2 vm create new --stopped --kernel ssd:kernel --disk ssd:1M --replica auto
mv "$work/ssd2/initrd" "$work/initrd"
says "a failover that lacks a boot file is rejected in advance" 1 "*doesn't include 'initrd'*" on 3 start old --from-replica --yes
mv "$work/initrd" "$work/ssd2/initrd"
state=$work/ssd2/.replicas/$(machine_field old uuid 3)/state
jq '.epoch -= 1' "$state" >"$work/state" && cp "$work/state" "$state" # as if the pool had been restored from a backup
on 3 start old --from-replica --yes --timeout 1s >/dev/null 2>&1
invariant "an older replica doesn't pass for an exact one" await status_warns "'old'.*older than the cluster expected" 3
quiet on 3 stop old
says "but a person can accept the loss" 0 "*will lose all writes*" on 3 start old --from-replica --yes
quiet on 3 vm kill old && quiet on 3 vm rm old --yes
says "a deletion that would keep that disk doesn't destroy its only copy" 1 "*its replica would be deleted*" on 3 vm rm mail --yes
check "unless the replica is given up" eval 'quiet on 3 set mail --replica off && quiet on 3 vm rm mail --yes'
check "a machine whose second host is removed can still be changed" eval 'quiet on 3 cluster remove h1 && quiet on 3 set db --memory 48M'
invariant "no machine ran twice" check_traces
finish
