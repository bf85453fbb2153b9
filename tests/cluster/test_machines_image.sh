#!/bin/sh
# test: check kvm namespaces leases
# Machines from an image: the host that starts one downloads the image, and later ones need only the machine's disk.
security=
. tests/lib/hosts.sh

web=$work/web
mkdir -p "$work/pool" "$web" "$work/config/ferry/images.d" "$work/home/.ssh"
use_own_pool "$work/pool"
chmod 755 "$work" # downloads run as a user of their own
for i in 1 2 3; do
    mkdir "$work/near$i"
    facts "$i" --host-pool "near=$work/near$i,local" --host-pool "disks=$work/pool" --host-pool far=nbd:10.77.0.200 --host-dir "operator=$(dirname "$guest")"
done
export XDG_CONFIG_HOME="$work/config" # where ferryd finds the catalog for requests that only name an image
require "three hosts form a cluster" hosts_start 3

# An image with data that the test guest can check.
truncate -s 16M "$work/raw"
LD_PRELOAD=$stand_in "$ferry" run "$guest" --memory 64M --disk "$work/raw" --append "test=blk mode=write" \
    --runtime-dir "$work/run" >"$work/output" 2>&1 || sed 's/^/# /' "$work/output"
qemu-img convert -q -f raw -O qcow2 "$work/raw" "$web/test.qcow2"
start_server() {
    rm -f "$web/.port"
    LISTEN=10.77.0.254 ip netns exec "$net-hub" python3 "$root/tests/machine/cli/image_server.py" "$web" &
    server=$!
    await test -s "$web/.port"
    url=http://10.77.0.254:$(cat "$web/.port")
    echo "{\"images\": {\"test:1\": {\"url\": \"$url/test.qcow2\", \"checksums\": \"SUMS\", \"http\": true}}}" \
        >"$work/config/ferry/images.d/test.json"
}
start_server
at_exit 'kill "$server"'
publish() { (cd "$web" && sha512sum test.qcow2 >SUMS); }
publish
key="ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGferryferryferryferryferryferryferryferryfe tester"
echo "$key" >"$work/home/.ssh/id_ed25519.pub"

# The catalog and the keys are those of the user who makes the machine.
create() { # NAME TEST [OPTION]...
    create_name=$1 create_test=$2
    shift 2
    hub env HOME="$work/home" XDG_CONFIG_HOME="$work/config" FERRY_IMAGE_DIR="$work/images" "$ferry" vm create \
        "$create_name" --image test:1 --kernel "$guest" --append "test=$create_test" --memory 64M --net none \
        --runtime-dir "$work/run1" "$@"
}
why() { on "${3:-1}" vm explain "$1" 2>/dev/null | grep -q -- "$2"; }
# The number of downloads that began behind the first byte.
continued() { [ "$(grep -c 'qcow2 [1-9]' "$web/.requests")" = "$1" ]; }
directory() { echo "$work/pool/$1"-????????; }
seed() { bsdtar -xOf "$(directory "$1")/seed.iso" "$2"; }

refuses_far() { create x idle --pool far 2>&1 | grep -q "requires a directory .*'far' .* type 'nbd'"; }
check "its disk can't be in a pool that is no directory" await refuses_far

# ---- a slow download ----
echo 1000000 >"$web/.cut"
touch "$web/.hold"
printf '#cloud-config\npassword: secret\n' >"$work/user-data"
check "a machine is made at once" create data "blk mode=check" --restart never --user anna --user-data "$work/user-data"
check "while the image is downloaded, it says so" await why data "download[a-z]* image test:1, [0-9]* *%"
check "it is starting" machine_is data starting
check "another machine starts meanwhile" \
    on 1 vm create other --kernel "$guest" --append test=idle --memory 64M --wait
on 1 vm stop --no-wait data
check "the download doesn't delay a stop" await machine_is data stopped
on 1 vm start --no-wait data
check "it is continued" await continued 1
home=$(machine_field data host)
home=${home#h}
ferryd_kill "$home"
ferryd_start "$home"
check "also by another ferryd" await continued 2
ask=$((home % 3 + 1))
power_off "$home"
moved() { [ "$(machine_field data host "$ask")" != "h$home" ] && why data "download[a-z]* image" "$ask"; }
check "another host does it when this one is lost" await moved
host_boot "$home"
await hosts_alive 3
rm "$web/.cut" "$web/.hold"
disk_is_right() { grep -qs "test=blk .*result=pass" "$work"/run?/"$(machine_field data uuid)"/console.log; }
invariant "the disk begins as the image" await disk_is_right
check "a machine that has ended is stopped" await machine_is data stopped

# ---- the seed ----
check "the guest gets its host name" test "$(seed data meta-data | jq -r '."local-hostname"')" = data
check "and the user's key" test "$(seed data meta-data | jq -r '."public-keys"[0]')" = "$key"
check "and the user's name" sh -c "bsdtar -xOf '$(directory data)/seed.iso' vendor-data | tail -n +2 |
    jq -r '.[0].content | fromjson | .user.name' | grep -qx anna"
check "and the file for cloud-init" test "$(seed data user-data)" = "$(cat "$work/user-data")"
check "which isn't shown to others" sh -c "! '$ferry' vm show data --runtime-dir '$work/run1' --format json | grep -q user_data"

# ---- a wrong image ----
echo more >>"$web/test.qcow2"
rm -rf "$work"/images?
create wrong idle >/dev/null
check "a wrong checksum is reported" await why wrong "checksum"
check "as a failure" await machine_is wrong failed
publish
check "the next machine gets the new version" create web idle --wait --disk-size 32M
check "with a disk of the size that was asked for" test "$(stat -c %s "$(directory web)/disk")" = 33554432
check "on a host with a copy of the image" sh -c "ls '$work'/images?/images/*/disk >/dev/null"

# ---- a request without the command line ----
ask_ferryd() { # PARAMETERS
    echo "{\"id\": 1, \"method\": \"vm.create\", \"params\": $(echo "$1" | tr -d '\n')}" | socat -t 30 - "UNIX-CONNECT:$work/run1/.ferryd.sock" |
        jq -c 'select(.id == 1)' >"$work/output"
}
ask_ferryd "{\"name\": \"api\", \"image\": \"test:1\", \"ssh_keys\": [\"$key\"], \"disk_size\": 33554432,
    \"description\": {\"memory\": 67108864, \"kernel\": \"$guest\", \"append\": \"test=idle\", \"nets\": [{\"kind\": \"none\"}]}}"
check "ferryd finds the image itself" await machine_is api running
check "and its user's key" test "$(seed api meta-data | jq -r '."public-keys"[0]')" = "$key"
check "with the size that was asked for" test "$(stat -c %s "$(directory api)/disk")" = 33554432
ask_ferryd "{\"name\": \"curious\", \"image\": \"test:1\", \"start\": false,
    \"description\": {\"memory\": 67108864, \"disks\": [{\"path\": \"$web/test.qcow2\"}]}}"
check "the answer doesn't say what a file of the host is" grep -q '"uuid"' "$work/output"
ask_ferryd '{"name": "bad", "image": "none:1"}'
check "an unknown image is an error with the reason" grep -q "no image named 'none:1'" "$work/output"
ask_ferryd '{"name": "bad", "description": {"cpus": 1, "memory": 67108864}, "user": "anna"}'
check "users are for images" grep -q "requires .*image" "$work/output"
on 1 vm delete api --wait >/dev/null

# ---- many in parallel, while the server is silent ----
request_image() { # NUMBER: as the API does it, where ferryd looks the image up
    echo "{\"id\": 1, \"method\": \"vm.create\", \"params\": {\"name\": \"many$1\", \"image\": \"test:1\", \"start\": false}}" |
        socat -t 60 - "UNIX-CONNECT:$work/run1/.ferryd.sock" >"$work/many$1"
}
asked_for() { [ "$(grep -c SUMS "$web/.requests")" -gt "$1" ]; }
before=$(grep -c SUMS "$web/.requests")
touch "$web/.silent"
for i in 1 2 3 4 5 6 7 8; do
    request_image "$i" &
done
check "the server of an image doesn't answer" await asked_for "$before"
check "other requests don't wait for that" timeout 20 "$ferry" cluster hosts --runtime-dir "$work/run1" >/dev/null
rm "$web/.silent"
all_answered() { [ "$(cat "$work"/many[1-8] | grep -c '"id": *1')" = 8 ]; }
check "they all get an answer later" await all_answered

check "another machine is made" create kept idle --wait

on 1 cluster client-certificate alice --out "$work/alice" >/dev/null
alice_creates() {
    hub env HOME="$work/home" XDG_CONFIG_HOME="$work/config" FERRY_IMAGE_DIR="$work/images" FERRY_CLUSTER="$work/alice" \
        "$ferry" vm create hers --image test:1 --kernel "$guest" --append test=idle --memory 64M --net none --wait
}
check "a client's machine gets its disk in a pool, too" quiet alice_creates
check "which nobody else had to allow" test "$(machine_field hers origins)" = "{}"
own=$(directory hers)
on 1 vm delete hers --wait >/dev/null
check "and loses it with its deletion" test ! -e "$own"

# ---- a drained host gives up a machine that never ran ----
echo "no kernel" >"$work/pool/broken"
create never idle --pool near --kernel disks:broken >/dev/null
has_disks() { [ "$(find "$work"/near? -name disk | wc -l)" -ge "$1" ]; }
check "a machine that can't start has got its disk" await has_disks 1
drained=$(machine_field never host)
on 1 cluster drain "$drained" >/dev/null
check "after a drain it gets one on another host" await has_disks 2
on 1 cluster undrain "$drained"
on 1 vm delete never --wait >/dev/null
has_no_copies() { [ -z "$(find "$work"/near? -mindepth 1 ! -name .ferry-storage)" ]; }
check "its deletion removes both" await has_no_copies

check "a machine can have its disk in a local pool" quiet create shop idle --pool near --disk-size 32M --wait

check "a disk is plugged into an image-based machine" quiet on 1 vm set web --disk disks:extra,size=1M
check "as disk1, before the seed and with no pending change" machine_runs_with web \
    '.next == null and (.description.disks | sort_by(.slot) | map(.id)) == ["disk0", "disk1", "disk15"]'

# ---- other hosts ----
kill "$server"
rm -rf "$work"/images?
first=$(machine_field shop host)
on 1 vm migrate shop --wait >"$work/output" 2>&1 || sed 's/^/# /' "$work/output"
second=$(machine_field shop host)
files_of() { cat "$work/near${1#h}"/shop-????????/disk "$work/near${1#h}"/shop-????????/seed.iso; }
has_files() { machine_runs_off shop "$1" 1 && [ "$(files_of "$(machine_field shop host)" | cksum)" = "$files" ]; }
files=$(files_of "$first" | cksum)
invariant "it migrates with its disk and its seed" has_files "$first"
truncate -s 0 "$work/near${first#h}"/shop-????????/seed.iso # as after a power failure during a copy
on 1 vm migrate shop --to "$first" --wait >"$work/output" 2>&1 || sed 's/^/# /' "$work/output"
invariant "and back, whatever is left of its seed there" has_files "$second"
on 1 vm stop shop --wait >/dev/null
on 1 cluster drain "$first" --wait >"$work/output" 2>&1 || sed 's/^/# /' "$work/output"
on 1 cluster undrain "$first"
on 1 vm start shop --wait >/dev/null
invariant "a drain takes them along while it is stopped" has_files "$first"
shop_disk() { echo "$work/near$(machine_field shop host | tr -d h)"/shop-????????/disk; }
shop_has() { [ "$(stat -c %s "$(shop_disk)")" = $(($1 << 20)) ]; } # MIB
quiet on 1 snapshot shop small
quiet on 1 kill shop
check "a stopped machine's root disk is resized" quiet on 1 set shop --disk-size 40M
quiet on 1 vm start shop --wait
check "and grows at the next boot" shop_has 40
check "memory from before the resize is restored" quiet on 1 restore shop small --yes
check "the restored machine migrates" quiet on 1 vm migrate shop --wait
check "with the size that its guest knows" shop_has 32
disk=$(shop_disk)
quiet on 1 kill shop
require "another program grows the disk" truncate -s 48M "$disk"
check "a disk that is larger than its recorded size starts" quiet on 1 vm start shop --wait
check "and migrates" quiet on 1 vm migrate shop --wait
check "without shrinking" shop_has 48
on 1 vm delete shop --wait >/dev/null
check "its deletion removes all copies" await has_no_copies

source=$(machine_field web host)
on 1 vm migrate web --wait >"$work/output" 2>&1 || sed 's/^/# /' "$work/output"
check "it migrates to a host without the image" machine_runs_off web "$source" 1
lost=$(machine_field web host)
ask=$((${lost#h} % 3 + 1))
power_off "${lost#h}"
check "and is started on another one when its host is lost" await machine_runs_off web "$lost" "$ask"

# ---- deletion ----
own=$(directory web)
touch "$own/notes"
on "$ask" vm delete web --wait >/dev/null
is_empty() { [ ! -e "$own/disk" ] && [ ! -e "$own/seed.iso" ]; }
check "with a machine, its own disk is deleted" await is_empty
check "and nothing else" test "$(ls "$own")" = notes
own=$(directory data)
on "$ask" vm delete --no-wait data >/dev/null
is_gone() { [ ! -e "$own" ]; }
check "also of a machine that is stopped" await is_gone
# The drain may have migrated this machine from the lost host. Then its tombstone stays until that host confirms it.
host_boot "${lost#h}"
own=$(directory kept)
on "$ask" vm delete kept --keep-disks --wait >/dev/null
was_deleted() { ! on "$ask" vm ls --all --format json | grep -q '"kept"'; }
check "it is deleted without its disk" await was_deleted
check "which stays" test -s "$own/disk"

# ---- what can't work ----
check "shared folders are refused" refuses "support shared folders" on "$ask" vm create m --image test:1 --share /tmp
check "options for images need an image" refuses "require --image" on "$ask" vm create m --kernel "$guest" --user anna

# ferry remembers what it has found out about a host's KVM.
for i in 1 2 3; do echo "$(cat /proc/sys/kernel/random/boot_id) emulated" >"$work/run$i/.fact-ring0"; done
start_server
require "a machine with firmware is created" hub env XDG_CONFIG_HOME="$work/config" FERRY_IMAGE_DIR="$work/images" \
    "$ferry" vm create slow --image test:1 --memory 64M --net none --runtime-dir "$work/run$ask"
check "a host whose KVM can't run the image says so" await why slow "lacks full hardware acceleration" "$ask"
check "before it makes the disk" not test -e "$(directory slow)/disk"

check "no machine ran twice" check_traces
finish
