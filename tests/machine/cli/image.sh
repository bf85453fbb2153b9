#!/bin/sh
# test: quick kvm
# ferry image pull: downloads from a server on loopback, with faults of the network, the server and the files.
. tests/lib/image.sh
serve
disk "$web/one.qcow2" 1
disk "$web/two.qcow2" 2
(cd "$web" && sha256sum one.qcow2 two.qcow2 >SHA256SUMS && sha512sum --tag one.qcow2 >BSD)
size=$(stat -c %s "$web/one.qcow2")
entry one "\"url\": \"$url/one.qcow2\", \"checksums\": \"SHA256SUMS\", \"aliases\": [\"first\"], \"user\": \"me\","
entry two "\"url\": \"$url/two.qcow2\", \"checksums\": \"SHA256SUMS\","

# ---- downloads ----
says "a pull" 0 "*downloading $url/one.qcow2*converting one*
one" ferry image pull first
check "the disk is the published one" is_image one "$web/one.qcow2"
says "its user" 0 "me" sh -c 'ferry image ls --format json | jq -r ".[0].user"'
: >"$web/.requests"
check "a second pull" ferry image pull one
check "only reads the checksums" [ "$(cat "$web/.requests")" = "/SHA256SUMS 0" ]
says "an image that the catalogue hasn't" 1 "*no image named 'three' in the catalog*" ferry image pull three

: >"$web/.requests"
mkdir -p "$FERRY_RUNTIME_DIR/.machines/web"
says "the name of another machine" 1 "*machine 'web' already exists*" ferry run two --name web
mkdir -p "$work/here/two"
says "a folder with the image's name changes nothing" 1 "*machine 'web' already exists*" \
    sh -c 'cd "$1" && ferry run two --name web' - "$work/here"
# What a download can't change is checked before it.
: >"$web/.requests"
says "too little memory" 2 "*16 MiB*64 TiB*" ferry run two --memory 1
says "a missing disk" 1 "*nowhere*No such file*" ferry run two --disk "$work/nowhere"
says "a missing folder" 1 "*shared folder '*nowhere': No such file*" ferry run two --share "$work/nowhere"
[ "$(id -u)" = 0 ] && refusal="network 'nowhere' not found" || refusal="named networks require root"
says "a missing network" 1 "*$refusal*" ferry run two --net nowhere
check "all that without a request" [ ! -s "$web/.requests" ]
mkdir "$work/broken" && : >"$work/broken/libslirp.so.0"
says "a library that is missing" 1 "*requires libslirp.so.0*apt-get install libslirp0*" env LD_LIBRARY_PATH="$work/broken" ferry run two
# ferry remembers what it has found out about this host's KVM.
mkdir -m 700 "$work/partial"
echo "$(cat /proc/sys/kernel/random/boot_id) emulated" >"$work/partial/.fact-ring0"
says "and a KVM that can't run the image" 1 "*lacks full hardware acceleration*make shell*" ferry run two --runtime-dir "$work/partial"
check "are reported before the download" [ ! -s "$web/.requests" ]
says "and before a file is imported" 1 "ferry run: KVM on this host lacks full hardware acceleration*" ferry run "$web/two.qcow2" --runtime-dir "$work/partial"
rmdir "$FERRY_RUNTIME_DIR/.machines/web"

echo 1000000 >"$web/.cut"
check "a connection that breaks" ferry image pull two
check "continues where it broke" grep -qx "/two.qcow2 1000000" "$web/.requests"
check "with a whole disk" is_image two "$web/two.qcow2"
says "a cluster's name isn't taken for an image" 2 "*FERRY_CLUSTER*" ferry image rm two --cluster alice
says "rm" 0 "two" ferry image rm two
touch "$web/.whole"
echo 1000000 >"$web/.cut"
check "a server that can't continue" ferry image pull -q two
check "sends it all again" is_image two "$web/two.qcow2"
rm "$web/.whole"
ferry image rm two >/dev/null

echo 'anna:s3cr@t/x' >"$web/.login"
says "a server that wants a login" 1 "*HTTP 401*" ferry image pull two
entry private "\"url\": \"http://anna:s3cr%40t%2Fx@${url#http://}/two.qcow2\", \"checksums\": \"SHA256SUMS\","
says "gets the one from the catalogue, which isn't printed" 0 "*downloading $url/two.qcow2*" ferry image pull private
check "or stored" not grep -rqI s3cr "$FERRY_IMAGE_DIR"
check "or listed" not sh -c 'ferry image search --format json | grep s3cr'
ferry image rm private >/dev/null
rm "$web/.login" "$XDG_CONFIG_HOME/ferry/images.d/private.json"

# A pull that is killed, with a server that waits in the middle of the file.
touch "$web/.hold"
echo 2000000 >"$web/.cut"
ferry image pull -q two >/dev/null 2>&1 &
pull=$!
await sh -c "[ \$(stat -c %s '$FERRY_IMAGE_DIR/work/pull-two/source') = 2000000 ]"
kill -9 $pull
wait $pull 2>/dev/null
check "a killed pull leaves no process" await flock -n "$FERRY_IMAGE_DIR/work/pull-two/lock" true
check "and no image" [ "$(images)" = 1 ]
rm "$web/.hold" "$web/.cut"
: >"$web/.requests"
check "the next one" ferry image pull -q two
check "continues its download" grep -qx "/two.qcow2 2000000" "$web/.requests"
check "and has a whole disk" is_image two "$web/two.qcow2"
ferry image rm two >/dev/null

# The distribution publishes a new image between the two downloads.
mkdir "$web/.new"
cp "$web/one.qcow2" "$web/.new/two.qcow2"
(cd "$web/.new" && sha256sum two.qcow2 >SHA256SUMS)
cp "$web/two.qcow2" "$web/SHA256SUMS" "$work"
check "an image that is replaced meanwhile" ferry image pull -q two
check "is the new one" is_image one "$web/two.qcow2"
cp "$work/two.qcow2" "$work/SHA256SUMS" "$web"
ferry image pull -q one >/dev/null

# Two concurrently: the second waits for the first.
touch "$web/.hold"
echo 2000000 >"$web/.cut"
: >"$web/.requests"
ferry image pull -q two >"$work/first" 2>&1 &
first=$!
await grep -q two.qcow2 "$web/.requests"
ferry image pull two >"$work/second" 2>&1 &
second=$!
await grep -q "waiting for another process using two" "$work/second"
rm "$web/.hold" "$web/.cut"
wait $first && wait $second && ok "two pulls of one image" || not_ok "two pulls of one image" "$(cat "$work/first" "$work/second")"
check "download it once" [ "$(grep -c '^/two.qcow2 0$' "$web/.requests")" = 1 ]
ferry image rm two >/dev/null

# ---- wrong files ----
says "no such file" 1 "*none.qcow2': the server returned HTTP 404 (not found)*upgrading ferry*" sh -c "
    echo '{\"images\": {\"none\": {\"url\": \"$url/none.qcow2\", \"checksum\": \"sha256:$(printf '%064d' 1)\", \"http\": true}}}' \
        >'$XDG_CONFIG_HOME/ferry/images.d/none.json'; ferry image pull -q none"
says "a proxy that refuses" 1 "*the proxy returned HTTP 501*" \
    env https_proxy="$url" no_proxy= NO_PROXY= ferry image pull -q debian
entry wrong "\"url\": \"$url/one.qcow2\", \"checksum\": \"sha256:$(printf '%064d' 1)\","
says "a wrong checksum" 1 "*verify '*one.qcow2': checksum mismatch (expected 0000*" ferry image pull -q wrong
check "nothing is kept" [ ! -e "$FERRY_IMAGE_DIR/work/pull-wrong" ]
entry bsd "\"url\": \"$url/one.qcow2\", \"checksums\": \"BSD\","
check "BSD's checksums" ferry image pull -q bsd
entry escaped "\"url\": \"$url/%6fne.qcow2?from=a/b\", \"checksums\": \"BSD\","
check "an address with an escape and a query" ferry image pull -q escaped
entry missing "\"url\": \"$url/one.img\", \"checksums\": \"SHA256SUMS\","
says "no checksum for the file" 1 "*SHA256SUMS' has no checksum for 'one.img'" ferry image pull -q missing
entry unsafe "\"url\": \"$url/one.qcow2\","
says "no checksum at all" 1 "*verify image*has no 'checksum'*" ferry image pull -q unsafe
says "a download that is too large" 1 "*exceeds the 1 MiB limit" ferry image pull -q two --max-size 1M
rm "$XDG_CONFIG_HOME"/ferry/images.d/*.json
echo "{\"images\": {\"plain\": {\"url\": \"$url/two.qcow2\", \"checksums\": \"SHA256SUMS\"}}}" \
    >"$XDG_CONFIG_HOME/ferry/images.d/plain.json"
echo "{\"images\": {\"far\": {\"url\": \"http://images.example/two.qcow2\", \"checksums\": \"SHA256SUMS\", \"http\": true}}}" \
    >"$XDG_CONFIG_HOME/ferry/images.d/far.json"
check "through a proxy" env http_proxy="$url" ferry image pull -q far
ferry image rm far >/dev/null
says "a server that isn't there" 1 "*/SHA256SUMS': *Check the network*https_proxy*" sh -c "
    echo '{\"images\": {\"off\": {\"url\": \"http://127.0.0.1:9/off.qcow2\", \"checksums\": \"SHA256SUMS\", \"http\": true}}}' \
        >'$XDG_CONFIG_HOME/ferry/images.d/off.json'; ferry image pull -q off"
says "http" 1 "*only HTTPS is allowed" ferry image pull -q plain
check "http, allowed" ferry image pull -q plain --allow-http
echo '{"images": {"plain": {"urll": 1}}}' >"$XDG_CONFIG_HOME/ferry/images.d/typo.json"
says "a mistake in the catalogue" 1 "*typo.json: unknown key 'urll' in an image entry" ferry image pull plain
says "is named instead of hiding an image's other names" 1 "*typo.json: unknown key 'urll'*" ferry image rm debian:bookworm
rm "$XDG_CONFIG_HOME"/ferry/images.d/*.json

# A mirror, by https, with a certificate that only this test trusts.
openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=127.0.0.1 -addext subjectAltName=IP:127.0.0.1 \
    -keyout "$work/key.pem" -out "$work/cert.pem" 2>/dev/null
cat "$work/key.pem" "$work/cert.pem" >"$work/both.pem"
kill $server
serve "$work/both.pem"
url=https${url#http}
echo "{\"images\": {\"two\": {\"url\": \"https://images.example/a/two.qcow2\", \"checksums\": \"SHA256SUMS\"}},
    \"mirrors\": {\"https://images.example/a/\": \"$url/moved/\"}}" >"$XDG_CONFIG_HOME/ferry/images.d/mirror.json"
says "a certificate that nobody knows" 1 "*download '$url/moved/SHA256SUMS': *certificate*" ferry image pull -q two
check "a mirror" env SSL_CERT_FILE="$work/cert.pem" ferry image pull -q two

# ---- the store ----
disk "$work/own.qcow2" 9
ferry image import -q "$work/own.qcow2" --name own >/dev/null
check "prune" ferry prune images --yes
check "keeps what may be the only copy" ferry image rm own
check "removes what no machine uses" [ "$(images)" = 0 ]
check "all of it" [ -z "$(ls "$FERRY_IMAGE_DIR/images" "$FERRY_IMAGE_DIR/names" "$FERRY_IMAGE_DIR/work" | grep -v :)" ]

# A full disk: a small file system, in a mount namespace.
kill $server
serve
entry two "\"url\": \"$url/two.qcow2\", \"checksums\": \"SHA256SUMS\","
# full_disk NAME SIZE: says so, and stores nothing. The namespace begins as root, so that the files belong to it.
full_disk() {
    # shellcheck disable=SC2016 # the inner shell's
    says "$1" 1 "*out of disk space*ferry prune images*" unshare --map-root-user --mount sh -c '
        mount -t tmpfs -o mode=700,size=$2 small "$1" && ferry image pull -q two --image-dir "$1"
        status=$?
        [ -z "$(ls "$1/images" "$1/names" "$1/work" | grep -v :)" ] && exit $status
        ls -R "$1"' - "$work/small" "$2"
}
mkdir "$work/small"
if unshare --map-root-user --mount true 2>/dev/null; then
    full_disk "a disk that is full while downloading" 2M
    full_disk "a disk that is full while converting" 4M
else
    skip "a full disk" "no mount namespace can be made"
fi
finish
