#!/bin/sh
# test: check kvm namespaces leases
# What the cluster counts for its machines: all the time in which one ran, once, over a migration, a
# lost host and a deletion; exact hours of past months; and nothing after the deletion.
. tests/lib/hosts.sh

for i in 1 2 3; do
    facts $i --usage-months 3
done
require "three hosts form a cluster" hosts_start 3

used() { # MACHINE FIELD [OPTION...]
    machine=$1
    field=$2
    shift 2
    on "${ask:-1}" cluster usage --format json "$@" | jq "[.[] | select(.name == \"$machine\") | .$field] | add // 0"
}
now() { date +%s%3N; }
all_are_summed_up() {
    [ "$(store get ferry/usage/ --prefix --count)" = 0 ]
}

# ---- a machine that is migrated, loses its host, and is deleted ----

truncate -s 1G "$shared/disk.img"
began=$(now)
uuid=$(on 1 vm create web --kernel "$guest" --append "test=blk mode=loop seconds=0" --memory 64M --cpus 2 \
    --disk "$shared/disk.img" --restart always --wait)
home=$(machine_field web host)
to=h$((${home#h} % 3 + 1))
on 1 vm migrate web --to "$to" --wait >/dev/null
check "a machine migrates" test "$(machine_field web host)" = "$to"
lost=$(machine_field web host | tr -d h)
ask=$((lost % 3 + 1))
power_off "$lost"
check "and runs elsewhere when its host is lost" await machine_runs_off web "h$lost" "$ask"
on "$ask" vm delete web --wait >/dev/null
finished=$(now)
hours=$(used web machine_hours)
disk=$(used web disk_gib_hours)
# "ran FROM to TO" of each start, in nanoseconds
ran=$("$build/tests/cluster/trace_check" "$work/traces/$uuid.trace" | awk '$5 == "ran" { sum += $8 - $6 } END { printf "%d", sum / 1e6 }')
echo "# it ran for $ran ms of $((finished - began)), and $hours hours are counted, $(used web vcpu_hours) of vCPUs, and $disk of its disk"
holds() { jq -en "$*" >/dev/null; }
check "all the time in which it ran is counted" holds "$hours * 3600000 + 600 >= $ran and $ran > 0"
check "and none twice" holds "$hours * 3600000 <= $finished - $began"
check "the vCPUs are counted" holds "($(used web vcpu_hours) - 2 * $hours) | fabs < 0.00001"
# The disk counts only once a start has succeeded.
check "so is the disk" holds "$disk * 3600000 + 600 >= $ran and $disk * 3600000 <= $finished - $began"
check "ended intervals are added to their month" await all_are_summed_up
check "which changes nothing" test "$(used web machine_hours) $(used web disk_gib_hours)" = "$hours $disk"
check "there is nothing left in the store that could still be counted" test \
    "$(store get "ferry/owners/$uuid" --count) $(store get "ferry/months/" --prefix --count)" = "0 1"

# ---- past months ----

month() { date -u -d "$(date -u +%Y-%m-01) -$1 month" "+$2"; }
hours_of() { echo $((($(month $(($1 - 1)) %s) - $(month "$1" %s)) / 3600)); }
on "$ask" vm create old --stopped --kernel "$guest" --memory 64M >/dev/null
key=ferry/owners/$(machine_field old uuid "$ask")
# As if it had run from five months ago until ten hours before this month, with a disk of 2 GiB.
store put "$key" "$(store get "$key" | jq -c ".usage = {since_ms: $(month 5 %s000), stopped_ms: ($(month 0 %s000) - 36000000),
    cpus: 3, memory_mib: 2048, disk_mib: 2048, epoch: 1}")" >/dev/null
whole=$(hours_of 2)
shows_past() {
    [ "$(used old machine_hours --month "$(month 2 %Y-%m)") $(used old machine_hours --month "$(month 1 %Y-%m)")" = \
        "$whole $(($(hours_of 1) - 10))" ]
}
check "a month of $whole hours has $whole hours" shows_past
check "the table for people says so too" sh -c "on() { '$ferry' \"\$@\" --runtime-dir '$work/run$ask'; }
    on cluster usage --month $(month 2 %Y-%m) | grep -Eq '^old +$whole.00 +$((3 * whole)).00 +$((2 * whole)).00 +$((2 * whole)).00\$'"
check "and the one for programs" test "$(on "$ask" cluster usage --month "$(month 2 %Y-%m)" --format csv | awk -F, -v OFS=, '{ print $1, $2, $3, $5, $6, $7, $8 }')" = \
    "month,tenant,machine,machine_hours,vcpu_hours,memory_gib_hours,disk_gib_hours
$(month 2 %Y-%m),,old,$whole.0000,$((3 * whole)).0000,$((2 * whole)).0000,$((2 * whole)).0000"
on "$ask" vm delete old --wait >/dev/null
check "when it is deleted, all its months are summed up" await all_are_summed_up
check "with the same hours" shows_past
check "older months than asked for are gone" test \
    "$(store get "ferry/months/$(month 3 %Y-%m)" --prefix --count) $(store get "ferry/months/$(month 2 %Y-%m)" --prefix --count)" = "0 1"
check "a wrong month is refused" refuses "invalid month '2026-13'.*such as 2026-11" on "$ask" cluster usage --month 2026-13

finish
