#!/bin/sh
# test: check kvm namespaces
# What the web page does for administrators, over HTTPS: devices, the numbers of the last week, tokens for new
# hosts, and backups.
security=
. tests/lib/hosts.sh

mkdir "$work/pool"
use_own_pool "$work/pool"
facts 1 --listen-web 10.77.0.1:8443 --host-pool "disks=$work/pool"
facts 2 --listen-web 10.77.0.2:8443 --host-pool "disks=$work/pool" --admins-add-hosts
check "two hosts form a cluster" hosts_start 2 1
on 1 cluster tenant set shop >/dev/null
for role in viewer operator admin; do
    on 1 cluster token create --role "$role" --name "$role" --format json | jq -r .token >"$work/$role"
done
on 1 cluster token create --role admin --tenant shop --format json | jq -r .token >"$work/tenant"

web() { # WHO HOST PATH [BODY]
    hub curl --silent --insecure --header "Authorization: Bearer $(cat "$work/$1")" "https://10.77.0.$2:8443/v1/$3" ${4:+--data "$4"}
}
gives() { # JQ-CONDITION WHO HOST PATH [BODY]
    condition=$1
    shift
    web "$@" >"$work/answer"
    jq -e "$condition" "$work/answer" >/dev/null 2>&1
}
audit_has() { # JQ-CONDITION
    on 1 cluster audit --format json | jq -e "any($1)" >/dev/null
}

# ---- devices ----
uuid=$(on 1 vm create web --kernel "$guest" --append test=idle --memory 64M --net none --host h1 --wait)
disk='{"disk": {"path": "disks:8M"}}'
check "a viewer adds no disk" gives '.status == 403' viewer 2 machines/web/devices "$disk"
check "an operator does, through another host" gives '.id == "disk0" and .running' operator 2 "machines/$uuid/devices" "$disk"
check "the machine has it" gives '.devices | any(.id == "disk0" and .size_bytes == 8388608)' viewer 2 machines/web/devices
check "and so has its record" gives '(.description.disks | length) == 1 and .next == null' viewer 2 machines/web
check "the audit has the operator and the machine's name" \
    audit_has '.method == "vm.device.add" and .target == "web" and .result == "done" and (.who | test("operator"))'
echo secret >"$work/secret"
check "a file that the host doesn't offer is refused" gives '.status >= 400' operator 2 machines/web/devices \
    "{\"disk\": {\"path\": \"$work/secret\", \"read_only\": true}}"
check "and isn't left for the next start" gives '.next == null' viewer 2 machines/web
check "a disk and a card at once are refused" gives '.status == 400' operator 2 machines/web/devices '{"disk": {}, "net": {}}'
check "the test guest releases no disk" gives '.detail | test("disk0 stays attached until")' operator 2 machines/web/remove-device \
    '{"id": "disk0", "timeout_ns": 1000000}'
check "a second try with force removes it" gives '. == {}' operator 2 machines/web/remove-device '{"id": "disk0", "force": true}'
check "also from its record" gives '(.description.disks | length) == 0 and .next == null' viewer 2 machines/web
on 1 vm create off --kernel "$guest" --memory 64M --net none --stopped >/dev/null
check "a machine without a network gets a card" gives '.id == "net0" and (.running | not)' operator 1 machines/off/devices '{"net": {"kind": "user"}}'

# ---- the last week ----
has_numbers() { # PATH
    gives '.samples | (.time_ms | length) > 0 and .memory_used[-1] > 0' viewer 2 "$1"
}
web viewer 1 hosts/h1/stats >/dev/null # live numbers also bring the history up to date
check "a machine has numbers of the week" await has_numbers "machines/web/history?period=week"
check "and a host of the day" await has_numbers "hosts/h1/history?period=day"
check "a tenant doesn't see them" gives '.status == 404' tenant 2 "machines/$uuid/history?period=day"
on 1 vm set web --any-host >/dev/null
on 1 vm migrate web h2 --wait >/dev/null
on 1 vm stop web --wait --timeout 60s >/dev/null
ferryd_kill 1
ferryd_start 1
rm -f "$work"/data2/history*/"$uuid"
check "the last host of a machine may have none" await gives '.samples.time_ms == []' viewer 2 "machines/web/history?period=week&here=true"
check "but its earlier host does, also after a restart of ferryd" await has_numbers "machines/web/history?period=week"

# ---- new hosts, backups ----
check "an admin can't make a token for a host" await gives '.status == 403 and (.detail | test("admins-add-hosts"))' admin 1 cluster/join-tokens '{}'
check "unless ferryd allows it" gives '(.token | length) > 20' admin 2 cluster/join-tokens '{}'
for who in operator tenant; do
    check "the $who never can" gives '.status == 403' "$who" 2 cluster/join-tokens '{}'
    check "and gets no backup" gives '.status == 403' "$who" 2 cluster/backup '{}'
done
web admin 2 cluster/backup '{}' | jq -r .backup | base64 -d >"$work/backup"
check "the audit has the token" audit_has '.method == "cluster.token" and .result == "done" and (.who | test("admin"))'
check "and the backup" audit_has '.method == "cluster.backup" and .result == "done"'
power_off 1
power_off 2
mv "$work/data1" "$work/old1"
host_boot 1
check "an empty host restores it" await quiet on 1 cluster restore "$work/backup"
check "with the machines" await quiet on 1 vm show web
finish
