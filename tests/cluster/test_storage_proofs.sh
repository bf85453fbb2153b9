#!/bin/sh
# test: check kvm namespaces leases
# A machine changes its host without a copy of its disks only if both hosts have proved to share their storage.
# Host 1 has the store. Hosts 2 and 3 are client hosts, which don't see each other's records, and share the pool "data".
# Host 1 has a copy of that pool, which is renewed all the time, with its marker.
. tests/lib/hosts.sh

mkdir "$work/pool" "$work/copy" "$shared/link" "$shared/sub" "$shared/mount" "$shared/inner"
facts 1 --host-pool "data=$work/copy"
facts 2 --host-pool "data=$work/pool"
facts 3 --host-pool "data=$work/pool" --host-pool "inner=$shared/inner,local"
require "a cluster starts" hosts_start 1
for members in 2 3; do
    network_add "$members"
    host_boot "$members" --join "$(on 1 cluster token --quiet)@$(member_address 1)" --role client
done
require "with three hosts" await hosts_alive 3

create() { # NAME HOST DISK
    on 1 vm create "$1" --wait --timeout 60s --kernel "$guest" --append test=idle --memory 32M --host "$2" --disk "$3" \
        >"$work/output" 2>&1 && quiet on 1 vm set "$1" --any-host
}
states() { on 1 cluster storage --format json | jq -r --arg key "$1" '[.[] | select(.storage == $key) | .state] | join(" ")'; }
has_states() { [ "$(states "$1")" = "$2" ]; }
runs_on() { machine_runs_with "$1" ".host == \"$2\" and .deadline == ${3:-true}"; }
never_ran_on_1() { [ ! -e "$work/run1/$(machine_field db uuid)/console.log" ]; }
restart_ferryd() { ferryd_kill "$1" && ferryd_start "$1"; } # which examines the markers immediately

# ---- an empty mount point ----
require "a machine gets a disk in the pool" create db h2 data:1M
check "two hosts prove the pool by themselves, and the third lacks it" await has_states data: "missing shared shared"
check "which takes no disk" eval '! create astray h1 data:1M'
check "and says why" grep -q "recognized as cluster storage" "$work/output"
check "its directory stays empty" test -z "$(ls -A "$work/copy")"
quiet on 1 vm delete astray --wait

# ---- a copy ----
while [ ! -e "$work/copied" ] && [ -d "$work/pool" ]; do
    cp -a "$work/pool/." "$work/copy" 2>/dev/null
    sleep 0.1
done &
copier=$!
stop_copying() { touch "$work/copied" && wait "$copier"; }
at_exit stop_copying
await test -s "$work/copy/.ferry-storage"
restart_ferryd 1
check "a copy with the marker proves nothing" await has_states data: "unshared shared shared"
says "placement knows that" 0 "*h1*not verified to share*" on 1 vm explain db
power_off 2
check "the machine fails over to the host that shares its storage" await runs_on db h3
check "where the status says that it has no other host" await eval 'on 1 cluster status | grep -q "h3 fails.* db "'
power_off 3
waits() { on 1 vm ls | grep -q "^db .*no host is eligible.*hasn't been proved to share"; }
check "without that host, the machine waits" await waits
invariant "and has never started from the copy" never_ran_on_1
host_boot 2
check "a proof outlasts a boot, and needs no witness" await runs_on db h2
stop_copying

# ---- a marker that changes ----
host_boot 3
await hosts_alive 3
proof() { on 1 cluster storage --host "$1" --format json | jq -r '.[] | select(.storage == "data:") | .proof'; }
old=$(proof h2)
chmod -R u+r "$work/pool"
restart_ferryd 2
has_proved_again() { [ "$(proof h2)" != "$old" ] && [ "$(proof h2)" = "$(proof h3)" ]; }
[ "$(stat -c %W "$work/pool/.ferry-storage")" != 0 ] ||
    check "without a time of birth, the hosts prove the pool again after a chmod" await has_proved_again
check "after a chmod, the machine keeps its failover" await eval 'on 1 vm explain db | grep "^h3" | grep -vq "to share"'

# ---- the last host of a machine gets a copy, under another path ----
quiet on 1 vm stop db --wait
cp -a "$work/pool" "$work/stale"
facts 2 --host-pool "data=$work/stale"
restart_ferryd 2
check "a host that has shared the storage doesn't accept the copy" await has_states data: "unshared missing unshared"
check "so the machine starts on the host with the storage" eval 'quiet on 1 vm start db && machine_runs_off db h2'
facts 2 --host-pool "data=$work/pool"
restart_ferryd 2
check "with the former path, the host has its proof again" await has_states data: "unshared shared shared"

# ---- what a pool's proof covers ----
check "a pool with only read-only files needs no marker" has_states shared: "unmarked unmarked unmarked"
require "a machine has a disk in a subdirectory, by its path" create web h3 "$shared/sub/web.img,size=1M"
check "which the pool's proof covers" await eval 'has_states shared: "shared shared shared" && runs_on web h3'
says "so there is only one marker" 0 "$shared/.ferry-storage" find "$shared" -name .ferry-storage
nsenter --target "$(cat "$work/init3")" --mount mount -t tmpfs none "$shared/mount"
is_tied() { runs_on "$1" h3 false && on 1 cluster status --format json | grep "$2"; }
for name in link mount inner; do
    require "a machine has a disk in '$name'" create "$name" h3 "shared:$name/disk.img,size=1M"
done
mv "$shared/link" "$work/srv" && ln -s "$work/srv" "$shared/link"
restart_ferryd 3
check "a link that leaves the pool isn't covered" await is_tied link "behind a symlink"
check "nor is another mount" await is_tied mount "separate mount"
check "and the innermost pool counts" await is_tied inner "local pool"
quiet on 1 rm --force --yes web link mount inner

# ---- an operator adopts the copy ----
quiet on 1 vm stop db --wait
cp -a "$work/pool/." "$work/copy"
is_dead() { on 1 cluster hosts --format json | jq -e --arg name "h$1" '.[] | select(.name == $name).state == "dead"'; }
for i in 2 3; do # one by one: a majority that fails at the same time isn't fenced
    power_off "$i"
    await is_dead "$i"
done
quiet on 1 vm start db --no-wait
check "a stopped machine doesn't start from the copy either" await waits
invariant "so far it hasn't run there" never_ran_on_1
check "an unknown storage can't be adopted" refuses "has no storage" on 1 cluster adopt-storage h1 nothing
check "an operator adopts the copy" on 1 cluster adopt-storage h1 data
check "then the machine starts there, without a deadline" await runs_on db h1 false

# ---- a copy takes the place of the storage, on the machine's last host ----
cp -a "$work/copy" "$work/older"
quiet on 1 vm stop db --wait
mv "$work/copy" "$work/newer" && mv "$work/older" "$work/copy"
says "the machine doesn't start from it" 1 "*copy of the cluster's storage*" on 1 vm start db --timeout 5s
restart_ferryd 1
check "the host reports the storage as missing" await eval 'states data: | grep -q ^missing'
invariant "and the machine still waits" eval '! runs_on db h1 false'
mv "$work/copy" "$work/older" && mv "$work/newer" "$work/copy"
check "with the storage, it starts" await runs_on db h1 false

cp -a "$work/copy" "$work/moved"
sed -i "s|=$work/copy|=$work/moved|" "$work/facts1"
restart_ferryd 1
check "a new path doesn't make a host accept a copy" await eval 'states data: | grep -q ^missing'
says "so its machine doesn't restart from it" 1 "*copy of the cluster's storage*" on 1 restart db
says "and it can't be adopted while the machine runs" 1 "*'db' is still using the original*" on 1 cluster adopt-storage h1 data
rm "$work/moved/.ferry-storage" # as after `cp old/* new`
restart_ferryd 1
require "the host notices that the copy has no marker" await eval 'on 1 cluster storage | grep "recognized as cluster storage"'
says "which doesn't allow its adoption either" 1 "*'db' is still using the original*" on 1 cluster adopt-storage h1 data

check "no machine ran twice" check_traces
passing || on 1 cluster storage | cat - "$work/output" | sed 's/^/# /'
finish
