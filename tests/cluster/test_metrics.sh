#!/bin/sh
# test: check kvm namespaces leases
# The port for monitors: its text is Prometheus' (promtool has a word, too), says
# what is true, and does so without a majority; what it isn't for is refused.
security=
. tests/lib/hosts.sh

facts 1 --metrics 10.77.0.1:9100
facts 2 --metrics 10.77.0.2:9100
facts 3 --metrics 10.77.0.3:9100
require "three hosts form a cluster" hosts_start 3
get() { # HOST [PATH [OPTION...]]
    where=$1
    path=${2:-metrics}
    [ $# -gt 1 ] && shift
    shift
    hub curl -s --max-time 20 "$@" "http://10.77.0.$where:9100/$path"
}
shows() { # LINE [HOST]
    get "${2:-1}" >"$work/text" && grep -qxF "$1" "$work/text"
}
well_formed() {
    python3 "tests/cluster/metrics_check.py" <"$work/text" | sed 's/^/# /' | (! grep .)
}

on 1 vm create web --kernel "$guest" --append "test=idle" --memory 64M --with host:h2,soft=1000 --wait >/dev/null
on 1 vm create off --kernel "$guest" --memory 64M --stopped >/dev/null
check "a machine is shown where it runs" await shows 'ferry_machine_running{machine="web",host="h2"} 1'
check "the text is well formed" well_formed
check "machines are counted by state" test "$(grep '^ferry_machines{' "$work/text" | grep -v ' 0$' | sort)" = \
    'ferry_machines{state="running"} 1
ferry_machines{state="stopped"} 1'
check "hosts are shown" grep -qxF 'ferry_host_promised_memory_bytes{host="h2"} 67108864' "$work/text"
# On a busy host its first start may have come too late for its deadline.
counted() { get 2 | awk '$1 == "ferry_machine_starts_total" && $2 >= 1 { found = 1 } END { exit !found }'; }
check "who started it has counted it" counted
one_leads() { [ "$(for i in 1 2 3; do get $i; done | grep -c '^ferry_raft_is_leader 1$')" = 1 ]; }
check "one member leads" await one_leads
if promtool=$(scripts/debian-package prometheus); then
    check "promtool accepts it" sh -c "$promtool/usr/bin/promtool check metrics <'$work/text'"
else
    skip "promtool accepts it" "promtool (Debian: prometheus) is neither in the cache nor to be had"
fi
quiet on 1 cluster api backup.repository_add "location=$work/missing" password=none
quiet on 1 backup schedule web --to "$work/missing"
check "a backup that fails stays due" await shows "ferry_backup_due{machine=\"web\",repository=\"$work/missing\"} 1"
subtests tests/repo/monitoring.py "$work/text"
on 1 vm migrate web --to h3 --wait >"$work/output" 2>&1 || sed "s/^/# /" "$work/output"
check "a migration is counted where it was decided" shows 'ferry_migrations_total{result="done"} 1' 2

check "another path is 404" test "$(get 1 other -o /dev/null -w '%{http_code}')" = 404
check "another method is 405" test "$(get 1 metrics -o /dev/null -w '%{http_code}' -X POST)" = 405
head -c 50000 /dev/zero | tr '\0' a >"$work/long"
check "a request without an end is refused" sh -c "! ip netns exec '$net-hub' curl -sSf --max-time 20 \
    -H @'$work/long' -H \"X: \$(cat '$work/long')\" http://10.77.0.1:9100/metrics 2>/dev/null"
# Those who say nothing take the places there are, until their time is up.
crowd_start 10.77.0.1:9100 100
check "idle clients keep no others out" shows 'ferry_store_reachable 1'
crowd_end

# ---- parts that machines don't need ----
facts 2 --metrics 10.77.0.2:9101 --listen-web 10.77.0.2:8443 --web-certificate "$work/own.pem" --web-key "$work/own.key"
own_key() { # NAME: makes a certificate and its key
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj "/CN=$1" \
        -keyout "$work/own.key" -out "$work/own.pem" 2>/dev/null
}
own_key first
cp "$work/own.pem" "$work/first.pem"
own_key second
cp "$work/first.pem" "$work/own.pem"
on 1 vm create stays --kernel "$guest" --append "test=idle" --memory 64M --host h2 --wait >/dev/null
ip netns exec "$net-2" socat TCP-LISTEN:9101,bind=10.77.0.2,fork,reuseaddr EXEC:true 2>/dev/null &
taker=$!
await ip netns exec "$net-2" socat -u /dev/null TCP:10.77.0.2:9101 2>/dev/null
epoch=$(machine_field stays epoch)
ferryd_kill 2
ferryd_start 2
has_problems() { # JQ-CONDITION
    on 1 cluster status --format json | jq -e ".verdicts | map(select(.name == \"h2\").verdict_reason) | join(\"\") | $1" >/dev/null
}
check "a port in use and a wrong key are reported by the cluster" \
    await has_problems 'test("metrics server isn.t running.*in use") and test("web server isn.t running.*doesn.t match")'
# The state is unknown until the restarted ferryd has reported it.
is_same_run() { [ "$(machine_field stays state) $(machine_field stays epoch)" = "running $epoch" ]; }
check "while the host's machine runs on" await is_same_run
kill "$taker"
own_key third
check "both parts run once they can" await has_problems '. == ""'
check "for metrics" await hub curl -sf --max-time 20 -o /dev/null http://10.77.0.2:9101/metrics
check "and the page" hub curl -sSk -o /dev/null https://10.77.0.2:8443/

power_off 2
power_off 3
check "without a majority it says so, and shows what the member knows" \
    await shows 'ferry_store_reachable 0'
check "which is well formed too" well_formed
check "with Raft's numbers" grep -q '^ferry_raft_term [0-9]' "$work/text"
finish
