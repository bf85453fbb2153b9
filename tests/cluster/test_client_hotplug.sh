#!/bin/sh
# test: check kvm namespaces
# A hot plug obeys what the machine's real host offers, even if a client host has put its own name into the owner record.
security=
. tests/lib/hosts.sh

mkdir "$work/private" "$work/traces"
facts 1 --host-dir "operator=$(dirname "$guest"),ro"
facts 2 --host-dir "operator=$work/private"
network_start 2
members=1
host_boot 1 --bootstrap
require "a member" await on 1 cluster init $lease_times
members=2
host_boot 2 --join "$(on 1 cluster token --quiet)@$(member_address 1)" --role client
require "a client host" await hosts_alive 2

secret=$work/private/secret # stands for a file of h1
truncate -s 1M "$secret"
tls=$work/data2/tls
client() {
    hub "$ferry" cluster store "$@" --store "$(member_address 1)" --tls-cert "$tls/host.pem" --tls-key "$tls/host.key" --tls-ca "$tls/ca.pem"
}
is_refused() { plug_without_api 2 "$uuid" disk0 | grep "$1"; }

uuid=$(on 2 vm create spy --kernel "$guest" --memory 64M --append test=idle --host h1 --restart never --wait)
require "the client host has a machine on h1" await machine_runs_with spy .has_run
require "and names a file for it" quiet on 2 cluster api vm.set name=spy "revision=$(machine_field spy revision)" \
    "next={\"disks\":[{\"path\":\"$secret\"}]}"
check "h1 refuses a file that it doesn't offer" is_refused "role can't .*host-dir = "
ferryd_stop 2 # its own agent would start the machine
require "the client host names itself as the owner" quiet client put "ferry/owners/$uuid" \
    "$(client get "ferry/owners/$uuid" | jq -c '.host = "h2"')"
check "h1 doesn't use that host's offers" is_refused "assigned to another host"
ferryd_continue 2
finish
