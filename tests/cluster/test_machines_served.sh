#!/bin/sh
# test: quick kvm namespaces
# Hosts without shared storage: one serves its disks to the others, and machines migrate with them.
security=
. tests/lib/hosts.sh

lease_times= # the defaults: claiming a served disk takes longer than the short ones of other tests allow
for i in 1 2; do
    facts $i --host-pool "far=nbd:10.77.0.1?tls-certificates=$work/data$i/tls"
done
check "two hosts form a cluster" hosts_start 2 1
mkdir "$work/disks"
truncate -s 32M "$work/disks/one"
tls=$work/data1/tls
ip netns exec "$net-1" "$ferry" serve-disks "$work/disks" --tls-cert "$tls/host.pem" --tls-key "$tls/host.key" \
    --tls-ca "$tls/ca.pem" >"$work/served" 2>&1 &
server=$!
check "one serves its disks" await grep -qs "^serving" "$work/served"
check "a machine uses one of them" on 1 vm create web --kernel "$guest" --memory 64M --wait \
    --append "test=blk mode=loop size=4M seconds=0 exit=none" \
    --disk "ferry://10.77.0.1/one?tls-certificates=$work/data2/tls"
loops() { # HOST COUNT
    on "$1" vm logs web | sed -n 's/.*blk loop requests=\([0-9]*\) .*/\1/p' | tail -n 1 | grep -q "[0-9]"
}
check "and writes to it" await loops 1
host_of() { on 1 vm ls --format json | jq -r '.[] | select(.name == "web") | .host'; }
other=h1
[ "$(host_of)" = h2 ] || other=h2
check "it migrates with it" on 1 vm migrate web --to "$other" --wait
is_on() { on 1 vm ls --format json | jq -e --arg host "$1" '.[] | select(.name == "web") | .host == $host' >/dev/null; }
check "to the other host" await is_on "$other"
lines() { on 1 vm logs web | grep -c "blk loop requests="; }
before=$(lines)
goes_on() { [ "$(lines)" -gt "$((before + 1))" ]; }
check "and goes on there" await goes_on
no_errors() { ! on 1 vm logs web | grep -q result=fail; }
check "with what it had written" no_errors
on 1 vm stop web --force --wait >/dev/null 2>&1

check "a machine with a new disk in the pool of that server" on 1 vm create db --kernel "$guest" --memory 64M --wait \
    --append "test=blk mode=loop size=4M seconds=0 exit=none" --disk far:8M
new_disk() { ls "$work/disks" | grep -x 'db-[0-9a-f]*'; }
has_new_disk() { [ "$(stat -c %s "$work/disks/$(new_disk)")" = 8388608 ]; }
check "the server has the disk" await has_new_disk
# As ferryd asks once a minute.
echo "{\"pools\": [{\"name\": \"far\", \"type\": \"nbd\", \"path\": \"ferry://10.77.0.1?tls-certificates=$tls\"}]}" >"$work/facts"
free_space() { ip netns exec "$net-2" "$ferryd" __worker space "$work/facts" | jq -e '.free > 0' >/dev/null; }
check "the server says how much space it has" await free_space
detached=$work/disks/old-00000000
touch "$detached" "$detached.machine-$(machine_field db uuid)"
states() { on 1 disk ls --cluster --format json | jq -r 'map(select(.machine == "db") | "\(.name) \(.state)") | sort | join(", ")'; }
says "the server's detached disks are listed" 0 "db/disk0 current, far:old-00000000 detached" states
check "the machine gets another disk for its next start" add_next_disk db 'path: "far:db-0123abcd", size: 4194304'
check "a restart makes that disk, although its trial can't open it" quiet on 1 restart db
check "its deletion" on 1 vm delete db --wait
is_gone() { ! ls "$work/disks" | grep -q '^db-'; }
check "removes the disk" await is_gone
check "but no detached one" test -e "$detached"
check "disk rm deletes that one" quiet on 1 disk rm far:old-00000000 --cluster
check "on the server" test ! -e "$detached"
check "and no other" await [ -e "$work/disks/one" ]
kill "$server"
finish
