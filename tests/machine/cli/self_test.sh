#!/bin/sh
# test: check kvm cpu
# test[real]: soak real-kvm smp
# ferry doctor --self-test needs only the two programs, notices faults, and leaves nothing behind.
. tests/lib/machine.sh
own=$work/alice
mkdir "$own"
cp "$build/ferry" "$build/ferry-machine" "$own"
self_test() { env -C / PATH=/nowhere FERRY_DATA_DIR="$work/unused" "$own/ferry" doctor --self-test "$@"; }

says "the self-test passes" 0 "*kernel*processor*ok *boot*ok *time*ok *disk*ok *network* default network *qcow2 disks *shared folders *ok *snapshot*ok *migration*passed" self_test
echo "$says_output" | sed 's/^/# /' | tee "$work/report"
check "the report has no paths" not grep -E '/tmp|/sys|/home' "$work/report"
check "the user's data directory is untouched" test ! -e "$work/unused"
check "no machine is left" not pgrep -f "$own/"

"$own/ferry" doctor --self-test >/dev/null &
tester=$!
open_files() { for fd in "/proc/$tester/fd"/*; do readlink "$fd"; done; } # BusyBox's readlink takes only one
find_directory() { directory=$(pgrep -P $tester >/dev/null && open_files | grep -m 1 'self-test\.......$'); }
require "another self-test runs" await find_directory
kill $tester
wait $tester 2>/dev/null
check "a signal removes its files" test ! -e "$directory"
check "and its machines" await not pgrep -f "$own/"

rm "$own/ferry-machine"
says "a failure names no path" 1 "*bad *boot*find ferry-machine*in 'PATH' and 'PATH'*failed" self_test

# In the place of a machine: a guest whose clock jumps, and that reads wrong data afterwards.
cat >"$own/ferry-machine" <<'END'
#!/bin/sh
echo "ferry-guest: start"
case $(/bin/cat "/dev/fd/$2") in *test=blk*) echo "ferry-guest: blk error sector=7" ;; esac
printf 'ferry-guest: %s\n' "idle beat=1 ms=0" "idle beat=4 ms=900000" "gap ready" "result=pass"
END
chmod +x "$own/ferry-machine"
says "faults of a guest are reported" 1 "*ok *boot*bad *time*ms ahead*bad *disk*sector=7*bad *network*machine stopped*" self_test
verdict() { self_test --format json | jq -r '.findings[] | select(.subject == "self-test") | .verdict'; }
says "also as JSON" 0 bad verdict
finish
