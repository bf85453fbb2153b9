# shellcheck shell=dash disable=SC2154 # hosts.sh sets the variables
# For tests of replication. Source it after hosts.sh. Hosts 1 and 2 have no shared storage: each has the local pool "ssd" in
# $work/ssdI. Host 3 is a witness, and answers the tests' queries.
use_own_pool "$work"
for i in 1 2 3; do
    mkdir "$work/ssd$i"
    facts "$i" --host-pool "ssd=$work/ssd$i,local"
done
cp "$guest" "$work/ssd1"
guest=ssd:testguest.elf

replica_hosts_start() {
    hosts_start 2 1 || return
    members=3
    network_add 3
    host_boot 3 --role witness --join "$(on 1 cluster token --quiet)@$(member_address 1)"
    await eval 'on 1 cluster status | grep -q "tolerates 1 failure"'
}

# Creates a machine on host 1 that writes records to two disks.
create_writer() { # NAME GUEST-PARAMETERS OPTION...
    local name=$1 parameters=$2
    shift 2
    quiet on 1 vm create "$name" --wait --kernel "$guest" --append "test=records $parameters" --memory 32M \
        --disk ssd:8M --disk ssd:8M "$@"
}

replica_is() { # NAME STATE HOST
    [ "$(machine_field "$1" 'replica | "\(.state) \(.host)"' 3)" = "$2 $3" ]
}
runs_on() { machine_runs_with "$1" ".host == \"$2\"" 3; } # NAME HOST

listener_pid() { # HOST
    ip netns pids "$net-$1" | xargs ps -o pid=,comm= --sort=start_time | awk '$2 == "ferry-replica" { print $1; exit }'
}

# Prints a field from the guest's last line that has the key.
records_field() { # NAME KEY FIELD
    on 3 vm logs "$1" | grep " records $2=" | tail -n 1 | sed -n "s/.* $3=\([0-9]*\).*/\1/p" | grep .
}

# Succeeds if the disks of a stopped machine are identical on both hosts.
replica_matches() { # NAME
    local disk
    for disk in $(machine_field "$1" 'description.disks[] | select(.read_only | not) | .path[4:]' 3); do
        cmp "$work/ssd1/$disk" "$work/ssd2/$disk" || return
    done
    [ -n "$disk" ]
}

# Succeeds once the machine's current process has found a consistent prefix of at least NUMBER records.
found_records() { # NAME NUMBER
    local found
    found=$(on 3 vm logs "$1" | sed -n 's/.* records found=\([0-9]*\) .* consistent=1.*/\1/p' | tail -n 1)
    [ "$found" -ge "$2" ]
}
