#!/bin/sh
# test: check kvm namespaces
# The package refuses to upgrade a host that has a served pool from 0.4.0, and the steps that it prints work with that release.
security=
. tests/lib/hosts.sh
shared_pool=
old=$("$root/scripts/previous-release" 2>"$work/output") || skip_all "no previous release: $(tail -n 1 "$work/output")"
command -v nbdkit >/dev/null || skip_all "served pools" "nbdkit isn't installed (scripts/setup test)"
new_ferry=$ferry new_ferryd=$ferryd
ferry=$old/ferry ferryd=$old/ferryd

inside() { # HOST COMMAND...
    local init
    init=$(cat "$work/init$1") && shift && nsenter --target "$init" --pid --mount --net "$@"
}
preinst() { inside "$1" env DPKG_ROOT="$work/root$1" sh "$root/packaging/debian/ferry.preinst" upgrade 0.4.0; }
configure() { printf 'host-pool = %s\n' "kept=$2" "moved=$3" >"$work/root$1/etc/ferry/ferryd.conf"; }
serve() { # DIRECTORY PORT
    inside 1 "$ferry" serve-disks "$work/$1" --listen "tls://$subnet.1:$2" --tls-cert "$tls/host.pem" \
        --tls-key "$tls/host.key" --tls-ca "$tls/ca.pem" >"$work/$1.log" 2>&1 &
    await grep -qs ^serving "$work/$1.log"
}
pools_work() { on 1 cluster hosts --format json | jq -e "[.. | .pools? // empty | .[] | select(.free and $1)] | length == 4"; }
reload() { kill -HUP "$(ferryd_pid 1)" "$(ferryd_pid 2)"; }
create() { quiet on 1 vm create "$1" --kernel "$guest" --append test=idle --memory 32M --wait --host h2 --disk "$2" &&
    quiet on 1 set "$1" --any-host; }

tls=$work/data1/tls
mkdir "$work/moved" "$work/nfs"
for i in 1 2; do
    mkdir -p "$work/root$i/etc/ferry" "$work/kept$i"
    echo "#host-pool = far=nbd:10.0.0.1" >"$work/root$i/etc/ferry/ferryd.conf"
    facts "$i" --config "$work/root$i/etc/ferry/ferryd.conf"
done
require "two hosts of the previous release form a cluster" hosts_start 2 1
require "one serves two directories" eval 'serve kept1 10810 && serve moved 10811'
says "the package refuses to upgrade that host" 1 "*cannot upgrade*running:*serve-disks*" preinst 1
check "but not the other one" preinst 2
for i in 1 2; do
    configure "$i" "nbd:$subnet.1:10810?tls-certificates=$tls" "nbd:$subnet.1:10811?tls-certificates=$tls"
done
says "until it has a served pool" 1 "*cannot upgrade*ferryd.conf:host-pool = kept=nbd:*" preinst 2
reload
await pools_work .type
truncate -s 1M "$work/moved/named"
require "machines use the served disks" eval 'create kept kept:1M && create moved moved:1M &&
    create named "ferry://$subnet.1:10811/named?tls-certificates=$tls"'

# ---- the printed steps ----
preinst 2 2>"$work/steps"
step() { # BEGINNING [MACHINE]: runs the printed ferry command
    # shellcheck disable=SC2046 # several arguments
    quiet on 1 $(sed -n "s/MACHINE/$2/; s/SERVER/h1/; s/DISK/disk0/; s/POOL:FILE/moved:named/; s/^ *ferry \($1 \)/\1/p" "$work/steps")
}
for name in kept moved named; do
    check "'$name' moves to the serving host and stops" eval "step migrate $name && step stop $name"
done
inside 1 pkill -f "^$ferry serve-disks $work/"
rm "$work"/kept1/*.owner "$work"/moved/*.owner
printf precious | dd of="$(echo "$work"/kept1/kept-????????)" conv=notrunc status=none
cp -a "$work/moved/." "$work/nfs"
for i in 1 2; do
    configure "$i" "$work/kept$i,local" "$work/nfs"
done
reload
check "the pools become directories" await pools_work "(.type | not)"
check "a disk's address is replaced" step set named
for name in kept moved named; do
    check "'$name' starts" step start "$name"
done
check "the package now accepts both hosts" eval 'preinst 1 && preinst 2'

# ---- the new version ----
ferry=$new_ferry ferryd=$new_ferryd
echo "host-pool = far=nbd:$subnet.1" >>"$work/root1/etc/ferry/ferryd.conf"
for i in 1 2; do
    ferryd_kill "$i" && ferryd_start "$i"
done
check "ferryd starts with a served pool, and reports it" await status_warns "pools.*far"
says "as unusable" 0 "*isn't supported*" on 1 cluster hosts --wide
for name in kept moved; do
    check "'$name' still migrates" quiet on 1 migrate "$name"
done
check "with its data" grep -q precious "$work"/kept2/kept-????????
finish
