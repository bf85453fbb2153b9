#!/bin/sh
# test: check kvm namespaces leases
# The target of a migration leaves, is drained, can't start the machine, or can't be reached. It is behind NAT.
failure_points=yes
. tests/lib/hosts.sh
lease_times="--lease 12s --deadline 10s --stop 500ms --renew 1s"

for i in 1 2 3; do
    mkdir "$work/near$i"
    facts "$i" --host-pool "near=$work/near$i,local"
done
hosts_start 1 && network_add 2 && network_add 3 || exit 1
members=3
# Host 3 is behind NAT: it doesn't have the address at which the others reach it.
facts 3 --host-pool "near=$work/near3,local" --advertise-client "$subnet.103:7001"
for i in 1 2 3; do
    ip netns exec "$net-$i" nft "add table ip cloud; add chain ip cloud out { type nat hook output priority -100; };
        add rule ip cloud out ip daddr $subnet.103 dnat to $subnet.3"
done
for i in 2 3; do
    host_boot "$i" --role learner --join "$(on 1 cluster token --quiet)@$(member_address 1)"
done
require "three hosts form a cluster" await hosts_alive 3

create() { on 1 vm create "$@" --wait --kernel "$guest" --append "test=idle pulse=500"; }
migrate_until() { # FAILURE-POINT of the source
    echo "$1:stop" >"$work/point2"
    quiet on 1 vm migrate --no-wait web --to h3 && await grep -q '^State:.T' "/proc/$(ferryd_pid 2)/status"
}
uuid=$(create web --memory 32M --host h2 --disk near:web.img,size=1M)
on 1 vm set web --any-host >/dev/null
pid=$(process_field "$uuid" 2 pid)
epoch=$(machine_field web epoch)

require "a migration comes up to its switch" migrate_until arbiter-before-done
check "its target can't leave the cluster" refuses "still has machines" on 3 cluster leave
echo damaged >"$work/near3/web.img.epoch"
echo arbiter-after-done:kill >"$work/point2"
ferryd_continue 2
is_returned() { [ "$(machine_field web "epoch > $epoch and .host == \"h2\"")" = true ]; }
check "a target that can't start the machine returns it" await is_returned
ferryd_kill 2
ferryd_start 2
is_resumed() { [ "$(process_field "$uuid" 2 "state + \" \" + (.pid | tostring)")" = "running $pid" ]; }
check "the source resumes it, also after a restart of ferryd" await is_resumed
rm -f "$work"/near3/web.img*

require "another migration is under way" migrate_until agent-before-switching
sent=$(grep -c ": migrating to 'h3'" "$work/log2")
check "a drain of its target waits for it" refuses "waiting for host 'h3' to drain" on 1 cluster drain h3 --wait --timeout 1s
ferryd_continue 2
check "and cancels it" quiet on 1 cluster drain h3 --wait
check "so the machine stays where it was" await is_resumed
check "and was never sent" test "$(grep -c ": migrating to 'h3'" "$work/log2")" = "$sent"
on 1 cluster undrain h3 >/dev/null

echo agent-receives:kill >"$work/point3"
create other --memory 16M --host h3 >/dev/null # so that the heartbeat keeps the lease
on 1 vm migrate --no-wait web --to h3 >/dev/null
migration_is() { [ "$(machine_field web migration.stage)" = "$1" ]; }
require "the target's ferryd crashes before it starts a receiver" await test ! -e "$work/point3"
check "the migration doesn't wait for it" await migration_is aborted
ferryd_kill 3
ferryd_start 3
await hosts_alive 3

# ---- a group ----
create db --memory 16M --host h3 >/dev/null && quiet on 1 vm set db --any-host
create app --memory 16M --with machine:db >/dev/null
create cache --memory 16M --with machine:app >/dev/null
group_is_on() { for name in db app cache; do machine_runs_with "$name" ".host == \"$1\"" || return; done; }
check "a member of a group migrates" quiet on 1 migrate app h1
check "and the others follow" await group_is_on h1
check "a drain of their host" quiet on 1 cluster drain h1 --wait
check "keeps them together" await group_is_on "$(machine_field db host)"
on 1 cluster undrain h1 >/dev/null
for name in db app cache; do on 1 kill "$name" >/dev/null; done

create large --memory 200M --host h1 >/dev/null
ip netns exec "$net-3" nft add rule inet cut in tcp dport 7100-7163 reject with tcp reset
says "a drain says that its best target can't be reached" 0 "*web: *h3*" on 1 cluster drain h2 --wait
check "and takes another one" await machine_runs_with web '.host == "h1"'
check "the unused receiver was ended" test "$(grep -c "kill the process" "$work/log3")" -lt 5
check "the empty host leaves" quiet on 2 cluster leave
has_no_fence() { on 1 vm events --once --since 1h --format json >"$work/events" && ! grep host-dead "$work/events"; }
check "without a fence" has_no_fence

check "no machine ran twice" check_traces
finish
