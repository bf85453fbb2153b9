#!/bin/sh
# test: check kvm namespaces leases
# A cluster that follows the guide of 0.4.0 is upgraded. Machines in subdirectories of a pool stay protected throughout. Those
# with files outside of pools keep running, and regain their protection through the line that the status prints.
. tests/lib/hosts.sh
old=$("$root/scripts/previous-release" 2>"$work/output") || skip_all "no previous release: $(tail -n 1 "$work/output")"
new_ferry=$ferry new_ferryd=$ferryd
ferry=$old/ferry ferryd=$old/ferryd
lease_times= # the defaults
election_times=

srv=$work/srv
mkdir -p "$srv/vm/sub" "$srv/mail-5d0c12f7"
cp "$guest" "$srv/vm/kernel"
use_own_pool "$srv"
echo "host-pool = data=$srv/vm" >"$work/ferryd.conf"
for i in 1 2 3; do
    facts "$i" --config "$work/ferryd.conf"
done
require "three hosts of the previous release form a cluster" hosts_start 3
create() { # NAME HOST KERNEL [DISK]
    quiet on 1 vm create "$1" --host "$2" --kernel "$3" ${4:+--disk "$4,size=1M"} --append test=idle --memory 32M --wait &&
        quiet on 1 set "$1" --any-host && await machine_runs_with "$1" .deadline
}
require "two machines have files outside of pools" eval 'create web h2 "$guest" && create mail h2 "$guest" "$srv/mail-5d0c12f7/disk"'
require "two have disks in a pool's subdirectory" eval 'create deep h2 data:kernel data:sub/deep.img &&
    create early h3 data:kernel "$srv/vm/sub/early.img"'
require "and one will migrate" create mover h1 "$guest"
truncate -s 1M "$work/import.img"
require "one is imported, but not started" on 1 vm create import --stopped --kernel data:kernel --memory 32M --disk "$work/import.img"
epochs() { for name in web mail deep; do machine_field "$name" epoch; done | xargs; }
before=$(epochs)
upgrade() { # HOST
    kill "$(ferryd_pid "$1")" && await not ferryd_runs "$1" && ferryd_start "$1" && await is_upgraded "$1"
}
is_upgraded() {
    on "$1" cluster hosts --format json | jq -e --arg version "$("$ferry" --version | awk '{ print $2; exit }')" \
        ".[] | select(.name == \"h$1\").version == \$version"
}
storage_is() { [ "$(on 1 cluster storage --format json | jq -r 'map(.storage + .state) | unique | join(" ")' | tr -d 0-9)" = "$1" ]; }

ferry=$new_ferry ferryd=$new_ferryd
require "two hosts are upgraded" eval 'upgrade 1 && upgrade 2'
power_off 3
check "a machine in a subdirectory fails over from the remaining old host" await machine_runs_off early h3
host_boot 3
require "which returns with the new version" await eval 'is_upgraded 3 && hosts_alive 3'

for name in web mail; do
    check "the status prints the line that protects '$name' again, and its side effects" \
        await status_warns "'$name'.*host-pool = .*remote operators.*default pool"
done
check "an old process with a pinned kernel migrates" eval 'on 1 migrate mover h2 && on 1 rm --force --yes mover'
check "the machine in the subdirectory needs none" eval '! status_warns "deep" && machine_runs_with deep .deadline'
on 1 cluster status --format json | grep -o 'host-pool = [^`]*' | sort -u >>"$work/ferryd.conf"
kill -HUP "$(ferryd_pid 1)" "$(ferryd_pid 2)" "$(ferryd_pid 3)"
check "with that line, only one proof for each pool remains" await storage_is "data:shared srv:shared"
check "and the cluster is healthy" await on 1 cluster status
check "the machines have deadlines again" await eval 'machine_runs_with web .deadline && machine_runs_with mail .deadline'
check "none of them was stopped" test "$(epochs)" = "$before"
check "no host can leave while it may have the import" refuses "'import'.*disks may exist only on that host" on 3 cluster leave
check "a change finds the host of the import, so that it can migrate" eval 'on 1 set import --memory 40M && on 1 migrate import h3 --offline'
power_off 2
for name in web mail deep; do
    check "'$name' fails over" await machine_runs_off "$name" h2
done
ln -s srv/vm/sub "$work/link"
echo "host-pool = link=$work/link" >>"$work/ferryd.conf"
kill -HUP "$(ferryd_pid 1)"
await eval 'on 1 cluster hosts --format json | grep -q "$work/link"'
check "a pool that a reload adds can be a symbolic link" await eval 'on 1 cluster api disk.list host=h1 --format json | jq -e ".problems == []"'
check "no machine ran twice" check_traces
passing || { on 1 cluster status; on 1 cluster storage; } | sed 's/^/# /'
finish
