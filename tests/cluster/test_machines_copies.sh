#!/bin/sh
# Only one copy of a disk in a local pool ever counts, wherever a migration is cut, and whichever host an operator names.
# needs: kvm
. "$(dirname "$0")/lib.sh"
failure_points=yes
. "$(dirname "$0")/hosts.sh"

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
if ! wait_until hosts_alive 3; then
    echo "not ok - three hosts form a cluster"
    show_logs
    exit 1
fi

runs_on() { machine_runs_with web ".host == \"$1\""; }
why() { machine_field web reason | grep -q "$1"; }
warns() { on 1 cluster status --format json | jq -r '.warnings[]' | grep -q "$1"; }
declare_dead() { wait_until on 1 cluster declare-dead "$1" --yes >/dev/null 2>&1; }
has_no_copy() { [ ! -e "$work/near$1/web.img" ] && [ ! -e "$work/near$1/web.img.epoch" ]; }
# Stops the ferryd of the source there. Both copies are complete by then.
migrate_until() { # POINT FROM TO [OPTION]
    echo "$1:stop" >"$work/point$2"
    on 1 vm migrate web --to "h$3" $4 >/dev/null && wait_until test ! -e "$work/point$2"
}
# The operator names a host, which must not start the machine. Then the machine is stopped.
is_refused_on() { # HOST
    on 1 vm set web --host "$1" >/dev/null && wait_until why "a migration has given up this copy"
    refused=$?
    on 1 vm stop web --wait >/dev/null 2>&1
    on 1 vm set web --any-host >/dev/null
    on 1 vm start web >/dev/null
    return "$refused"
}

on 1 vm create web --wait --kernel "$guest" --append test=idle --memory 64M --host h2 \
    --disk near:web.img,size=4M >"$work/output" 2>&1
on 1 vm set web --any-host >/dev/null

report "a migration comes up to its switch" migrate_until arbiter-before-done 2 3
power_off 2
check "the source is lost, and the status warns of its disks" warns "'h2' is dead, and has the only disks of 'web'"
declare_dead h2
report "the target doesn't use the copy that was given up" is_refused_on h3
report "but keeps it, since there may be no other" test -e "$work/near3/web.img"
host_boot 2
check "the machine runs when its own host is back" runs_on h2
check "and then that copy is removed" has_no_copy 3

report "another migration switches" migrate_until arbiter-after-done 2 3
power_off 2
check "and the machine runs on the target, though the source is lost" runs_on h3
power_off 3
declare_dead h3
host_boot 2
report "the source's copy doesn't count when the target is lost, too" is_refused_on h2
host_boot 3
check "the machine runs when the target is back" runs_on h3
check "and the source removes its copy" has_no_copy 2

power_off 3
mv "$work/near3" "$work/backup"
rm -rf "$work/data3"
mkdir "$work/near3"
join 3 member
check "the status warns of a host that was installed anew" warns "'h3' was installed anew, and had the only disks of 'web'"
check "the machine doesn't start with an empty disk" why "web.img' can't be opened"
cp "$work/backup"/* "$work/near2"
on 1 vm stop web --wait >/dev/null 2>&1
on 1 vm set web --host h2 >/dev/null
on 1 vm start web >/dev/null
check "an operator starts it from a backup, on another host" runs_on h2
is_quiet() { ! warns "only disks"; }
check "which ends the warning" is_quiet

# An offline migration is cut. The guest doesn't run in it, so the machine can have UEFI on each host.
on 1 vm stop web --wait >/dev/null
on 1 vm set web --any-host >/dev/null
uefi=$(ls /usr/share/OVMF/OVMF_CODE_4M.fd 2>/dev/null)
[ -z "$uefi" ] || on 1 api vm.set name=web "revision=$(machine_field web revision)" 'next={"kernel": null, "append": null, "firmware": "uefi",
    "firmware_vars": "near:web.vars", "memory": 134217728, "force": true}' >"$work/output" 2>&1
report "an offline migration comes up to its switch" migrate_until arbiter-before-done 2 3 --offline
[ -z "$uefi" ] || report "the target has the UEFI variables by then" cmp "$work/near2/web.vars" "$work/near3/web.vars"
report "the machine counts as stopped meanwhile" machine_is web stopped
report "and can't be resumed" says "on no host" on 1 vm resume web
power_off 2
host_boot 2
check "when the source fails, the target removes its copy" has_no_copy 3
report "and the next try succeeds" quiet on 1 vm migrate web --offline --to h3 --wait

report "no machine ran twice" check_traces
[ "$failed" = 0 ] || { sed 's/^/# /' "$work/output"; on 1 vm ls | sed 's/^/# /'; show_logs; }
exit 0
