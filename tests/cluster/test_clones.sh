#!/bin/sh
# test: check kvm namespaces
# Clones of a cluster's machines. The first guest compares its disk with what it has written, so it fails if a clone's
# memory and disk aren't of the same moment, or if two machines share a disk.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_copies.sh
. tests/lib/guest_program.sh
require "two hosts form a cluster" hosts_start 2 1

console() { echo "$work/run$(host_of "$1")/$(machine_field "$1" uuid)/console.log"; }
requests() { sed -n 's/.*blk loop requests=\([0-9]*\).*/\1/p' "$1"; }
has_reports() { [ "$(requests "$1" | wc -l)" -ge 2 ]; }
works() { await has_reports "$(console "$1")" && ! grep 'result=fail\|error' "$(console "$1")"; }
has_no_templates() { [ -z "$(find "$work/pool" "$work"/near? -name 'template-*')" ]; }

require "a machine runs on the other host" create web "blk mode=loop size=1M seconds=0" --disk near:2M,iops=1000 --host h2
works web
quiet on 1 vm set web --any-host
before=$(requests "$(console web)" | tail -n 1)
says "it gets two clones" 0 "*web-1?web-2*" on 1 clone web -n 2
check "their guests find their disks" eval 'works web-1 && works web-2 && works web'
check "and have continued from the memory" test "$(requests "$(console web-2)" | head -n 1)" -gt "$before"
check "in a local pool, they start beside the template" test "$(host_of web-1)$(host_of web-2)" = 22
check "which is deleted" has_no_templates
says "a name is given once" 1 "*machine 'web-1' already exists*" on 1 clone web --name web-1
says "a missing snapshot is refused" 1 "*no snapshot named 'none'*" on 1 clone web/none
quiet on 1 vm set web --memory 48M
require "with a pending change, it is cloned with and without its memory" eval 'quiet on 1 clone web --name warm && quiet on 1 clone web --name cold --disks-only'
sizes() { on 1 cluster api vm.show "name=$1" --format json | jq -r '"\(.memory / 1048576) \(.next.memory)"'; }
check "the first clone continues" eval 'works warm && test "$(requests "$(console warm)" | head -n 1)" -gt "$before"'
says "as the original runs, and the change waits" 0 "[1-3]* 50331648" sizes warm
says "the second clone boots with the change" 0 "48 null" sizes cold
quiet on 1 vm kill warm cold
says "which the first gets after its end" 0 "48 null" sizes warm
quiet on 1 vm delete warm cold --wait
quiet on 1 vm kill web web-2
quiet on 1 vm delete web web-2 --wait
check "a clone migrates after its original is deleted" quiet on 1 vm migrate web-1 --wait
check "and gets a snapshot" quiet on 1 snapshot web-1 ready
quiet on 1 vm kill web-1
check "which is cloned" quiet on 2 clone web-1/ready --name t1
check "with its memory" eval 'works t1 && test "$(requests "$(console t1)" | head -n 1)" -gt "$before"'
quiet on 1 vm kill t1
quiet on 1 vm delete t1 web-1 --wait
check "deleted clones leave no files" await pools_are_empty

# ---- a tenant's machine from an image ----
quiet "$ferry" image import "$work/raw" --name own --image-dir "$work/images1" --quiet
export FERRY_IMAGE_DIR="$work/images1"
quiet on 1 cluster tenant set acme --cpus 4 --disk 1G
quiet on 1 cluster client-certificate ada --tenant acme --out "$work/ada"
echo '#!/bin/own-script' >"$work/user-data"
require "a tenant has a machine" create box idle --user-data "$work/user-data" --tenant acme --image own --pool data --disk-size 2M --net none
says "100 clones don't fit into its quota" 1 "*100 clones*tenant 'acme' would exceed its vCPU quota*" as ada clone box -n 100
check "so none is made" eval 'has_machines box && has_no_templates'
says "an operator names the machine with its tenant" 0 "*acme/box-1*" on 2 clone acme/box
check "the clone has the original's data" cmp "$(disk_of acme/box)" "$(disk_of acme/box-1)"
check "and a seed of its own" grep -aq "$(machine_field acme/box-1 uuid)" "$(disk_of acme/box-1 1)"
check "which has the original's user data" grep -q own-script "$(disk_of acme/box-1 1)"
stored_record() { host_store get "ferry/machines/$(machine_field "$1" uuid)" | tr -d '\\ '; }
says "in a form that a 0.4.0 worker ignores" 0 '*"user_data":{"inherited":*' stored_record acme/box-1
says "and that vm.show hides" 1 0 eval 'on 1 cluster api vm.show name=acme/box-1 | grep -c user_data'
clients=
for i in 1 2 3 4 5 6; do
    on $((i % 2 + 1)) clone acme/box >"$work/race$i" 2>&1 &
    clients="$clients $!"
done
wait $clients
invariant "of six simultaneous requests, two fit" has_machines "box box-1 box-2 box-3"
check "the others name the limit" test "$(cat "$work"/race? | grep -c 'would exceed its .* quota')" = 4
quiet on 1 vm kill acme/box acme/box-1 acme/box-2 acme/box-3
says "the tenant clones a stopped machine" 0 "cold" as ada clone box --name cold
check "no template is left" has_no_templates
create other idle --disk data:1M
says "it can't clone others' machines" 1 "*machine '*' not found*" as ada vm clone "$(machine_field other uuid)"

# ---- copies of a machine with nested virtualization, which never starts because this host may not support it ----
nesting() { quiet on 1 cluster tenant set acme --nested "$1"; }
echo secret >"$work/password"
tests/lib/restic_repository.py "$work/backups" secret
nested_is() { [ "$(machine_field "$1" 'description.cpu | split(",") | any(. == "+nested")')" = "$2" ]; } # NAME true|false
require "a tenant's machine has nesting" eval 'nesting allow && quiet as ada set box --nested && nested_is acme/box true'
require "and a backup" quiet on 1 backup acme/box --to "$work/backups" --password-file "$work/password"
require "it loses nesting, and the tenant its permission" eval 'quiet as ada set box --remove nested && nesting none'
check "so the backup can't be restored with its settings" refuses "nested allow" on 1 backup restore acme/box --name restored --accept-settings
check "which leaves nothing behind" eval 'has_no_templates && ! ls "$work/pool" | grep restored'
says "a plain restore mentions the option" 0 "*--nested*" on 1 backup restore acme/box --name plain
check "but doesn't enable it" nested_is acme/plain false
locally() { LD_PRELOAD=$stand_in quiet "$ferry" "$@" --runtime-dir "$work/local"; }
require "an archive asks for nesting" eval 'locally create "$work/raw" --name outer --nested --firmware bios &&
    locally snapshot outer now && locally snapshot export outer now "$work/outer.ova"'
require "and is imported" quiet "$ferry" image import "$work/outer.ova" --name outer --quiet
check "the tenant can have a machine from it" quiet on 1 vm create imported --tenant acme --image outer --pool data --disk-size 2M --stopped
check "but without nesting" nested_is acme/imported false

# ---- the guest's identity ----
attach_guest_programs "$work/run1" "$work/run2"
require "a guest runs ferry-guest" eval 'create app program --image own --pool data --disk-size 1M --net none --user root &&
    quiet on 1 wait --ready app'
quiet on 1 clone app
has_name() { [ "$(cat "$work/guests/$(machine_field "$1" uuid)/etc/hostname")" = "$1" ]; }
check "its clone gets a host name of its own" await has_name app-1

invariant "no machine ran twice" check_traces
finish
