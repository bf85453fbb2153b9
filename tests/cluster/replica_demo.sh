#!/bin/sh
# test: none namespaces leases
# The second part of `make demo`: two hosts and a witness, with no shared storage, survive the loss of either host.
security=
. tests/lib/hosts.sh
. tests/lib/replicas.sh
[ -n "$LAB_HOST" ] || lease_seconds=5 lease_times="--lease 5s --deadline 4s --stop 500ms --renew 400ms"

must() { # WHAT COMMAND...
    local what=$1
    shift
    await "$@" || { echo "FAILED: $what" && exit 1; }
}
show() { on 3 vm ls | sed "s/^/        /"; }

survive_loss_of() { # HOST SURVIVOR
    local written
    must "the replica is up to date" replica_is db current "h$2"
    must "the guest writes" records_field db wrote wrote
    show
    written=$(records_field db wrote wrote)
    echo "Cutting power to h$1, where 'db' has written $written records"
    power_off "$1"
    must "the machine fails over" runs_on db "h$2"
    must "its disks are consistent" found_records db 0
    echo "'db' is running on h$2, and found the first $(records_field db found found) records intact on its two disks"
    echo "Powering h$1 back on, so that it can keep the replica"
    host_boot "$1"
}

echo
echo "Starting two hosts with local disks, and a witness"
replica_hosts_start || must "the hosts form a cluster" false
echo "Creating 'db' with --replica auto. Its guest writes numbered records"
create_writer db "" --replica auto --max-loss 12s 2>/dev/null || must "the machine starts" false
survive_loss_of 1 2
survive_loss_of 2 1
must "the replica is up to date" replica_is db current h2
show
must "no machine ran twice" check_traces
echo "The traces confirm that 'db' never ran in two places at the same time"
finish
