#!/bin/sh
# test: check kvm namespaces leases
# Two hosts and a witness: the witness votes and runs no machines, and either host may fail.
security=
. tests/lib/hosts.sh

check "two hosts" hosts_start 2 1
status_says() { # TEXT [ASKED]
    on "${2:-1}" cluster status >"$work/status" 2>&1
    grep -q "$1" "$work/status"
}
check "the loss of one stops everything" status_says "1 voter (.*): losing it would stop the cluster"

members=3
network_add 3
host_boot 3
check "a host waits" await grep -qs "waiting for" "$work/log3"
token=$(on 1 cluster token --quiet)
join_witness() {
    on 3 cluster join "$token@$(member_address 1)" --role witness >/dev/null
}
check "it joins as a witness" join_witness
check "and makes three voters" await status_says "3 voters (.*h3.*): tolerates 1 failure"
witness_is() { # STATE ASKED
    [ "$(on "$2" cluster hosts --format json | jq -r '.[] | select(.role == "witness") | .name + " " + .state')" = "h3 $1" ]
}
check "the list of hosts has it" witness_is alive 3

knows_leader() (store_host=2 && host_store put probe 1 --timeout 2s)
require "the second host's member knows its leader" await knows_leader
closes_witness() { grep -qsF "\"$subnet.3\"" "$work/ferry2/closed-ports-v1.json"; }
ip netns exec "$net-2" nft 'add rule inet cut in tcp dport 7000 drop; add rule inet cut in tcp sport 7000 drop'
require "a member loses its leader" await not knows_leader
rm -f "$work/ferry2/closed-ports-v1.json"
check "a host whose member is cut off still closes the witness's ports to guests" await closes_witness
ip netns exec "$net-2" nft flush chain inet cut in
check "the member reconnects" await status_says "tolerates 1 failure" 2
check "and all three are alive" await eval '[ "$(on 2 cluster hosts --format json | jq "map(select(.state == \"alive\")) | length")" = 3 ]'

on 1 vm create web --kernel "$guest" --append test=idle --cpus 1 --memory 16M --restart always --wait >/dev/null
runs_on() { # HOST ASKED
    [ "$(machine_field web state "$2") $(machine_field web host "$2")" = "running $1" ]
}
runs() {
    runs_on h1 3 || runs_on h2 3
}
check "a machine runs on one of the hosts" await runs
ferryd_kill 3
ferryd_start 3
check "it is still a witness after a restart" await witness_is alive 3

where=$(machine_field web host)
power_off "${where#h}"
other=$((3 - ${where#h}))
check "the machine starts on the other one when its host is lost" await runs_on "h$other" "$other"
check "nothing more may fail" status_says "one more failure would stop the cluster" 3
host_boot "${where#h}"
check "until the host is back" await status_says "tolerates 1 failure" "$other"
power_off 3
check "without the witness the hosts go on" await witness_is dead 1
check "with the machine" runs_on "h$other" 1

host_boot 3
on 1 vm delete web --wait >/dev/null
check "one of the hosts leaves" await quiet on 1 cluster leave
has_exited() { ! ferryd_runs 1; }
check "and ends" await has_exited
check "a witness says how it is removed" refuses "ferry cluster remove h3" on 3 cluster leave
check "the other one can't leave the witness alone" refuses "last live host.*add another" on 2 cluster leave
check "the witness is removed in that way" await quiet on 2 cluster remove h3

finish
