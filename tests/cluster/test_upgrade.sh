#!/bin/sh
# test: check kvm namespaces leases
# A cluster of the previous release is upgraded host by host, while machines run, migrate, start and end. Hosts and
# machines of both versions work together, in both directions.
security=
. tests/lib/hosts.sh
old=$("$root/scripts/previous-release" 2>"$work/output") || skip_all "no previous release: $(tail -n 1 "$work/output")"
new_ferry=$ferry new_ferryd=$ferryd
ferry=$old/ferry ferryd=$old/ferryd
lease_times= # the defaults
election_times=
at_exit 'kill "$load"'

for i in 1 2 3; do
    mkdir "$work/own$i"
    facts "$i" --host-pool "own=$work/own$i,local"
done
require "three hosts of the previous release form a cluster" hosts_start 3
create() { # NAME [OPTION]...
    create_name=$1
    shift
    on 1 vm create "$create_name" --kernel "$guest" --append "test=idle" --memory 64M --wait "$@" >/dev/null
}
for i in 1 2 3; do
    check "a machine stays on host $i" create "still$i" --host "h$i" --disk "$work/still$i.img,size=16M"
done
check "another one migrates" create mover --disk "$shared/mover.img,size=16M"
check "and one migrates only after the upgrade" create late --disk own:late.img,size=16M
check "which has a snapshot" quiet on 1 snapshot late first --disks-only
versions_are() { # FERRY...: the hosts have the versions of these programs
    [ "$(on 1 cluster hosts --format json | jq -r '.[].version' | sort -u)" = \
        "$(for program; do "$program" --version | awk '{ print $2; exit }'; done | sort)" ]
}
runs_with() { # MACHINE FERRY: its process is the ferry-machine beside this program
    pgrep -f "^$(realpath "${2%/*}")/ferry-machine $(machine_field "$1" uuid) " >/dev/null
}
members=4
network_add 4
ferryd=$new_ferryd
host_boot 4 --role client --join "$(on 1 cluster token --quiet)@$(member_address 1)"
check "a client host of the new version joins them" await hosts_alive 4
check "and runs a machine" create still4 --host h4
check "the cluster has two versions" await versions_are "$old/ferry" "$new_ferry"
with_new() { "$new_ferry" "$@" --runtime-dir "$work/run4"; }
check "the new version sets a priority" quiet with_new vm set still1 --priority 5
check "and clones a machine of an old host" quiet "$new_ferry" vm clone still1 --name twin --runtime-dir "$work/run1"
quiet with_new vm delete twin --wait
check "a machine with two disks starts on an old host" create slots --host h1 --disk "$work/a.img,size=1M" --disk "$work/b.img,size=1M"
slot_of_disk() { with_new info slots --format json | jq -e '.devices[] | select(.id == "disk1").slot'; }
slot=$(slot_of_disk)
check "the new version removes the first one" quiet with_new vm set slots --remove disk0 --force
check "the old host starts the machine again" quiet with_new restart slots --no-trial
check "with the other disk in its slot" test "$(slot_of_disk)" = "${slot:-none}"
says "it is killed" 0 "slots: killed" with_new kill slots
says "old hosts couldn't grow its disk" 1 "*running ferry*doesn't support*" with_new set slots --disk disk1,size=2M
says "or read a link state" 1 "*running ferry*doesn't support*" with_new set slots --net user,link=down
says "or replicate a machine" 1 "*running ferry*doesn't support replication*" with_new set late --replica auto
quiet with_new vm delete slots --wait
truncate -s 1M "$work/raw"
quiet "$new_ferry" image import "$work/raw" --name own --image-dir "$work/images4" --quiet
is_resizable() { # NAME HOST: creates an image-based machine through that host
    FERRY_IMAGE_DIR=$work/images4 "$new_ferry" vm create "$1" --image own --pool own --stopped --runtime-dir "$work/run$2" \
        >/dev/null && machine_field "$1" description.resizable
}
says "new machines have a fixed size" 0 "*null" is_resizable early 4
says "even if an old host creates them" 0 "*null" is_resizable earlier 1
says "more vCPUs are deferred on an old host" 0 "*next start*ferry set still1 --resizable*" with_new set still1 --cpus 2
says "and that advice has to wait for the upgrade" 1 "*running ferry*Upgrade*" with_new set still1 --resizable
says "an old ferryd defers them too" 0 "*next start*" "$new_ferry" set still2 --cpus 2 --runtime-dir "$work/run1"
says "and doesn't store a maximum" 1 "*max_cpus*" "$new_ferry" set still2 --max-cpus 2 --runtime-dir "$work/run1"
epochs() {
    for i in 1 2 3 4; do machine_field "still$i" epoch 1; done | xargs
}
before=$(epochs)

# ---- the load ----
# Users of either version ask any host. A request may fail while its host is upgraded; what was done is checked below.
work_on() {
    round=0
    while [ ! -e "$work/enough" ]; do
        round=$((round + 1))
        one=$((round % 3 + 1))
        [ $((round % 2)) = 0 ] && ferry=$new_ferry || ferry=$old/ferry
        on "$one" vm migrate mover --wait --timeout 20 && echo migrated
        on "$one" vm create "short$round" --kernel "$guest" --append "test=idle" --memory 32M --wait --timeout 20 &&
            echo created
        on "$one" vm stop "short$round" --wait
        on "$one" vm delete "short$round"
    done
}
work_on >"$work/load" 2>"$work/load_errors" &
load=$!
done_so_far() {
    grep -c "$1" "$work/load"
}
more_than() { # WHAT NUMBER
    [ "$(done_so_far "$1")" -gt "$2" ]
}
check "machines migrate meanwhile" await more_than migrated 0

# ---- host by host ----
upgrade() { # HOST: as the package does it: the machines run on
    kill "$(ferryd_pid "$1")"
    await ferryd_has_exited "$1"
    ferryd_start "$1"
}
restores_among_old_hosts() (
    ferry=$new_ferry
    create brief --host h1 --disk "$work/brief.img,size=1M" && quiet on 3 snapshot brief first &&
        quiet on 3 restart brief && quiet on 3 restore brief first --yes && quiet on 3 rm --force --yes brief
)
ferryd_has_exited() {
    ! ferryd_runs "$1"
}
for i in 3 2 1; do
    migrated=$(done_so_far migrated)
    created=$(done_so_far created)
    upgrade "$i"
    check "host $i is back" await hosts_alive_at $((i % 3 + 1)) 4
    if [ "$i" = 3 ]; then
        check "it restores a machine of an old host" restores_among_old_hosts
    elif [ "$i" = 2 ]; then
        says "a single old host still keeps sizes fixed" 0 "*null" is_resizable almost 3
    fi
    check "with host $i upgraded, machines migrate" await more_than migrated $((migrated + 2))
    check "and new ones start" await more_than created $((created + 2))
done
ferry=$new_ferry
touch "$work/enough"
wait "$load"
check "the machines that stayed have run through all of it" test "$(epochs)" = "$before"
has_failsafe() { on 1 cluster status | grep -q "^failsafe  on"; }
check "the failsafe mode is still on" await has_failsafe
check "the one that migrated runs" await machine_is mover running
check "all hosts vote as before" await hosts_vote 3
check "and have the new version" await versions_are "$new_ferry"

is_proved() { on 1 cluster storage --format json | jq -e --arg key shared: '[.[] | select(.storage == $key).state] == ["shared", "shared", "shared", "shared"]'; }
check "the hosts have proved the pool by themselves" await is_proved
check "so the machine that migrated keeps its failover" await machine_runs_with mover .deadline
check "on all of them" eval '! on 1 vm explain mover | grep "to share"'

# ---- machines of the old version meet the new one ----
says "new machines are resizable now" 0 "*true" is_resizable usual 1
says "but an old process isn't" 0 "*next start*ferry set still3 --resizable*" on 1 set still3 --cpus 2
check "that advice is accepted" quiet on 1 set still3 --resizable
check "a machine still runs with the old version" runs_with late "$old/ferry"
check "which can't replicate it" eval 'quiet on 1 set late --replica auto && await status_warns "late.*older version of ferry"'
check "the new ferryd migrates it" quiet on 1 vm migrate late --wait
says "with its snapshot" 0 "*first*" on 1 snapshot ls late
check "then it runs with the new version" await runs_with late "$new_ferry"
check "and its replica catches up" await eval 'test "$(machine_field late replica.state)" = current'
quiet on 1 set late --replica off
for i in 1 2 3; do
    check "a machine of the old version on host $i can be asked" test -n "$(on $((i % 3 + 1)) vm stats "still$i" --format json)"
    on 1 vm set "still$i" --memory 80M >/dev/null
    check "is stopped" quiet on 1 vm stop "still$i" --wait
    check "and starts with the new one" quiet on 1 vm start "still$i" --wait
done
check "with its new size" test "$(machine_field still1 memory)" = 83886080
says "a client host can't grow another host's machine" 0 "*next start*member host*" with_new set still3 --cpus 3
says "but a member can" 0 "*3 CPUs: effective now*" on 1 set still3 --cpus 3
check "the client host has a resizable machine" create near --host h4 --max-cpus 2
says "which it can grow itself" 0 "*2 CPUs: effective now*" with_new set near --cpus 2
check "no machine ran twice" check_traces
passing || sort "$work/load_errors" | uniq -c | sort -n | tail -n 20 | sed 's/^/# /'
finish
