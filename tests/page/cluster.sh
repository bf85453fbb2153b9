#!/bin/sh
# test: check kvm namespaces leases cpu
# The web page in Chromium with a real cluster: a machine is created, used, migrated, and survives the loss of its host.
security= # with certificates
. tests/lib/hosts.sh
. tests/lib/page.sh

# An image that the page offers. The machine's kernel is the test guest, so the disk may be empty.
web=$work/web
mkdir -p "$work/pool" "$web" "$work/config/ferry/images.d"
use_own_pool "$work/pool"
chmod 755 "$work" # downloads run as a user of their own
truncate -s 16M "$work/raw"
qemu-img convert -q -f raw -O qcow2 "$work/raw" "$web/test.qcow2"
(cd "$web" && sha512sum test.qcow2 >SUMS)
LISTEN=10.77.0.254 ip netns exec "$net-hub" python3 tests/machine/cli/image_server.py "$web" &
server=$!
browser=
page_cleanup() {
    [ -n "$browser" ] && kill "$browser" 2>/dev/null
    kill "$server" 2>/dev/null
}
at_exit page_cleanup
await test -s "$web/.port"
echo "{\"images\": {\"test:1\": {\"url\": \"http://10.77.0.254:$(cat "$web/.port")/test.qcow2\", \"checksums\": \"SUMS\",
    \"http\": true, \"firmware\": [\"bios\"]}}}" >"$work/config/ferry/images.d/test.json"

for i in 1 2 3; do
    facts "$i" --host-pool "disks=$work/pool" --host-dir "operator=$(dirname "$guest")" --listen-web "10.77.0.$i:8443"
done
require "three hosts form a cluster" hosts_start 3
token=$(on 1 cluster token create --role admin --name tester --format json | jq -r .token)

# The browser does the work, and names the host that should lose its power.
mkfifo "$work/lose"
FERRY_TOKEN=$token FERRY_GUEST=$guest ip netns exec "$net-hub" \
    node tests/page/cluster.mjs https://10.77.0.1:8443 3>"$work/lose" &
browser=$!
while read -r host; do
    power_off "${host#h}"
done <"$work/lose"
subtests wait "$browser"
browser=
check "no machine ran twice" check_traces
finish
