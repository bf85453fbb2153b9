#!/bin/sh
# test: check kvm namespaces leases
# Replication together with the other features. Each combination works, or is rejected before anything changes.
security=
. tests/lib/hosts.sh
. tests/lib/replicas.sh
lease_seconds=8 lease_times="--lease 8s --deadline 7s --stop 500ms --renew 400ms" # long enough for a busy computer
mkdir "$work/nfs"
for i in 1 2; do echo "--host-pool nfs=$work/nfs" >>"$work/facts$i"; done
require "two hosts and a witness form a cluster" replica_hosts_start
files_on() { find "$work/ssd$1" -type f ! -name '.ferry*' ! -name '*.elf'; }
is_exact() { quiet on 3 stop "$1" && await replica_is "$1" exact "$2" && await replica_matches "$1"; } # NAME HOST
restarts() { quiet on 3 start "$1" && await replica_is "$1" current "$2"; }                            # NAME HOST

# ---- what is rejected ----
rejected() { on 1 vm create bad --stopped --kernel "$guest" --replica auto "$@"; }
says "a disk in a shared pool" 1 "*isn't in a local directory pool*" rejected --disk ssd:1M --disk nfs:1M
says "a machine without disks" 1 "*no writable disks*" rejected
says "a pinned machine" 1 "*pinned*" rejected --disk ssd:1M --host h1
says "a limit that can't be kept" 1 "*at least 8s*" rejected --disk ssd:1M --max-loss 7s
quiet on 1 cluster tenant set acme --disk 3M
says "a tenant's disks count twice" 1 "*quota*this machine: 4 MiB*" rejected --disk ssd:2M --tenant acme

require "a replicated machine runs" create_writer db "" --replica h2 --max-loss 12s
await replica_is db current h2
says "it can't get a shared disk later" 1 "*would break the replication*" on 3 set db --disk nfs:1M
says "or be pinned" 1 "*would break the replication*" on 3 set db --host h1
check "and neither has changed it" test "$(machine_field db 'description.disks | length')$(ls "$work/nfs")" = 2

quiet on 1 vm create own --wait --tenant acme --kernel "$guest" --append test=idle --memory 32M --disk ssd:1M --replica h2
on 1 cluster client-certificate tess --tenant acme --out "$work/tess" >/dev/null
tess() { hub env FERRY_CLUSTER="$work/tess" "$ferry" "$@"; }
await replica_is acme/own current h2
says "a tenant sees that its machine is protected" 0 "*Failover: *protected*can lose*" tess info own
quiet tess stop own
says "but can't leave disks behind on a host that is up" 1 "*only a cluster operator*" tess start own --from-replica --yes
quiet on 1 vm rm acme/own --yes --wait

# ---- operations that hold the machine ----
# The pause only lasts milliseconds, so ask again as soon as each reply arrives.
await_brief_pause() {
    timeout 120 python3 - "$work/run1/$(machine_field db uuid 3)/control.sock" <<'END'
import socket, sys
link = socket.socket(socket.AF_UNIX)
link.connect(sys.argv[1])
for line in link.makefile("rb"):
    if b"brief_pause" in line:
        sys.exit(0)
    link.sendall(b'{"id": 1, "method": "query"}\n')
sys.exit("the machine closed the connection")
END
}
check "a query marks the pause for an update as brief" await_brief_pause
snapshots() { for n in 1 2 3 4 5 6 7 8; do quiet on 3 snapshot db "s$n" && quiet on 3 set db --cpu-weight "10$n" || return; done; }
check "snapshots and settings wait for updates" snapshots
check "a restore is replicated" eval 'quiet on 3 restore db s1 --yes && await replica_is db current h2 && is_exact db h2'
restarts db h2
echo "a very secret password" >"$work/password"
tests/lib/restic_repository.py "$work/nas" "$(cat "$work/password")"
backs_up() { on 1 backup db --to "$work/nas" --password-file "$work/password" && on 1 backup verify db; }
check "backups work" eval 'backs_up && backs_up'
check "a clone has no replica" eval 'quiet on 3 clone db --name twin && test "$(machine_field twin replica)" = null'
quiet on 3 vm kill twin && quiet on 3 vm rm twin --wait
kill -STOP "$(listener_pid 2)"
says "a new disk leaves the machine unprotected" 0 "*not protected*" on 3 set db --disk ssd:1M
kill -CONT "$(listener_pid 2)"
check "until the replica includes it" eval 'await replica_is db current h2 && is_exact db h2'
restarts db h2

# ---- migrations ----
check "a migration swaps the roles" eval 'quiet on 3 migrate db --to h2 && await replica_is db current h1'
check "so does a drain" eval 'quiet on 3 cluster drain h2 && await runs_on db h1 && await replica_is db current h2'
quiet on 3 cluster undrain h2
invariant "the replica is still correct" is_exact db h2
check "an offline migration swaps them too" eval 'quiet on 3 migrate db --offline --to h2 && await replica_is db exact h1'
restarts db h1

# ---- daemons ----
replica_time() { jq .time_ms "$work"/ssd1/.replicas/*/state; }
ferryd_kill 1
before=$(replica_time)
check "updates continue without the receiver's ferryd" await eval '[ "$(replica_time)" -gt $((before + 2000)) ]'
ferryd_start 1
require "the receiver's ferryd returns" await hosts_alive 3 # including the witness

# ---- a failover keeps the backups going ----
await replica_is db current h1
require "a snapshot that the replica's host still has is removed" eval 'ls -d "$work"/ssd1/*.ferry-*/snapshots/s8 && on 3 snapshot rm db s8'
power_off 2
require "the machine fails over" await runs_on db h1
check "without getting that snapshot back" eval 'on 3 snapshot ls db >"$work/listed" && grep s7 "$work/listed" && ! grep s8 "$work/listed"'
check "and can still be backed up" backs_up
host_boot 2
await replica_is db current h2
power_off 1
require "it fails over again" await runs_on db h2
host_boot 1
await replica_is db current h1
check "which doesn't stop the backups either" backs_up
extra=$(machine_field db 'description.disks[2].path')
require "a disk is detached" eval 'is_exact db h1 && quiet on 3 set db --remove disk2 && restarts db h1'
check "reattaching it doesn't stop them" eval 'quiet on 3 set db --disk "$extra" && await replica_is db current h1 && backs_up'
quiet on 3 migrate db h1 && await replica_is db current h2
revert_disks() { for lost in "$work"/ssd1/*.lost-*[0-9]; do cp "$lost" "${lost%.*}" && cp "$lost.epoch" "${lost%.*}.epoch" || return; done; }
require "it's forced to start from the disks that a failover replaced" eval 'is_exact db h2 && revert_disks && quiet on 3 start db --force'
says "which can't displace the newer backups" 1 "*is stale*" backs_up
require "another disk is added" eval 'quiet on 3 set db --disk ssd:scratch.img,size=1M && await replica_is db current h2'
says "which doesn't hide that" 1 "*is stale*" backs_up
is_exact db h2 && quiet on 3 set db --remove disk3 && restarts db h2 && rm "$work"/ssd1/scratch.img*
rm "$work"/ssd[12]/*.lost-*
check "a disk grows" eval 'quiet on 3 set db --disk disk2,size=2M && is_exact db h2'

# ---- the end of a replica ----
has_replica_files() { files_on 2 | grep -v '\.ferry-' | grep -q .; }
restarts db h2
check "--replica off deletes the replica" eval 'quiet on 3 set db --replica off && await not has_replica_files'
says "and the note suggests it again" 0 "*--replica auto*" on 3 info db
quiet on 3 stop db
check "a stopped machine can get one" eval 'quiet on 3 set db --replica auto && await replica_is db exact h2 && replica_matches db'
check "deleting the machine deletes both copies" eval 'quiet on 3 vm rm db --yes --wait && await not has_replica_files && test -z "$(files_on 1)"'
says "a machine that is restored from a backup has no replica" 0 "*replication was not restored*" \
    on 1 vm backup restore db --pool ssd --accept-settings
quiet on 3 vm kill db && quiet on 3 vm rm db --yes --wait

# ---- a guest that unmaps blocks that it has written ----
quiet on 1 vm create trim --wait --kernel "$guest" --append "test=blk mode=loop size=1M seconds=0 zeroes=1" --memory 32M \
    --disk ssd:1M --replica h2
await replica_is trim current h2
writes_more() { quiet on 3 resume trim && await not replica_matches trim && quiet on 3 pause trim; }
matches_when_paused() { writes_more && await replica_matches trim; }
invariant "unmapped blocks are replicated" eval 'quiet on 3 pause trim && matches_when_paused && matches_when_paused'
quiet on 3 vm kill trim && quiet on 3 vm rm trim --yes --wait

# ---- a machine from an image ----
head -c 2M /dev/urandom >"$work/raw"
printf '\125\252' | dd of="$work/raw" bs=1 seek=510 conv=notrunc status=none # passes for a disk
"$ferry" image import "$work/raw" --name base --image-dir "$work/images1" --quiet >/dev/null
require "a machine starts from an image" await quiet on 1 vm create web --wait --image base --kernel "$guest" --append test=idle \
    --memory 32M --pool ssd --replica h2
says "another one can use the kernel that both hosts now have" 0 "*" on 1 vm create other --stopped --kernel "$guest" \
    --disk ssd:1M --replica auto
await replica_is web current h2
sent_bytes() { on 3 cluster api replica.list name=web --format json | jq '.replicas[0].sent_bytes'; }
swaps_cheaply() { quiet on 3 migrate web --to "$1" && await replica_is web current "$2" && [ "$(sent_bytes)" -lt 100000 ]; }
check "swapping the roles doesn't send the disk again" eval 'swaps_cheaply h2 h1 && swaps_cheaply h1 h2'
cp "$work/ssd1/testguest.elf" "$work/ssd1/next.elf"
check "a kernel for the next start is replicated" eval 'quiet on 3 set web --kernel ssd:next.elf --memory 48M && await test -e "$work/ssd2/next.elf"'
await replica_is web current h2
power_off 1
require "it fails over to a host that doesn't have the image" await runs_on web h2
invariant "with the image's contents" cmp -n 2M "$work/raw" "$work"/ssd2/web-*/disk
quiet on 3 set web --replica off
host_boot 1
check "the old disk is reported even without a new replica" await status_warns "disk rm --host h1 ssd:web-.*/disk.lost" 3

# ---- files that an operator may not read ----
require "another replicated machine runs" create_writer cold "" --replica h2
on 1 cluster client-certificate otto --out "$work/otto" >/dev/null
echo secret >"$work/secret" && ln "$work/secret" "$work/ssd1/linked"
quiet hub env FERRY_CLUSTER="$work/otto" "$ferry" set cold --initrd ssd:linked 2>/dev/null
check "a pending file that an operator may not read stops the replication" await eval 'on 1 cluster status | grep "linked.*other hard links"'
invariant "and isn't copied" test ! -e "$work/ssd2/linked"
rm "$work/secret"
require "the replica recovers once the file has no other name" await replica_is cold current h2

# ---- a stopped machine whose host is lost has both a backup and a replica ----
require "a stopped machine has both" eval 'on 1 backup cold --to "$work/nas" --password-file "$work/password" && is_exact cold h2'
power_off 1
check "ferry why recommends the replica" await eval 'on 2 why cold | grep "ferry start cold --from-replica"'
await quiet on 2 cluster declare-dead h1 --yes
says "and a restore doesn't discard it" 1 "*replica on host 'h2' may have newer data*" on 2 vm backup restore cold --from "$work/nas" --password-file "$work/password"
check "unless the replica is turned off" eval 'on 2 set cold --replica off && on 2 vm backup restore cold --from "$work/nas" --password-file "$work/password"'
invariant "no machine ran twice" check_traces
finish
