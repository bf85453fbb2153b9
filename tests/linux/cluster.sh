#!/bin/sh
# test: soak lab alone limit=2000
# Stock Linux migrates between two hosts of the lab, each with a kernel and an ordinary KVM of its own, and back: first with
# `ferry migrate`, then in a cluster of both hosts. The guest prints a tick five times a second. No tick may be lost or
# repeated, and its time never goes back. Runs on lab1 of `scripts/lab --hosts 2`; a job of the soak.
[ -n "$LAB_HOST" ] ||
    exec bash -o pipefail -c 'scripts/lab --hosts 2 --on 1 "$0" --on 2 true | sed -u "s/^lab1| //"' "$0"
. tests/lib/machine.sh

FERRY_RUNTIME_DIR=/tmp/ferry-run
# Hours of an ordinary host are seconds here: a lease that a slow second doesn't end.
lease="--lease 120s --deadline 100s --stop 10s --renew 2s"
elections="--heartbeat 500ms --election 5s-10s"
cat >"$work/script" <<'GUEST'
n=0
while :; do
    n=$((n + 1))
    echo "tick $n $(cut -d' ' -f1 /proc/uptime) end"
    sleep 0.2
done
GUEST

on_host() { # lab1|lab2 SCRIPT
    if [ "$1" = lab1 ]; then
        sh -c "$2"
    else
        lab-exec "$1" "cd $PWD && PATH=$PWD/build:\$PATH && export FERRY_RUNTIME_DIR=$FERRY_RUNTIME_DIR && $2"
    fi
}
linux="--kernel $PWD/build/linux/vmlinuz --initrd $PWD/build/linux/initramfs.cpio.gz --memory 256M"
append="console=ttyS0 quiet ferry.mode=cmd64=$(base64 "$work/script" | tr -d '\n')"

console() { on_host "$1" "cat $FERRY_RUNTIME_DIR/$2/console.log" 2>/dev/null; } # HOST MACHINE
ticks_at() { console "$1" "$2" | grep -q 'tick [0-9]* [0-9.]* end'; }
# check_ticks FILE: what the guest has printed on all hosts, one after the other.
check_ticks() {
    tr -d '\r' <"$1" | awk '
        /tick [0-9]+ [0-9.]+ end/ {
            sub(/.*tick/, "tick")
            if ($2 != last + 1) { print "tick " $2 " after " last; bad = 1 }
            if ($3 < time) { print "time " $3 " after " time; bad = 1 }
            last = $2; time = $3
        }
        END { if (last < 5) { print "only " last " ticks"; bad = 1 }; exit bad }'
}

# ---- ferry migrate ----

receiver_at() { # HOST ADDRESS
    on_host "$1" "ferry receive --listen tcp://$2:7100 --insecure >/tmp/receiver.log 2>&1 </dev/null &"
    await on_host "$1" "grep -q '^listening at' /tmp/receiver.log"
}

# shellcheck disable=SC2086 # several options
ferry run --name direct --detach --cpus 2 $linux --append "$append" >/dev/null
check "Linux ticks" await ticks_at lab1 direct
check "the other host waits for it" receiver_at lab2 10.77.0.2
check "it migrates" ferry migrate direct tcp://10.77.0.2:7100 --downtime 2s
check "it ticks there" await ticks_at lab2 direct
console lab1 direct >"$work/direct"
check "the first host waits for it" receiver_at lab1 10.77.0.1
check "it migrates back, over 4 connections" on_host lab2 \
    "ferry migrate direct tcp://10.77.0.1:7100 --downtime 2s --streams 4"
console lab2 direct >>"$work/direct"
check "it ticks here again" await ticks_at lab1 direct
console lab1 direct >>"$work/direct"
check "no tick is lost or repeated, and time goes on" check_ticks "$work/direct"
ferry kill direct >/dev/null

# ---- in a cluster ----

ferryd_start() { # lab1|lab2 NUMBER [OPTION]...
    started=$1 number=$2
    shift 2
    on_host "$started" "ferryd --data /tmp/ferry-data --name $started --runtime-dir $FERRY_RUNTIME_DIR $elections \
        --listen-peer 10.77.0.$number:7000 --listen-client 10.77.0.$number:7001 $* >/tmp/ferryd.log 2>&1 </dev/null &"
}
field() { ferry vm show linux --format json 2>/dev/null | jq -r ".$1"; }
alive() { [ "$(ferry cluster hosts --format json 2>/dev/null | jq '[.[] | select(.state == "alive")] | length')" = "$1" ]; }
show_logs() {
    for host in lab1 lab2; do
        on_host "$host" "tail -n 30 /tmp/ferryd.log $FERRY_RUNTIME_DIR/*/log" 2>&1 | sed "s/^/# $host: /"
    done
}
is_migrating_to() { # HOST: requested, under way, or there
    ferry vm migrate --no-wait linux --to "$1" 2>&1 || [ "$(field migration.target)$(field migrate_to)" != nullnull ] || [ "$(field host)" = "$1" ]
}
has_migrated_to() { [ "$(field host) $(field state) $(field migration.stage)" = "$1 running null" ]; }
migrate() { # FROM TO; keeps what it has printed. Without --wait, because ferryd may be too slow here to answer in time
    await is_migrating_to "$2" && await has_migrated_to "$2" || { ferry vm show linux; return 1; }
    console "$1" "$uuid" >>"$work/all"
}

ferryd_start lab1 1
init_cluster() { ferry cluster init $lease; }
check "one host creates a cluster" await init_cluster
check "it is alive" await alive 1
token=$(ferry cluster token --quiet)
ferryd_start lab2 2 --join "$token@10.77.0.1:7001"
check "the other one joins by a token" await alive 2
# shellcheck disable=SC2086 # several options
uuid=$(ferry vm create linux $linux --append "$append")
runs() { [ "$(field state)" = running ]; }
check "Linux is placed, and runs" await runs
first=$(field host)
second=$([ "$first" = lab1 ] && echo lab2 || echo lab1)
check "it ticks" await ticks_at "$first" "$uuid"
check "it migrates to the other host" migrate "$first" "$second"
check "it ticks there" await ticks_at "$second" "$uuid"
check "it migrates back" migrate "$second" "$first"
check "it ticks here again" await ticks_at "$first" "$uuid"
sleep 2
console "$first" "$uuid" >>"$work/all"
check "in the epochs of its migrations" test "$(field epoch)" = 4
check "no tick is lost or repeated, and time goes on" check_ticks "$work/all"
ferry vm delete linux --wait
passing || show_logs
finish
