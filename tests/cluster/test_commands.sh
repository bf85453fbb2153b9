#!/bin/sh
# test: check kvm namespaces
# ferry exec, cp and freezing with ferry-guest in a cluster: a command follows its machine. Resizing uses the same agent.
security=
. tests/lib/hosts.sh
. tests/lib/guest_program.sh

require "two hosts form a cluster" hosts_start 2 1
on 1 cluster client-certificate alice --out "$work/alice" >/dev/null
on 1 cluster client-certificate bob --out "$work/bob" --read-only >/dev/null
far() { # CLIENT COMMAND...
    client=$1
    shift
    FERRY_CLUSTER=$work/$client hub "$ferry" "$@"
}
attach_guest_programs "$work/run1" "$work/run2"
echo "{\"kernel\": \"$guest\", \"append\": \"test=program\", \"memory\": \"32M\", \"guest_program\": true}" >"$work/web.json"
for invalid in '"cpus": 1, "memory": 1' '"cpus": 1, "memory": 33554433'; do
    says "the API rejects $invalid" 1 "*invalid*" on 1 cluster api vm.create name=odd "description={\"kernel\": \"$guest\", $invalid}"
done
require "a machine starts" on 1 vm create web --file "$work/web.json" --net user --wait
says "it gets ready" 0 "web: ready" far alice wait --ready web
says "wait has a timeout" 124 "*timed out*'web' to stop*" far alice wait --timeout 300ms web
says "a viewer runs no commands" 125 "*read-only certificate*" far bob exec web true

has_more_than() { [ "$(stat -c %s "$work/output")" -gt "$1" ]; }
flows() { await has_more_than $(($(stat -c %s "$work/output") + 200000)); }
: >"$work/output"
while [ ! -e "$work/enough" ] && head -c 30000 /dev/urandom; do sleep 0.05; done | tee "$work/input" |
    far alice exec -i web sh -c 'cat; exit 7' >"$work/output" &
command=$!
for _ in 1 2; do
    require "data flows" flows
    require "the machine migrates" on 1 vm migrate web --wait
done
: >"$work/enough"
wait $command
check "the status arrives" [ $? = 7 ]
check "no byte is lost or repeated" cmp "$work/input" "$work/output"
says "a file is copied" 0 "root:*" on 2 cp web:/etc/passwd /dev/stdout
check "a snapshot freezes" on 2 vm snapshot web "$work/web.snap" --freeze on
far alice exec web sh -c 'mkdir -p /run/cloud-init && touch /run/cloud-init/result.json'
export FERRY_DATA_DIR="$work/ferry"
says "ssh fails once the guest has booted without a server" 255 "*cannot log in to *nothing*listening on port 22*" far alice vm ssh web true
far alice exec web socat TCP-LISTEN:22,bind=127.0.0.1 /dev/null >/dev/null 2>&1 &
await far alice exec web grep -q ':0016 ' /proc/net/tcp
says "and when it can't reach a server that listens" 255 "*doesn't respond*firewall*" far alice vm ssh web true
on 1 inspect web >"$work/inspected.json"
check "the output of inspect creates a similar machine" on 1 vm create twin --file "$work/inspected.json" --stopped
says "with the same settings" 0 test=program eval 'on 1 inspect twin | jq -r .description.append'

# The container's /sys is an ordinary directory, so the test decides which CPUs the guest finds.
require "a resizable machine starts" eval 'on 1 vm create app --file "$work/web.json" --max-cpus 4 --wait && on 1 wait --ready app'
cpus=$work/guests/$(machine_field app uuid)/sys/devices/system/cpu
mkdir -p "$cpus/cpu0" "$cpus/cpu1" && touch "$cpus/uevent" && echo 0 >"$cpus/cpu1/online"
resize_with_api() { # CPUS
    on 2 cluster api vm.set name=app "revision=$(machine_field app revision)" "next={\"cpus\": $1}" live=true \
        timeout_ns=1000000000 --format json | jq -c '.resize.cpus | [.actual, .reached, .unconfirmed]'
}
says "the API adds a vCPU" 0 '?2,true,null?' resize_with_api 2
check "and has the guest agent bring it online" grep -x 1 "$cpus/cpu1/online"
says "a vCPU that the guest doesn't use isn't counted" 0 '?2,false,null?' resize_with_api 3
finish
