#!/bin/sh
# test: check kvm namespaces cpu
# Two hosts with one CPU each: busy guests that share a host are spread, and then stay where they are.
. tests/lib/hosts.sh

# shellcheck disable=SC2046 # a list of numbers
set -- $(python3 -c 'import os; print(*sorted(os.sched_getaffinity(0)))')
[ $# -ge 2 ] || skip_all "balancing" "there is only one CPU"
facts 1 --metrics 10.77.0.1:9100
require "a cluster starts" hosts_start 1
# A client host has only a part of the records, and fewer rights.
members=2
network_add 2
host_boot 2 --role client --join "$(on 1 cluster token --quiet)@$(member_address 1)"
require "a client host joins it" await hosts_alive 2
require "guests have to suffer for three seconds" on 1 cluster set --balance-after 3s

# Other tests use the same CPUs and memory, and would rightly keep machines off these hosts. So the hosts are told that all
# else has a low priority, and that memory is free. What the guests use, and how long they wait, is real.
printf 'MemTotal: 8000000 kB\nMemAvailable: 6000000 kB\n' >"$work/meminfo"
: >"$work/stat"
python3 - "$work/stat" "$1" "$2" <<'END' &
import os, sys, time
file = os.open(sys.argv[1], os.O_WRONLY)
while True:
    ticks = int(time.monotonic() * os.sysconf("SC_CLK_TCK"))
    os.pwrite(file, "".join(f"cpu{cpu} 0 {ticks:15} 0 0 0 0 0 0\n" for cpu in sys.argv[2:]).encode(), 0)
    time.sleep(0.05)
END
ticker=$!
end_ticker() { kill "$ticker"; }
at_exit end_ticker
confine() { # HOST CPU
    for file in stat meminfo; do
        nsenter --target "$(cat "$work/init$1")" --mount mount --bind "$work/$file" "/proc/$file" || return
    done
    taskset -apc "$2" "$(ferryd_pid "$1")" >/dev/null
}
require "h1 gets one CPU" confine 1 "$1"
require "and h2 another" confine 2 "$2"

create() { # NAME TEST
    quiet on 1 vm create "$1" --kernel "$guest" --append "$2" --memory 32M --host h1 --wait &&
        quiet on 1 set "$1" --any-host --balance off
}
plan_is() { on 1 cluster balance --format json | tee "$work/plan" | jq -e "$1" >/dev/null || { cat "$work/plan"; false; }; }
places() { echo "$(machine_field one host) $(machine_field two host) $(machine_field idle host)"; }
has_metric() { hub curl -s --max-time 20 http://10.77.0.1:9100/metrics | grep -qxF "$1"; }
report_of() { hub "$ferry" cluster store get "ferry/loads/$1" --store "$(member_address 1)" --timeout 5s 2>/dev/null; }

require "an idle guest starts" create idle test=idle
quiet on 1 set idle --balance on
check "while no guest suffers, no load is written to the store" test "$(report_of h1)$(report_of h2)" = ""
require "a busy guest joins it" create one "test=spin seconds=3000 report=3000"
require "and another one" create two "test=spin seconds=3000 report=3000"
check "the plan says that they suffer, and why they stay" \
    await plan_is '.moves == [] and (.overloaded[0] | .host == "h1" and (.obstacle | test("excluded.*2 machines")))'
check "so does a metric" has_metric 'ferry_host_overloaded{host="h1"} 1'
quiet on 1 set two --balance on
proposes() { on 1 cluster status | grep -q "^balance  *two: h1 -> h2, because guests on host 'h1' are waiting for a CPU"; }
check "the status proposes a move" await proposes
check "now the hosts have reported their load" test -n "$(report_of h2)"
check "by default, that is all" test "$(places)" = "h1 h1 h1"

quiet on 1 set one --balance on
quiet on 1 cluster set --balance auto
is_spread() { case $(places) in "h1 h2 h1" | "h2 h1 h1") ;; *) false ;; esac }
check "the cluster spreads the busy guests by itself" await is_spread
spread=$(places)
# Each host reports about every two seconds, and a plan follows each report.
reports() { [ "$(report_of h2 | tail -n 1 | jq .time_ms)" -ge "$1" ]; }
check "the hosts go on measuring" await reports $(($(date +%s) * 1000 + 6000))
check "and then they stay" test "$(places)" = "$spread"
check "with nothing left to do" plan_is '.moves == []'
on 1 vm events --once --since 1 >"$work/events"
check "the move is an event with its reason" test "$(grep -c "scheduled to migrate to h2 because guests on host 'h1' are waiting" "$work/events")" = 1
check "and was the only one" test "$(grep -c "is migrating to" "$work/events")" = 1
check "no machine ran twice" check_traces
finish
