#!/bin/sh
# test: check kvm namespaces leases
# A cluster is saved, loses its majority, and comes back out of the backup as another generation.
security=
. tests/lib/hosts.sh

lease_times="--lease 12s --deadline 8s --stop 1s --renew 1s" # a busy host must refuse `release` within one lease
last_host() { # as host 1 has it in the store
    own=$work/data1/tls
    hub "$ferry" cluster store get "ferry/owners/$(machine_field "$1" uuid)" --store "$(member_address 1)" --timeout 5s \
        --tls-cert "$own/host.pem" --tls-key "$own/host.key" --tls-ca "$own/ca.pem" | jq -r .home
}

mkdir -p "$work/small"
check "two hosts form a cluster" hosts_start 2 1
on 1 vm create a --wait --kernel "$guest" --append "test=idle" --memory 64M --restart always >/dev/null
on 1 vm create p --wait --host h1 --kernel "$guest" --append "test=idle" --memory 64M >/dev/null
old=$(machine_field a epoch)
home=$(machine_field a host)
check "a backup is made" on 1 cluster backup "$work/saved"
check "for its owner alone" test "$(stat -c %a "$work/saved")" = 600
mount -t tmpfs -o size=4k none "$work/small" && {
    check "a full disk is an error" refuses "No space left" on 2 cluster backup "$work/small/saved"
    check "and nothing is left of it" test -z "$(ls "$work/small")"
    umount "$work/small"
}
since=$(on 1 cluster status --format json | jq .revision)
power_off 1
power_off 2
mv "$work/data1" "$work/old1"
host_boot 1
check "a host with an empty directory waits" await grep -qs "waiting for" "$work/log1"
head -c 5000 "$work/saved" >"$work/short"
(head -c 3000 "$work/saved" && printf 'X' && tail -c +3002 "$work/saved") >"$work/rotten"
check "a backup that was cut short is refused" refuses "corrupt or truncated" on 1 cluster restore "$work/short"
check "and one with a wrong byte" refuses "corrupt or truncated" on 1 cluster restore "$work/rotten"
check "and what is none" refuses "isn't a cluster backup" on 1 cluster restore "$guest"
check "the right one is taken" on 1 cluster restore "$work/saved"
check "nothing is released before the old leases are over" refuses "leases from the old cluster" on 1 cluster release --yes
check "the command names the machines that may still run" test "$(grep -c '^  [ap]$' "$work/output")" = 2
host_boot 2
sleep 4
check "the host of the old cluster isn't let in" test "$(on 1 cluster hosts --format json | jq -c '[.[].state]')" = '["alive","unreported"]'
check "it is missing, and the status shows that" test "$(on 1 cluster status --format json | jq -c .unreported)" = '["h2"]'
check "a client that followed events learns that it missed some" refuses "events from that revision are no longer available" on 1 vm events --once --since "$((since + 5))"
check "a missing host isn't removed" refuses "hasn't rejoined since the cluster was restored" on 1 cluster remove h2
check "machines wait for a person's word" test "$(machine_field a host)$(machine_field p host)" = ""
check "its last host is known, because its disks may be there" test "$(last_host a)" = "$home"
check "which can be given after a lease" await on 1 cluster release --yes
check "then it runs" await machine_is a running
check "under an epoch of the new generation" test "$(machine_field a epoch)" -gt $((old + 4294967296))
power_off 2
rm -rf "$work/data2"
host_boot 2 --join "$(on 1 cluster token --quiet)@$(member_address 1)"
check "the other host joins anew, under its name" await hosts_alive 2
check "and isn't missing any more" await sh -c \
    "[ \"\$('$ferry' cluster status --runtime-dir '$work/run1' --format json | jq -c .unreported)\" = '[]' ]"
check "no machine ran twice" check_traces
finish
