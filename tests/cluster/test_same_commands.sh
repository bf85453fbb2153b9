#!/bin/sh
# test: check kvm namespaces
# The same command lines end alike for a machine of one host and for a machine of a cluster.
security=
. tests/lib/hosts.sh

export FERRY_DATA_DIR="$work/ferry1"
require "a host forms a cluster" hosts_start 1

# Each row has the exit status and the output of the last command, the machine's state afterwards, and the commands. M is
# the machine, and D a directory. The guest ignores its power button, unless the row begins with "willing;".
rows() {
    cat <<'END'
0|M*|paused|pause M
0|M*|running|pause M; resume M
0|*|running|reset M
0|M: killed|off|kill M
0|M|running|kill M; start M
0|M|running|start M
0|M: stopped|off|willing; stop M --timeout 5m
0|M: killed|off|stop M --timeout 100ms
0|M: stopped|off|kill M; stop M
0|M: stopped|off|kill M; kill M
0|M: stopped|off|willing; pause M; stop M --timeout 5m
0|M|running|willing; restart M --timeout 5m
0|warning: 'M' *was killed*|running|restart M --timeout 100ms
0|M|running|kill M; restart M
1|M: *|off|kill M; wait M
0|M: *|off|willing; stop M --timeout 5m; wait M
1|*is running. Stop it first*|running|rm M
0|*|gone|rm M --force
0|*|gone|kill M; rm M
0|*will delete snapshot s*|gone|snapshot M s; kill M; rm M
0|*M *running*|running|ps
0|*M *|off|kill M; ps --all
0|*"name": "M"*|running|top --once --interval 10ms --format json
0|*|running|inspect M
0|*disks ready*|running|logs M
0|*disks ready*|off|kill M; logs M
0|*|running|stats M
0|*|running|why M
0|*|running|set M --memory 64M
0|*|running|set M --cpu-weight 200
0|*|running|set M --restart always
0|*|running|set M --restart unless-stopped
1|*missing.img*|off|kill M; set M --disk D/missing.img
0|*State:*running*disk0*|running|info M
1|*port '80' isn't published*|running|port M 80
0|*|running|set M --disk D/more.img,size=1M
0|*|running|set M --disk disk0,size=2M
0|*2 MiB*|off|kill M; set M --disk-size +1M
1|*cannot shrink*|off|kill M; set M --disk-size 512K
1|*cannot shrink*|running|set M --disk-size 512K
1|ferry set: cannot shrink '*'*|running|set M --cpus 2 --disk-size 512K
0|s|running|snapshot M s
0|*SNAPSHOT*|running|snapshot M s; snapshot ls M
0|*|running|snapshot M s; snapshot rm M s
0|M|running|snapshot M s; restore M s --yes
0|*M*|running|snapshot M s; set M --disk disk0,size=2M; restore M s --yes
0|*M|running|snapshot M s --disks-only; restore M s --yes
0|*ferry start M*|off|kill M; snapshot M s; restore M s --yes
0|*ferry start M*|off|snapshot M s; restore M s --yes --disks-only
0|M|running|snapshot M s; restore M s --yes --disks-only; start M
0|*M-2*|running|clone M --name M-2
0|M-2|running|clone M --name M-2 --no-start; start M-2
0|*M/disk0*|running|disk ls
0|*disk.img*|running|disk inspect M/disk0
0|*|off|kill M; disk export M/disk0 D/out.raw
END
}

has_booted() { on 1 logs "$name" | grep -q " ready"; }
create() { # TEST COMMAND...
    create_test=$1
    shift
    mkdir "$work/$name" &&
        quiet on 1 "$@" --kernel "$guest" --append "test=$create_test" --memory 32M --disk "$work/$name/disk.img,size=1M" &&
        await has_booted
}
state() {
    on 1 ps --format json | jq -er --arg name "$name" '.[] | select((.lease.name // .name) == $name).state' ||
        { on 1 inspect "$name" >/dev/null 2>&1 && echo off || echo gone; }
}
# Returns the status of the last command, and prints its output and the machine's state.
run_row() { # COMMANDS
    rest=$(echo "${1#willing; }" | sed "s|\bM\b|$name|g; s|D/|$work/$name/|g")
    # shellcheck disable=SC2086 # the commands are lists of words
    while [ "${rest#*; }" != "$rest" ]; do
        quiet on 1 ${rest%%; *} 2>"$work/before" || { cat "$work/before" && return 99; }
        rest=${rest#*; }
    done
    # shellcheck disable=SC2086
    output=$(on 1 $rest 2>&1)
    status=$?
    printf '%s|%s' "$output" "$(state)" | sed "s|$name|M|g"
    return $status
}

number=100
rows >"$work/rows"
while IFS='|' read -r expected pattern after commands <&3; do
    case $commands in willing*) test=power ;; *) test=disks ;; esac
    for kind in host cluster; do
        number=$((number + 1))
        name=m${number}x
        if [ $kind = host ]; then create $test run -d --name $name; else create $test vm create $name --wait; fi
        says "$kind: $commands" "$expected" "$pattern|$after" run_row "$commands"
        on 1 rm --force --yes "$name-2" "$name" >/dev/null 2>&1
    done
done 3<"$work/rows"

# ---- what a cluster lacks ----
name=web
require "a cluster has a machine" create disks vm create web --wait
quiet on 1 snapshot web s
says "snapshot export names what to use" 1 "*cluster*ferry disk export*" on 1 snapshot export web s "$work/out"
says "so does restore --name" 1 "*cluster*ferry clone web/s --name copy*" on 1 restore web s --name copy
says "and commit" 1 "*cluster*ferry disk export*" on 1 commit web image
says "and disk move" 1 "*cluster*ferry migrate*" on 1 disk move web/disk0 "$work/moved.img"
quiet on 1 clone web --name later --no-start 2>/dev/null
says "a clone that hasn't started keeps its original" 1 "*'later'*needs*disks from 'web'*" on 1 rm --force --yes web
quiet on 1 vm create victim --kernel "$guest" --memory 32M --disk "$work/web/victim.img,size=1M" --append test=idle --wait
quiet on 1 vm create pin --kernel "$guest" --stopped --append ".ferry-$(machine_field victim uuid)"
check "but another machine that mentions its snapshots doesn't" on 1 rm --force --yes victim pin
says "ferry vm is another spelling" 0 "web: killed" on 1 vm stop web --timeout 100ms
says "ps only speaks for this host" 0 "*web *stopped here*" on 1 ps --all
says "vm ls -q prints only names" 0 "later?web" eval 'on 1 vm ls -q | sort'
require "a killed machine's disks are restored" quiet on 1 restore web s --yes --disks-only
says "which leaves it stopped" 0 stopped machine_field web state
require "a stopped machine's disk gets a mistyped size" quiet on 1 set web --disk-size 2T
says "which can be corrected" 0 "web: disk0 size 2 MiB*" on 1 set web --disk-size 2M
says "and is pending" 0 "*disk0 * 1 MiB*grow disk0: 2 MiB*" on 1 info web
require "the machine is cloned" quiet on 1 clone web --name grown
says "and the clone's disk has the new size" 0 2097152 stat -c %s "$work"/web/grown-*/disk
quiet on 1 rm --force --yes grown 2>/dev/null
name=rival
require "another machine runs" create disks vm create rival --wait
says "it can't take that disk" 1 "*another machine*" on 1 set rival --disk "$work/web/disk.img,size=8M"
says "nor can a new local machine" 1 "*belongs to a cluster machine*" on 1 create "$guest" --disk "$work/web/disk.img,size=8M"
says "and neither grew it" 0 1048576 stat -c %s "$work/web/disk.img"
says "a mistyped network gets a warning" 0 "*warning: *missing a network*" on 1 vm create typo --kernel "$guest" --memory 32M --net lna --stopped
says "so does a mistyped pool" 0 "*warning: *missing a pool*" on 1 set typo --remove net0 --disk dta:1M
require "the host limits file sizes" prlimit --pid "$(ferryd_pid 1)" --fsize=$((1 << 30))
require "a disk is set to grow beyond that limit" quiet on 1 set web --disk-size 2G
says "the machine starts with a warning" 0 "*warning: *disk0 didn't grow*" on 1 start web
says "a restart warns too" 0 "*warning: *ferry set web --disk disk0,size=2147483648*" on 1 restart web --timeout 100ms
says "the suggested command shows the reason" 1 "*too large*" on 1 set web --disk disk0,size=2147483648
says "and the growth remains pending" 0 "*grow disk0: 2 GiB*" on 1 info web
says "a local machine with the same name gets a warning" 0 "warning: the cluster also has*" on 1 create "$guest" --name web
says "every command that the ambiguity error suggests exists" 1 "*not supported for cluster machines*" on 1 vm rename web other
check "including disk export" on 1 vm disk export web/disk0 "$work/web.raw" --snapshot s
finish
