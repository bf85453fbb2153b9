#!/bin/sh
# test: check kvm namespaces
# ferry exec, cp and freezing with ferry-guest in a cluster: a command follows its machine.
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
finish
