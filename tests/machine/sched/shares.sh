#!/bin/sh
# test: check kvm alone
# CPU time of several machines: shares, caps, changes, and machines that start, end, or are killed, stopped or paused. The
# test compares only ratios of CPU time, which do not change when the host has other work. Each is correct within two
# runs, and two machines are read some ms apart.
. tests/lib/machine.sh

pid_of() { ferry ps --format json | jq --arg name "$1" '.[] | select(.name == $name) | .pid'; }

# spin NAME OPTION...: a machine that never sleeps.
spin() {
    spin_name=$1
    shift
    free_name "$spin_name"
    ferry run --name "$spin_name" --detach --kernel "$GUEST" --append "test=spin seconds=0" --memory 32M "$@" >/dev/null || return
    mkdir -p "$work/threads"
    for spin_thread in "/proc/$(pid_of "$spin_name")"/task/*; do
        grep -q '^vcpu' "$spin_thread/comm" && ln -s "$spin_thread/schedstat" "$work/threads/$spin_name.${spin_thread##*/}"
    done
}
own() { spin "$@" --cpu-affinity 0 --cpu-backend own; }

ferry_steal() { ferry stats "$1" --format json | jq '[.vcpus[].ferry_steal_ns] | add'; }
now() { date +%s%N; }

# used NAME...: prints a line "NAME ns" for each, with the CPU time of its vCPUs at the same moment.
used() {
    used_files=
    for used_name in "$@"; do used_files="$used_files $work/threads/$used_name.*"; done
    # shellcheck disable=SC2086 # patterns
    awk '{ name = FILENAME; sub(".*/", "", name); sub("[.].*", "", name); ns[name] += $1 }
        END { for (name in ns) printf "%s %.0f\n", name, ns[name] }' $used_files
}
# begin NAME...: stores what each has used; grown NAME...: prints the ns since then, in that order.
begin() {
    began=$(now)
    used "$@" >"$work/from"
}
grown() {
    used "$@" | awk -v names="$*" 'NR == FNR { from[$1] = $2; next } { ns[$1] = $2 - from[$1] }
        END { n = split(names, list, " "); for (i = 1; i <= n; i++) printf "%.0f ", ns[list[i]] }' "$work/from" -
}
# await_use NAME MS: waits until NAME has used so many ms since begin.
has_grown() { [ "$(($(grown "$1")))" -gt "$(($2 * 1000000))" ]; }
await_use() { await has_grown "$@"; }

# share NAME OTHER LOW HIGH TEST: NAME has used between LOW and HIGH per cent of what OTHER has since begin.
share() {
    read -r share_a share_b <<END
$(grown "$1" "$2")
END
    share_percent=$((share_a * 100 / (share_b + 1)))
    if [ "$share_percent" -ge "$3" ] && [ "$share_percent" -le "$4" ]; then
        ok "$5"
    else
        not_ok "$5" "$1 used $share_a ns, $2 $share_b ns: $share_percent per cent, not $3 to $4"
    fi
}

# ---- errors ----
says "a weight that is none" 2 "ferry run: invalid value '0' for --cpu-weight: expected a weight*" ferry run --name x --kernel "$GUEST" --cpu-weight 0
says "a vCPU that does not exist" 2 "*vCPU 1*" ferry run --name x --kernel "$GUEST" --cpu-weight 1=50
says "CPUs that the host does not have" 1 "ferry run: *pinned to host CPU 255*" ferry run --name x --kernel "$GUEST" --memory 32M --cpu-affinity 255
says "the removed backend becomes the default" 0 "*'sched' was removed*result=pass*" \
    ferry run --name x --kernel "$GUEST" --append test=hello --memory 32M --cpu-cap 50% --cpu-backend sched
echo '{"cpu_time": {"backend": "sched", "cap": "50%"}}' >"$work/removed.json"
free_name x
says "so does that of a description" 0 "*'sched' was removed*result=pass*" \
    ferry run --config "$work/removed.json" --name x --kernel "$GUEST" --append test=hello --memory 32M
require "a machine has a saved description" ferry run --config "$work/removed.json" --name old --kernel "$GUEST" --append test=hello --memory 32M
sed -i 's/"backend": *"auto"/"backend": "sched"/' "$(find "$work" -path '*/old/description.json')"
says "a list doesn't mention its removed backend" 0 "" eval 'ferry ps -a 2>&1 >/dev/null'
says "its start does" 0 "*'sched' was removed*result=pass*" ferry start old --attach
free_name x
if ! ferry run --name x --kernel "$GUEST" --append test=hello --memory 32M --cpu-group own >"$work/group" 2>&1; then
    grep -q "requires core scheduling" "$work/group" && ok "a group where there's no core scheduling" ||
        not_ok "a group where there's no core scheduling" "$(cat "$work/group")"
else
    ok "the host has core scheduling"
fi

# ---- weights ----
for w in 100 200 400; do own w$w --cpu-weight $w; done
begin w100 w200 w400
await_use w100 400
share w200 w100 180 220 "twice the weight, twice the time"
share w400 w100 360 440 "four times"
check "stats name the backend" sh -c 'ferry stats w100 --format json | jq -e ".cpu.backend == \"own\" and .vcpus[0].weight == 100"'
check "a low weight has more steal time" [ "$(ferry_steal w100)" -gt "$(ferry_steal w400)" ]
await sh -c 'ferry logs w100 | grep -q "ferry_steal_ms=[1-9]"'
if ferry logs w100 | awk '/ferry_steal_ms=/ { for (i = 1; i <= NF; i++) { split($i, f, "="); v[f[1]] = f[2] } }
        END { exit !(v["ferry_steal_ms"] > 0 && (v["steal_ms"] == "none" || v["steal_ms"] + 50 >= v["ferry_steal_ms"])) }'; then
    ok "the guest knows, and KVM's steal time has it"
else
    not_ok "the guest knows, and KVM's steal time has it" "$(ferry logs w100 | tail -n 3)"
fi

check "a group of a running machine, where the host has any" sh -c 'ferry set w100 --cpu-group own 2>&1 | grep -q "requires core scheduling\|: effective now"'
check "which doesn't end it" sh -c 'ferry ps --format json | jq -e ".[] | select(.name == \"w100\") | .state == \"running\""'
says "top prints once where there's no terminal" 0 "NAME*w100 *own*vcpu0*" ferry top --wide --interval 200ms
check "and as JSON" sh -c 'ferry top --format json --interval 200ms --sort name | jq -e "map(select(.vcpu == 0 and .share_percent > 0)) | length > 0"'
says "doctor knows the backends" 0 "*cpu time*own scheduler (own)*" ferry doctor
says "and what KVM does with halts and spinning" 0 "*halts *before a halted vCPU sleeps*spinning *[Pp][Aa][Uu][Ss][Ee]?loop*" ferry doctor

# ---- changes ----
says "shares of a running machine" 0 "*: CPU settings changed: effective now" ferry set w100 --cpu-weight 400
begin w100 w200 w400
await_use w200 300
share w100 w400 90 110 "count from then on"
share w200 w400 45 55 "also for machines that had theirs before"
says "and back" 0 "*: CPU settings changed: effective now" ferry set w100 --cpu-weight 100
own late --cpu-weight 300
begin w100 w200 w400 late
await_use w100 300
share late w100 270 330 "a new machine gets its share"
share w400 w100 360 440 "and the others theirs"
ferry kill late >/dev/null
begin w100 w200 w400
await_use w100 300
share w200 w100 180 220 "also after it has left"
share w400 w100 360 440 "each of them"
check "and are part of its description" sh -c 'ferry inspect w100 | jq -e ".cpu_time.weight == 100"'

# ---- killed and stopped in the middle ----
kill -9 "$(pid_of w400)"
begin w100 w200
await_use w100 600 && ok "a killed machine does not delay the others" || not_ok "a killed machine does not delay the others"
share w200 w100 180 220 "the others have their shares"
stopped=$(pid_of w100)
kill -STOP "$stopped"
begin w200
await_use w200 500 && ok "nor does a stopped one" || not_ok "nor does a stopped one"
kill -CONT "$stopped"
await sh -c "[ \$(ferry stats w100 --format json | jq '[.vcpus[].runs] | add') -gt 0 ]" # it answers again
begin w100 w200
await_use w100 600
share w200 w100 180 220 "it continues with its share and no more"
says "pause" 0 "w100: paused" ferry pause w100
kept=$(ferry_steal w100)
begin w200
await_use w200 100 && ok "nor does a paused one" || not_ok "nor does a paused one"
check "a paused machine has no steal time" [ "$(ferry_steal w100)" = "$kept" ]
says "resume" 0 "*" ferry resume w100
begin w100 w200
await_use w100 600
share w200 w100 180 220 "it has no claim after the pause"
says "snapshot" 0 "*" ferry snapshot w100 "$work/w100.snapshot"
ferry kill w100 >/dev/null
says "restore" 0 "*" ferry restore "$work/w100.snapshot" --detach
check "the steal time is restored" [ "$(ferry_steal w100)" -ge "$kept" ]
for name in w100 w200; do ferry kill $name >/dev/null; done
ferry rm --all >/dev/null

# ---- caps ----
# capped NAME PER-CENT: the cap is not exceeded. On a busy host it may not be reached.
capped() {
    await_use "$1" 300
    capped_used=$(($(grown "$1")))
    capped_most=$(($(($(now) - began)) / 100 * $2 + 40000000))
    if [ "$capped_used" -le "$capped_most" ]; then
        ok "a cap of $2 per cent"
    else
        not_ok "a cap of $2 per cent" "used $capped_used ns of $capped_most"
    fi
}
own c25 --cpu-cap 25%
begin c25
capped c25 25
ferry kill c25 >/dev/null
spin c150 --cpus 2 --cpu-cap 150% --cpu-backend own
begin c150
capped c150 150
says "a cap of one vCPU" 0 "*" ferry set c150 --cpu-cap none --cpu-cap 1=10%
sleep 0.1 # the grants of before have expired
before=$(ferry stats c150 --format json | jq '.vcpus[1].cpu_ns')
begin c150
await_use c150 300
one=$(($(ferry stats c150 --format json | jq '.vcpus[1].cpu_ns') - before))
check "holds that one" [ "$one" -le $(($(($(now) - began)) / 10 + 40000000)) ]
ferry kill c150 >/dev/null

# ---- long runs ----
# ns_for_each_run NAME: the mean CPU time of its next runs.
ns_for_each_run() {
    begin "$1"
    runs_before=$(ferry stats "$1" --format json | jq '.vcpus[0].runs')
    await_use "$1" 500
    echo $(($(grown "$1") / ($(ferry stats "$1" --format json | jq '.vcpus[0].runs') - runs_before + 1)))
}
own alone
check "a machine that only computes is seldom interrupted" [ "$(ns_for_each_run alone)" -gt 4000000 ]
ferry set alone --cpu-slice 1ms >/dev/null
check "but a slice that was asked for is kept" [ "$(ns_for_each_run alone)" -lt 3000000 ]
ferry kill alone >/dev/null

# ---- a machine without settings ----
spin plain
says "can get a cap later" 0 "*: CPU settings changed: effective now" ferry set plain --cpu-cap 20%
begin plain
capped plain 20
ferry kill plain >/dev/null
finish
