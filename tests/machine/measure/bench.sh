#!/bin/sh
# test: check kvm
# ferry bench, and the report of a command.
# shellcheck disable=SC2086 # $command_image has several words
. tests/lib/migration.sh
. tests/lib/guest_program.sh
use_fake_ssh
FERRY_RUNTIME_DIR=$work/a
start_guest_programs "$work/a" "$work/b"
cd "$work" || exit
has() { jq -e "$2" "$1" >/dev/null || { head -c 3000 "$1" && false; }; }
bench() { ferry bench $command_image "$@"; }
is_clean() {
    [ "$(ferry ps -aq; at b ferry ps -aq; ferry disk ls --format json | jq '.[].template // empty'; ferry image ls --format json | jq -r '.[].name')" = tiny ]
}

says "a parameter without effect is refused" 2 "*'cpu_s' has no effect*" bench -L cpu_s 1,2 -- true
says "so is one without values" 2 "*-L requires NAME VALUES*" bench -L cpus -- true
says "an option after a one-word command gets a note" 2 "*-L was treated as a ferry option*ls, put --*" bench ls -L cpu_s 1,2
says "and a broken filter" 2 "*--metric n*" bench --metric 'n=.[' -- true
says "a failed set-up says why" 125 "*--setup failed with status 3 and printed \"no luck\"*" bench --out one --setup 'echo no luck; exit 3' -- true
says "--user applies to the commands" 125 "*user 'anna' doesn't exist*" bench --out one --user anna -- true
says "a failed boot shows the console" 125 "*start boot=*unknown result=fail*boot*'cpus=1' failed*" \
    ferry bench tiny --kernel "$root/$GUEST" --append test=none --memory 32M --disk-size 1M --net none --out one -L cpus 1,2 -- true
check "failures leave nothing" is_clean

echo 'echo "$1" >>log; echo "{\"n\": $1, \"points\": [[0, 1], [0.1, 5]]}"; echo "took 7.5 ms" >&2' >job
first() {
    bench --out one --setup 'echo setup >>log' --in job -L cpus 1,2 --metric n:higher=.n --metric 'took_ms=/took (\S+)/' \
        --series curve=.points "$@" -- sh job '{cpus}'
}
says "a benchmark shows progress and tables" 0 "*run 4 of 4, *left*n, higher is better*cpus=2*+100.0%*too few runs*took_ms*time (s), lower*user*system*took_ms has no verdict*" first -r 2
says "the set-up has run once, and the combinations in turns" 0 "setup 1 2 2 1" xargs -a "$guest_home/log"
check "each clone had its parameter, and all its memory" has one/results.json \
    '[.combinations[] | .machine.cpus, (.machine.tuning.prealloc and .machine.resizable == null), .runs[1].values.n] == [1, true, 1, 2, true, 2]'
says "the CSV has the medians" 0 "*2,took_ms,2,7.5,*" cat one/summary.csv
check "the page has plots" grep -q 'src="data:image/svg' one/report.html
check "nothing is left" is_clean
says "finished results aren't replaced" 2 "*finished benchmark*" first -r 2
echo >>job
says "nor continued with a changed file" 2 "*file 'job' changed*" first -r 3
says "compare reads the results" 125 "*too few runs*(skipped: *took_ms*" ferry bench compare one one --fail-if-worse 3% --metric n --metric user_time

echo 'echo $(($1 * $2)) | tee result' >job
matrix() { bench --out matrix -r 1 --in job -L cpus 1,2 --keep result --metric n:higher=. \
    -p 'echo 9 >n' -n old 'sh job $(cat n) {cpus}' -p 'echo 6 >n' -n new 'sh job $(cat n) {cpus}' "$@"; }
says "several commands share one --prepare, or have one each" 2 "*--prepare*3 times*2 commands*" matrix -p true
says "several commands are compared within each group" 0 "*cpus=2  command=old  *18 *baseline*command=new  *12 *-33.3%*" matrix
says "a file of each run is kept" 0 "9 6 18 12" sh -c 'cat matrix/runs/[1-4].1/files/result | xargs'
says "the same runs can have another baseline" 0 "*command=new  cpus=2 *baseline*cpus=1 *-50.0%*" matrix --baseline cpus=2
says "which must exist" 2 "*value '3'*'cpus'*: 1, 2)" matrix --baseline cpus=3
says "compare names what differs" 0 "*command changed*SHA-256 of job changed*" \
    sh -c 'jq ".combinations[0].command = [\"other\"] | .digests.job = \"0\"" matrix/results.json >changed.json; ferry bench compare matrix changed.json'

cp "$root"/tests/machine/measure/recorded/fio-*.txt "$guest_home"
says "--metrics reads the metrics that apply to each job" 0 "*iops (IO/s), higher*job=null *148,945*211× higher*write_latency (µs), lower*" \
    bench --out fio -r 1 --metrics fio -L job mixed,null 'cat fio-{job}.txt'
says "a metric whose unit changes is discarded, and the others are kept" 1 "*units differ*time (s)*baseline*from 'us' to 'ms'*" \
    bench --out units -r 1 --metric 'delay:lower=/([0-9.]+)/' -L delay 990us,1.1ms 'echo {delay}'

says "--timeout limits --prepare" 1 "*--prepare failed with status 124*" bench --out other -r 1 --timeout 200ms \
    -L cpus 1,2 --env 'N={cpus}' --setup 'echo $N >>setups' --prepare 'sleep 1000' -- true
says "each environment has its own set-up" 0 "1 2" xargs -a "$guest_home/setups"
check "a parameter that another option uses stays an option" has other/results.json '.combinations[1].machine_options | index("--cpus=2")'

says "failed runs are recorded" 1 "*all runs failed*" bench --out failed -r 1 --metric n=. -L how 'echo 1,echo \<b\> >&2; exit 3,true' -- sh -c '{how}'
check "with their reasons" has failed/results.json '[.combinations[].runs[0].error] |
    .[0] == null and (.[1] | test("status 3: <b>")) and (.[2] | test("found nothing"))'
check "which can't add HTML to the page" not grep -q '<b>' failed/report.html

says "a command's own 124 and 125 are exits" 0 "*exited with status 124*exited with status 125*" bench --out own -r 1 -i 'exit 124' 'exit 125'
says "unlike a timeout and a signal" 1 "*timed out*killed by signal 9*" bench --out own --overwrite -r 1 -i --timeout 2s 'sleep 1000' 'kill -9 $$'
says "processes in the background are named" 0 "*command=left: 1 of 1 runs left processes*background*" \
    bench --out left -r 1 -n left 'sleep 1000 &>/dev/null' -n waits 'sleep 0.1 & wait; echo kept >&2; echo lost'
check "only where they are left" has left/results.json '[.combinations[].runs[0].left_running | length > 0] == [true, false]'
says "output that nothing reads is dropped in the guest" 0 kept cat left/runs/2.1/stdout left/runs/2.1/stderr
bench --out held -r 1 --metric 'n=/^last (.*)/' 'seq 100000; touch written; until [ -e seen ]; do sleep 0.1; done; echo last 7' >/dev/null 2>&1 &
await test -e "$guest_home/written"
check "output for a metric stays in the guest while the clock runs" not test -s held/runs/1.1/stdout
touch "$guest_home/seen"
wait $!
says "and arrives whole afterwards" 0 "100001 7" sh -c 'echo $(wc -l <held/runs/1.1/stdout) $(jq ".rows[0].values[0]" held/results.json)'
says "the end of a long standard error explains a failure" 1 "*exited with status 1: 99998 / 99999 / 100000*" bench --out long -r 1 'seq 100000 >&2; false'

export SECRET=hunter2
check "a benchmark has a variable" bench --out variable -r 1 --env SECRET -- true
check "whose value no file has" not grep -rq hunter2 variable
SECRET=second
says "another value doesn't continue it" 2 "*--env SECRET changed*" bench --out variable -r 2 --env SECRET -- true
SECRET=hunter2
check "the same value does" bench --out variable -r 2 --env SECRET -- true

# ---- disks ----
other=$(mktemp -d /dev/shm/ferry-test.XXXXXX)
at_exit "rm -rf $other"
says "a parameter can't compare storage of writable disks" 2 "*cannot compare storage*" \
    bench -L place "$other,$work" --disk '{place}/data.raw,size=1M' -- true
says "an invalid disk is a usage error" 2 "*--disk: invalid option 'bogus'*" bench --disk data.raw,bogus -- true
says "a disk on other storage gets a warning" 0 "*used a copy of '$other/data.raw' on *instead of *tmpfs*" \
    bench --out disks -r 1 --disk "$other/data.raw,size=1M" -L disk-cache unsafe,none -- true
check "the runs have the cache mode, and with none no base" has disks/results.json \
    '[.combinations[] | .disks[0].cache, .disks[1].cache] == ["unsafe", "writeback", "none", "writeback"] and .combinations[1].machine.disks[0].base == null'
check "which the page names" grep -q 'cache=none, on ' disks/report.html
echo changed >>"$other/data.raw"
says "a changed disk doesn't continue a benchmark" 2 "*disk '$other/data.raw' changed*" \
    bench --out disks -r 2 --disk "$other/data.raw,size=1M" -L disk-cache unsafe,none -- true
check "each --append counts" bench --out append -r 1 --append first -L append second -- true
says "in its order" 0 "panic=-1 test=program first second" jq -r '.combinations[0].machine.append' append/results.json

# The second and the third start of the command never end.
script='echo >>count; n=$(wc -l <count); touch started$n; [ $n = 1 ] || [ $n = 4 ] || sleep 1000'
for turn in TERM:2 KILL:3; do
    ferry bench $command_image --out continued -r 2 -- sh -c "$script" >/dev/null 2>&1 &
    await test -e "$guest_home/started${turn#*:}"
    kill -"${turn%:*}" $!
    wait $!
done
says "after SIGTERM and SIGKILL it continues, without a boot" 0 "run 2 of 2*" bench --out continued -r 2 -- sh -c "$script"
check "and cleans up" is_clean
jq 'del(.digests) | .templates[].digests.tiny = "another"' continued/state.json >state.json && mv state.json continued/
for turn in first second; do
    says "a changed image is refused the $turn time" 125 "*'tiny' has changed*" bench --out continued -r 3 -- sh -c "$script"
done

(await eval 'grep -qs "migrated to this host" b/bench-*/log && ! pgrep -f "ferry migrate bench-.* --downtime $$s"'; touch "$guest_home/go") >/dev/null &
check "a run migrates" bench --out migrated -r 1 --at 0s "migrate b --downtime $$s" -- sh -c 'until [ -e go ]; do sleep 0.1; done'
check "its counters follow, and the event is recorded" has migrated/results.json \
    '.combinations[0].runs[0] | .totals.migrations == 1 and .events[0].end_s > .events[0].begin_s'
check "neither host keeps anything" await is_clean
says "an action that comes too late fails the run" 1 "*exited before --at*" bench --out late -r 1 --at 1h pause -- true
echo precious >precious
says "an export follows no link that the guest has made meanwhile" 125 "*replaced with a symbolic link*" \
    bench --out planted -r 1 --export-csv "$guest_home/table.csv" -- ln -s "$work/precious" table.csv
says "so the link's target is unchanged" 0 precious cat precious
mkdir -p private/1.2 && : >private/1.2/kept
linked() { bench --out "$guest_home/own" -r 2 -- sh -c "rm -r own/runs; ln -s $work/private own/runs"; }
says "nor are runs saved through one" 125 "*replaced with a symbolic link*" linked
says "or removed, when the benchmark continues" 125 "*replaced with a symbolic link*" linked
says "so that directory is unchanged" 0 "private private/1.2 private/1.2/kept" sh -c 'find private | xargs'

edited() { bench --out edited -r 1 -L word "a''b" --series 'dot=/(1) (2)/' -- echo 1 2 '{word}'; }
check "a plot may have a single point, and quotes in its labels" edited
edit() { jq "$2" "$1" >edit && mv edit "$1"; }
edit edited/state.json '.finished_runs = 0'
edit edited/runs/1.1/run.json '.series.dot = [["`touch injected`0", 1], ["1", 2]]'
edit edited/runs/1.1/report.json '.samples = [{elapsed_s: "0"}]'
says "a guest may have changed the files of a run" 125 "*may be corrupt*" edited
check "gnuplot runs no command of theirs" test ! -e injected

says "ferry run keeps the command's status" 3 "" ferry run $command_image --rm --report run.json -e KEY=secret -- sh -c 'exit 3'
check "and reports the command" has run.json '.exit_status == 3 and .complete and .command[0] == "sh" and .environment == ["KEY"] and
    .guest.elapsed_s > 0 and .samples[0].vcpu_ns == 0 and .totals.vcpu_ns > 0 and (.digests.image | length) == 64'
ferry run $command_image --rm --name job --report run.json -- sh -c 'touch running; sleep 1000' 2>/dev/null &
await test -e "$guest_home/running"
ferry kill job >/dev/null
wait $!
check "the counters outlast a machine that ends under its command" has run.json '.exit_status == 125 and .complete and .stats.state == "stopped"'
finish
