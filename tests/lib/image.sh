# shellcheck shell=dash
# What the tests of `ferry image` share. Source it; it makes a store, and a folder "web" that `serve` serves.
. tests/lib/machine.sh
web=$work/web
mkdir -p "$web" "$XDG_CONFIG_HOME/ferry/images.d"
chmod 755 "$work" # downloads run as a user of their own, which reads the certificate

at_exit 'kill $server'

# serve [CERTIFICATE]: starts the server, and sets `url` and `server`.
serve() {
    rm -f "$web/.port"
    python3 tests/machine/cli/image_server.py "$web" "$@" &
    server=$!
    await test -s "$web/.port"
    url=http://127.0.0.1:$(cat "$web/.port")
}
# entry NAME MEMBERS: an image of the catalog. MEMBERS are JSON, with a comma at the end.
entry() {
    echo "{\"images\": {\"$1\": {$2 \"http\": true}}}" >"$XDG_CONFIG_HOME/ferry/images.d/$1.json"
}
# disk FILE BYTE: a qcow2 disk of 20 MiB whose second MiB has that byte, and random data behind it.
disk() {
    head -c 3000000 /dev/urandom >"$work/random"
    truncate -s 20M "$work/raw"
    printf '\125\252' | dd of="$work/raw" bs=1 seek=510 conv=notrunc 2>/dev/null # a boot sector
    qemu-img convert -q -f raw -O qcow2 "$work/raw" "$1"
    qemu-io -f qcow2 -c "write -P $2 1M 1M" -c "write -s $work/random 4M 2M" "$1" >/dev/null
}
path_of() { ferry image ls --format json | jq -r --arg name "$1" '.[] | select(.name == $name) | .path'; }
images() { ferry image ls --format json | jq length; }
is_image() { qemu-img compare -q -f raw "$(path_of "$1")" -F qcow2 "$2"; }
# left NAME: the number of bytes that an interrupted download has left.
left() { stat -c %s "$FERRY_IMAGE_DIR/work/pull-$1/source" 2>/dev/null || echo 0; }
