#!/bin/sh
# test: check kvm namespaces
# Hosts get images from each other: one download, lost holders, a holder that lies, a full disk.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_images.sh
lease_times= # limited links delay renewals

web=$work/web
mkdir -p "$work/pool" "$web" "$work/config/ferry/images.d" "$work/images4"
use_own_pool "$work/pool"
chmod 755 "$work" # downloads run as a user of their own
mount -t tmpfs -o size=20m,mode=700 small "$work/images4" || skip_all "the whole script" "no right to mount"
server=
at_exit 'kill $server; umount -l "$work/images4"'
for i in 1 2 3 4; do
    facts "$i" --host-pool "disks=$work/pool" --host-dir "operator=$(dirname "$guest")" --host-label "rack=$((i % 2))"
done
export XDG_CONFIG_HOME="$work/config"
require "four hosts form a cluster" image_hosts_start 4 1
spread() { on 1 image spread --quiet --timeout 2m "$@" >/dev/null; }
create() { # NAME IMAGE [OPTION]...: by a user who has no images
    create_name=$1 create_image=$2
    shift 2
    HOME=$work FERRY_IMAGE_DIR=$work/none on 1 vm create "$create_name" --image "$create_image" --kernel "$guest" \
        --append test=idle --memory 64M --net none --disk-size 64M --wait --timeout 2m "$@" >"$work/output" 2>&1 ||
        ! sed 's/^/# /' "$work/output"
}

# ---- an imported image ----
image_make "$work/own" 6
image_import 3 "$work/own" own
check "the cluster learns of an image that is imported on a client host" await holders_are own h3
check "the list for new machines has it on each host" test \
    "$(on 1 cluster api image.list --format json | jq '[.images[].name] | index("own") != null')" = true
check "a machine starts from it" create near own
check "on the host that has it" test "$(machine_field near host)" = h3
check "and on another host" create far own --host h2
check "whose disk begins as the image" cmp -s -n "$(stat -c %s "$work/own")" "$work/own" "$work"/pool/far-*/disk
check "that host has it now, too" holders_are own "h2 h3"
check "without the holes" test "$(du -k "$(image_path 2 "$work/own")/disk" | awk '{print $1}')" -lt 8000
check "and says from where" quiet peers own '.peers[] | select(.host == "h2") | .sources | map(.host) == ["h3"]'
await "$ferry" image rm own --image-dir "$work/images3" >/dev/null
check "the cluster learns that a host has removed it" await holders_are own h2
check "it is spread to hosts with a label" spread own --host-label rack=1
check "and to no others" holders_are own "h1 h2 h3"
check "no host has another label" refuses "no host matches these labels" spread own --host-label rack=9
check "an unknown image is refused" refuses "spread: no image named 'none'" spread none
check "a client host gives no orders" refuses "is a client host" on 2 image spread own
"$build/tests/repo/methods_page" openapi >"$work/openapi.json"
check "answers are as ferryd describes them" "$root/tests/cluster/check_answers.py" "$work/run1/.ferryd.sock" \
    "$work/openapi.json" image.copies 'image.peers={"name": "own"}'

# ---- a holder that lies ----
image_damage 2 "$work/own"
on 1 image rm own --cluster --host h3 >/dev/null
check "an image is removed from one host" holders_are own "h1 h2"
mv "$(image_path 1 "$work/own")/pieces" "$work/pieces" # h1 has nothing to offer until this is back
on 1 image spread own --host h3 --no-wait >/dev/null
check "a host that sends wrong pieces is dropped" await quiet peers own \
    '.peers[] | select(.host == "h3") | .pieces == 0 and any(.sources[]; .host == "h2" and .state == "dropped")'
mv "$work/pieces" "$(image_path 1 "$work/own")/pieces"
check "the image arrives from another one" await holders_are own "h1 h2 h3"
invariant "and is whole" is_whole 3 "$work/own"
on 1 image ls --cluster >/dev/null 2>"$work/said"
check "the liar is named" grep -q "host 'h3' received corrupt data from h2" "$work/said"
on 1 image rm own --cluster --host h3 >/dev/null
on 1 image rm own --cluster --host h1 >/dev/null
check "with only a liar, the order fails" refuses "host 'h2': received a corrupt image piece" spread own --host h3
check "and nothing is stored" test ! -e "$(image_path 3 "$work/own")"
check "an image is removed from all hosts" quiet on 1 image rm own --cluster
check "and from the list" test "$(on 1 image ls --cluster --format json | jq length)" = 0

# ---- a stranger's archive with a trusted disk ----
image_make "$work/trusted" 1
image_import 1 "$work/trusted" trusted
await holders_are trusted h1
echo '<Envelope><File id="f" href="trusted"/><Item><ResourceType>17</ResourceType>
    <HostResource>/file/f</HostResource></Item></Envelope>' >"$work/a.ovf"
tar -C "$work" -cf "$work/a.ova" a.ovf trusted
image_import 2 "$work/a.ova" stranger
check "an archive doesn't take the name of an image of the cluster" await holders_are trusted "h1 h2"
image_make "$work/newer" 1
image_import 3 "$work/newer" trusted
await holders_are trusted h3
check "a host refuses a name that has gone to a newer image" refuses "the cluster has the newer" spread trusted
on 1 image rm trusted --cluster >/dev/null
await holders_are trusted "h1 h2"
on 1 image rm trusted --cluster >/dev/null

image_make "$work/first" 1
echo '{"provider": "libvirt", "disks": [{"path": "first"}, {"path": "first"}]}' >"$work/metadata.json"
tar -C "$work" -cf "$work/pair.box" metadata.json first
image_import 2 "$work/pair.box" pair
first_digest=$(basename "$(image_path 2 "$work/first")")
check "the boot disk of a machine with two disks is an image of the cluster" await spread "$first_digest" --host h2
check "but doesn't have the machine's name" not spread pair --host h2
on 1 image rm "$first_digest" --cluster >/dev/null

# ---- a client host that gives its image the checksum of another one ----
image_make "$work/false" 1
image_import 9 "$work/false" false # no host has this store
false_path=$(image_path 9 "$work/false")
false_digest=$(basename "$false_path")
jq --arg sum "sha256:$(basename "$(image_path 1 "$work/own")")" '.checksum = $sum' "$false_path/image.json" >"$work/record"
cp "$work/record" "$false_path/image.json"
mv "$false_path" "$work/images3/images/"
check "an image with the checksum of another one arrives" await spread "$false_digest" --host h1
check "but can't be found by that checksum" quiet jq -e '.checksum == null' "$(image_path 1 "$work/false")/image.json"
on 1 image rm "$false_digest" --cluster >/dev/null

# ---- one download ----
image_make "$work/public" 8
qemu-img convert -q -f raw -O qcow2 "$work/public" "$web/test.qcow2"
(cd "$web" && sha512sum test.qcow2 >SUMS)
LISTEN=10.77.0.254 ip netns exec "$net-hub" python3 "$root/tests/machine/cli/image_server.py" "$web" &
server=$!
await test -s "$web/.port"
echo "{\"images\": {\"test:1\": {\"url\": \"http://10.77.0.254:$(cat "$web/.port")/test.qcow2\", \"checksums\": \"SUMS\", \"http\": true}}}" \
    >"$work/config/ferry/images.d/test.json"
echo 1000000 >"$web/.cut"
touch "$web/.hold"
on 1 image spread test:1 --host h1 --host h2 --host h3 --no-wait >/dev/null
all_want_it() { [ "$(ls -d "$work"/images[123]/work/cluster-* 2>/dev/null | wc -l)" = 3 ] && grep -qs qcow2 "$web/.requests"; }
check "three hosts want a published image at once" await all_want_it
rm "$web/.cut" "$web/.hold"
check "they all get it" await holders_are test:1 "h1 h2 h3"
check "but only one has downloaded it" test "$(grep -c 'qcow2 0' "$web/.requests")" = 1

# ---- an import from an address ----
image_make "$web/mine.raw" 1
address=http://10.77.0.254:$(cat "$web/.port")/mine.raw
sum=sha256:$(sha256sum <"$web/mine.raw" | awk '{print $1}')
import() { on 1 cluster api image.import name="$1" url="$2" checksum="$3" hosts=h2 >/dev/null; }
has_fault() { on 1 image ls --cluster 2>&1 | grep -q "$1"; }
check "an import needs an address of the web" refuses "must start with" import mine file:///etc/shadow "$sum"
check "without a password, which all could read" refuses "password" import mine "http://a:b@10.77.0.254/x" "$sum"
check "and a checksum" refuses "sha256:" import mine "$address" md5:00
check "and a name" refuses "invalid image name" import ../mine "$address" "$sum"
check "that no published image has" refuses "catalog" import debian:bookworm "$address" "$sum"
echo '{"images": {"plain": {"urll": 1}}}' >"$work/config/ferry/images.d/typo.json"
check "which a broken catalogue can't tell" refuses "typo.json" import debian:bookworm "$address" "$sum"
rm "$work/config/ferry/images.d/typo.json"
import mine "$address" "sha256:$(printf '%064d' 0)"
check "a file with another checksum is refused" await has_fault "checksum"
check "the same name can be imported again" import mine "$address" "$sum"
check "a host downloads it" await holders_are mine h2
invariant "and has it whole" is_whole 2 "$web/mine.raw"
check "no other image gets that name" refuses "this name already exists" import mine "$address" "sha256:$(printf '%064d' 1)"
check "a machine starts from it on another host" create imported mine --host h3
on 1 cluster audit --format json >"$work/audit"
check "the audit has the import" grep -q image.import "$work/audit"
kill "$server"

check "without the internet, another host gets it by its name" spread test:1 --host h4
check "with the same contents" cmp -s "$work/public" "$work"/images4/images/*/disk

# ---- space ----
image_make "$work/large" 12
image_import 2 "$work/large" large
await holders_are large h2
check "an image arrives on a host that has no space for it" spread large --host h4
check "because an unused one has gone" await holders_are test:1 "h1 h2 h3"
image_make "$work/huge" 21
image_import 2 "$work/huge" huge
await holders_are huge h2
check "one that can't fit fails with the reason" refuses "No space left" spread huge --host h4
check "and leaves nothing" test -z "$(ls -d "$work"/images4/work/receive-* 2>/dev/null)"

# ---- interruptions ----
spread large --host h4
link_limit 2 2mbit
link_limit 4 2mbit
on 1 image spread large --host h3 --no-wait >/dev/null
check "a host receives from two others at once" await quiet peers large \
    '.peers[] | select(.host == "h3" and .role == "leecher") | [.sources[] | select(.bytes > 0)] | length == 2'
ferryd_kill 3
ferryd_start 3
check "it continues after a restart" await quiet peers large '.peers[] | select(.host == "h3") | .resumed > 0'
power_off 2
link_limit 4 none
check "and when a holder is lost" await is_whole 3 "$work/large"

# ---- a holder that never sends ----
ip netns exec "$net-2" "$root/tests/cluster/choking_host.py" "$(member_address 2)" "$work/data2/tls" \
    "$(image_path 2 "$work/huge")/pieces" >"$work/choked" &
server=$!
check "a receiver that never gets its turn gives up" refuses "fetch image .* from any host" spread huge --host h3
check "after it was choked" grep -q choked "$work/choked"
kill "$server"

# ---- who may ask ----
on 1 cluster client-certificate alice --out "$work/alice" >/dev/null
mkdir "$work/host"
cp "$work/data1/tls/host.pem" "$work/host/cert.pem"
cp "$work/data1/tls/host.key" "$work/host/key.pem"
answers() { # WORDS CERTIFICATES DIGEST
    echo "{\"what\": \"image\", \"version\": 1, \"digest\": \"$3\"}" |
        hub "$root/tests/cluster/tls_lines.py" "$(member_address 3)" ferry-stream/1 "$work/$2" --lines 1 | grep -q "$1"
}
digest=$(basename "$(image_path 3 "$work/large")")
check "a host may ask for an image" answers '"ok"' host "$digest"
check "but for no other file" answers "64 hex digits" host ../../data3/tls
check "a client may not" answers "only hosts" alice "$digest"

finish
