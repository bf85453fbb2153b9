#!/bin/sh
# test: check kvm namespaces leases
# Only one copy of a disk in a local pool ever counts, wherever a migration is cut, and whichever host an operator names.
failure_points=yes
. tests/lib/hosts.sh

for i in 1 2 3; do
    mkdir "$work/near$i"
    facts "$i" --host-pool "near=$work/near$i,local"
done
# Only h1 votes, so that both others can fail.
hosts_start 1 && network_add 2 && network_add 3 || exit 1
join() { host_boot "$1" --role "$2" --join "$(on 1 cluster token --quiet)@$(member_address 1)"; }
members=3
join 2 client
join 3 member
require "three hosts form a cluster" await hosts_alive 3

runs_on() { machine_runs_with web ".host == \"$1\""; }
why() { machine_field web reason | grep -q "$1"; }
declare_dead() { await on 1 cluster declare-dead "$1" --yes >/dev/null 2>&1; }
has_no_copy() { [ ! -e "$work/near$1/web.img" ] && [ ! -e "$work/near$1/web.img.epoch" ]; }
# Stops the ferryd of the source there. Both copies are complete by then.
migrate_until() { # POINT FROM TO [OPTION]
    echo "$1:stop" >"$work/point$2"
    on 1 vm migrate --no-wait web --to "h$3" $4 >/dev/null && await test ! -e "$work/point$2"
}
# The operator names a host, which must not start the machine. Then the machine is stopped.
is_refused_on() { # HOST
    on 1 vm set web --host "$1" >/dev/null && await why "is stale: the disk migrated"
    refused=$?
    on 1 vm stop web --wait >/dev/null 2>&1
    on 1 vm set web --any-host >/dev/null
    on 1 vm start --no-wait web >/dev/null
    return "$refused"
}

on 1 vm create web --wait --kernel "$guest" --append test=idle --memory 64M --host h2 \
    --disk near:web.img,size=4M >"$work/output" 2>&1
on 1 vm set web --any-host >/dev/null

check "a migration comes up to its switch" migrate_until arbiter-before-done 2 3
power_off 2
check "the source is lost, and the status warns of its disks" await status_warns "'web' is stuck: .*only on host 'h2', which is down"
declare_dead h2
check "the target doesn't use the copy that was given up" is_refused_on h3
check "but keeps it, since there may be no other" test -e "$work/near3/web.img"
host_boot 2
check "the machine runs when its own host is back" await runs_on h2
check "and then that copy is removed" await has_no_copy 3

check "another migration switches" migrate_until arbiter-after-done 2 3
power_off 2
check "and the machine runs on the target, though the source is lost" await runs_on h3
power_off 3
declare_dead h3
host_boot 2
check "the source's copy doesn't count when the target is lost, too" is_refused_on h2
host_boot 3
check "the machine runs when the target is back" await runs_on h3
check "and the source removes its copy" await has_no_copy 2

power_off 3
declare_dead h3
mv "$work/near3" "$work/backup"
rm -rf "$work/data3"
mkdir "$work/near3"
join 3 member
check "the status warns of a host that was installed anew" await status_warns "'web' is stuck: .*only on host 'h3', which was reinstalled"
check "the machine doesn't start with an empty disk" await why "open disk image '.*web.img'"
cp "$work/backup"/* "$work/near2"
on 1 vm stop web --wait >/dev/null 2>&1
on 1 vm set web --host h2 >/dev/null
on 1 vm start --no-wait web >/dev/null
check "an operator starts it from a backup, on another host" await runs_on h2
is_quiet() { ! status_warns "only on host"; }
check "which ends the warning" await is_quiet

# An offline migration is cut. The guest doesn't run in it, so the machine can have UEFI on each host.
on 1 vm stop web --wait >/dev/null
on 1 vm set web --any-host >/dev/null
uefi=$(ls /usr/share/OVMF/OVMF_CODE_4M.fd 2>/dev/null)
[ -z "$uefi" ] || on 1 cluster api vm.set name=web "revision=$(machine_field web revision)" 'next={"kernel": null, "append": null, "firmware": "uefi",
    "firmware_vars": "near:web.vars", "memory": 134217728, "force": true}' >"$work/output" 2>&1
check "an offline migration comes up to its switch" migrate_until arbiter-before-done 2 3 --offline
[ -z "$uefi" ] || check "the target has the UEFI variables by then" cmp "$work/near2/web.vars" "$work/near3/web.vars"
check "the machine counts as stopped meanwhile" machine_is web stopped
check "and can't be resumed" refuses "isn't running.*stopped" on 1 vm resume web
power_off 2
host_boot 2
check "when the source fails, the next try replaces the target's copy" await quiet on 1 vm migrate web --offline --to h3 --wait

if [ -n "$uefi" ]; then
    moves() { on 1 vm migrate web --offline --to "$1" --wait; }
    cp /usr/share/OVMF/OVMF_VARS_4M.fd "$work/near1/web.vars"
    for i in 1 2; do echo mine 1<>"$work/near$i/web.vars"; done
    check "unknown UEFI variables aren't overwritten" await refuses "may belong to another machine" moves h1
    check "nor those that were edited" await refuses "modified after the machine migrated" moves h2
    for i in 1 2; do says "the file on h$i stays" 0 mine head -n 1 "$work/near$i/web.vars"; done
    rm "$work/near2/web.vars"
    check "without that file, the machine migrates" await quiet moves h2
    check "and returns to the variables that it has left" await quiet moves h3
fi

check "no machine ran twice" check_traces
passing || { sed 's/^/# /' "$work/output"; on 1 vm ls | sed 's/^/# /'; }
finish
