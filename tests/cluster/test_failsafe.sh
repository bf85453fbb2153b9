#!/bin/sh
# test: check kvm namespaces leases
# The failsafe mode: etcd is down, and machines continue while all hosts confirm each other. When one host is
# silent, they stop in time.
security=
FERRY_TEST_STORE=etcd
. tests/lib/hosts.sh
deadline_seconds=8 # the default, so that a slow test machine doesn't miss it

mkdir -p "$work/traces"
network_start 3
members=3
for one in 1 2 3; do
    etcd_start "$one"
done
host_boot 1
creates() {
    on 1 cluster init --store "$(etcd_place)" >/dev/null 2>&1
}
check "a cluster is created in etcd" await creates
for one in 2 3; do
    host_boot "$one" --join "$(on 1 cluster token --quiet)@$(member_address 1)"
done
check "three hosts are alive" await hosts_alive 3
shows_mode() {
    on 2 cluster status | grep -q "^failsafe  on"
}
check "the status shows the mode" shows_mode
on 1 vm create web --wait --host h2 --kernel "$guest" --append "test=idle" --memory 16M --restart always >/dev/null
on 1 vm set web --any-host >/dev/null
await machine_runs_with web .deadline
check "a machine runs" await machine_is web running

# Without the store its host answers for the machine.
state_is() { # STATE
    [ "$("$ferry" ps --all --format json --runtime-dir "$work/run2" | jq -r '.[0].state')" = "$1" ]
}
uptime_ms() {
    awk '{ print int($1 * 1000) }' /proc/uptime
}
is_later() { # MS
    [ "$(uptime_ms)" -gt "$1" ]
}
etcd_kill 1
etcd_kill 2
etcd_kill 3
without_store=$(uptime_ms)
check "h2 runs its machine on confirmations" await grep -q "every possible failover host confirmed" "$work/log2"
status_says_so() {
    on 2 cluster status >"$work/status"
    [ $? = 3 ] && grep -q "active: machines on 'h2' keep running" "$work/status" &&
        [ "$(on 2 cluster status --format json | jq "[.on_confirmations, .machines]" -c)" = "[true,1]" ]
}
check "and the status says so" await status_says_so
check "also about a machine" refuses "is in failsafe mode" on 2 vm explain web
await is_later $((without_store + 2500 * deadline_seconds))
check "long after its deadline the machine runs" state_is running

daemons_stop 3
check "one host is silent, and the machine stops" await state_is lease-lost
daemons_continue 3
for one in 1 2 3; do
    etcd_start "$one"
done
check "the store is back, and so is the machine" await machine_is web running
answers_again() {
    on 2 cluster status --format json | jq -e ".on_confirmations == false" >/dev/null
}
check "the status has it" await answers_again
check "the mode can be switched off" on 1 cluster set --failsafe off

# A copy of a host's data is used in the same boot, as by a second container on its computer.
mkdir "$work/data4"
mount -t tmpfs -o size=1m tmpfs "$work/data4"
cp -a "$work/data2/." "$work/data4"
network_add 4
members=4
boot_of_both=boot-2-$(cat "$work/boot2")
host_boot 4 --name h2 --boot-id "$boot_of_both"
check "of two processes that are one host, the second is refused" await grep -qs "another system is running as host" "$work/log4"
names_copy() { on 1 cluster status 2>&1 | grep -q "duplicate of h2"; }
check "the cluster names it" await names_copy
check "the machine runs on" state_is running

power_off 2
ferryd_kill 4
rm "$work/data4/computer"
ferryd_start 4 --name h2 --boot-id "$boot_of_both"
check "a person decides that the copy is the host" await grep -qs "registered as host 'h2'" "$work/log4"
restarts() { grep -qs "machine web .*starting" "$work"/log[134] && machine_is web running; }
check "and the machine starts again" await restarts
dd if=/dev/zero of="$work/data4/all" bs=4k 2>/dev/null
ferryd_kill 4
: >"$work/log4"
ferryd_start 4 --name h2 --boot-id "$boot_of_both"
check "a host with a full disk starts" await grep -qs "registered as host 'h2'" "$work/log4"
check "it never ran twice" check_traces
finish
