#!/bin/sh
# test: check kvm namespaces leases
# A cluster is restored while machines without a deadline run on. Since the backup, host 3 has joined, and a machine has left for
# paris, which is host 4. Host 5 is a new computer that takes the name of host 2.
security=
. tests/lib/hosts.sh
lease_times="--lease 5s --deadline 4s --stop 500ms --renew 1s"

facts 4 --host-dir "operator=$shared,ro"
require "two hosts form a cluster" hosts_start 2 1
members=5
for i in 3 4 5; do
    network_add "$i"
done
host_boot 4 --bootstrap
require "another cluster starts" await on 4 cluster init --lease 70s --deadline 60s
token() { echo "$(on 1 cluster token --quiet)@$(member_address 1)"; }
create() { on 1 vm create "$@" --wait --kernel "$guest" --append "test=idle pulse=500" --memory 32M; }
put_data_aside() { ferryd_kill "$1" && mv "$work/data$1" "$work/old$1"; }
missing_are() { [ "$(on 1 cluster status --format json | jq -r '.unreported | join(" ")')" = "$1" ]; }

db=$(create db --no-ha --host h2)
late=$(create late --no-ha --host h1)
create shop --host h1 >/dev/null
for name in db late shop; do
    on 1 vm set "$name" --any-host >/dev/null
done
require "a backup is made" on 1 cluster backup "$work/saved"
host_boot 3 --role learner --join "$(token)"
require "a machine migrates to a new host" await on 1 vm migrate late --to h3 --wait
mkdir "$work/data1/clusters"
on 4 cluster tenant set berlin --accept-from berlin --accept-kernels "$shared" >/dev/null
on 4 cluster client-certificate berlin --tenant berlin --read-only --out "$work/data1/clusters/paris" >/dev/null
require "and one to the other cluster" await on 1 vm migrate shop --to paris: --wait

for i in 1 2 3; do
    put_data_aside "$i"
done
ferryd_start 1
require "the backup is restored" await on 1 cluster restore "$work/saved"
check "the first host reports, and names the one that the backup lacks" await missing_are "h2 h3"
host_boot 5 --name h2 --role learner --join "$(token)"
check "a new computer joins under an old name" await grep -q "verify that this system was previously host 'h2'" "$work/log5"
ferryd_start 3 --role learner --join "$(token)"
check "that is no report, unlike the return of a host" await missing_are h2
check "which has ended its old machine" test -z "$(process_field "$late" 3 pid)"
check "the status says what to do" status_warns "declare-dead h2"
check "also about the other cluster" status_warns "(paris). Either copy clusters/"
cp -a "$work/old1/clusters" "$work/data1"
is_in_paris() { machine_field shop waits | grep -q "migrated to 'paris:' after the backup"; }
check "which then says that it has a machine" await is_in_paris
check "the machine of the missing host still runs only there" test "$(process_field "$db" 2 state) $(machine_field db state)" = "running pending"
power_off 2
check "an operator declares the old computer dead" quiet on 1 cluster declare-dead h2 --yes
check "then its machine starts" await machine_is db running
check "and the other one" await machine_is late running
check "the new computer stays" await hosts_alive 3
check "the machine that has left doesn't start" is_in_paris
check "and can be deleted" quiet on 1 vm delete shop --wait
check "no machine ran twice" check_traces
finish
