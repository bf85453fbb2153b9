#!/bin/sh
# test: quick kvm
# ferry set: what changes at once, what at the next start, and what is refused.
. tests/lib/machine.sh

# has NAME FILTER: the description has it.
has() { ferry inspect "$1" | jq -e "$2"; }
ends() { ferry kill "$1" >/dev/null && await is_state "$1" ended; }

run web "hotplug rounds=3" --balloon --disk "$work/first,size=1M" >/dev/null
check "a guest waits for devices" await sh -c 'ferry logs web | grep -q "hotplug ready"'
says "CPUs wait for the next start" 0 "web: 2 CPUs: at the next start" ferry set web --cpus 2
check "so the machine still has one" has web '.cpus == 1'
says "less memory comes at once" 0 "web: memory 24 MiB: now" ferry set web --memory 24M
says "more than at the start doesn't" 0 "web: memory 48 MiB: at the next start" ferry set web --memory 48M
says "CPU time" 0 "web: CPU time: now" ferry set web --cpu-weight 200 --cpu-cap 50%
check "applies" has web '.cpu_time.weight == 200'
says "a disk" 0 "web: disk1 added: now" ferry set web --disk "$work/second,size=2M"
check "is there" has web '.disks[1].id == "disk1"'
says "a disk that doesn't exist" 1 "*nowhere*No such file*" ferry set web --disk "$work/nowhere"
check "changes nothing" has web '.disks | length == 2'
run holder idle --disk "$work/held,size=1M" >/dev/null
says "a disk that another machine has" 1 "*held*in use*" ferry set web --cpus 3 --disk "$work/held"
check "doesn't change the next start" jq -e '.cpus == 2 and (.disks | length) == 2' "$FERRY_RUNTIME_DIR/.machines/web/description.json"
says "if a second disk fails" 1 "*first*in use*" ferry set holder --disk "$work/extra,size=1M" --disk "$work/first"
check "the first one is taken back" has holder '.disks | length == 1'
check "with its new file" [ ! -e "$work/extra" ]
says "the guest releases it" 0 "web: disk1 removed: now" ferry set web --remove disk1
says "another one" 0 '*"change": "disk1 added"*"when": "now"*' ferry set web --disk "$work/second" --format json
ends web
check "the ended machine has all changes" has web \
    ".cpus == 2 and .memory == 50331648 and .cpu_time.weight == 200 and .disks[1].path == \"$work/second\""
says "an ended machine changes, too" 0 "web: disk1 removed: at the next start" ferry set web --remove disk1
check "it starts" ferry start web
check "with them" has web '.cpus == 2 and (.disks | length) == 1'
ends web

says "a device that isn't there" 1 "*'web': it has no device 'disk7', only disk0" ferry set web --remove disk7 --disk "$work/third,size=1M"
check "changes nothing" [ ! -e "$work/third" ]
says "too little memory" 1 "*'web': *16 MiB*" ferry set web --memory 1M
check "changes nothing either" has web '.memory == 50331648'
says "no change" 2 "*nothing to change*" ferry set web
says "no machine" 1 "*there is no machine named 'nobody'*" ferry set nobody --cpus 2
finish
