#!/bin/sh
# test[cpus]: check kvm -- cpus 1 2 3
# test[memory]: check kvm -- memory 33554432 167772160 301989888
# resize_features.sh RESOURCE BOOT SMALL LARGE: a resized machine keeps its size through every operation that moves, copies or
# restarts it, and can be resized again afterwards.
. tests/lib/migration.sh
resource=$1 boot=$2 small=$3 large=$4
use_fake_ssh
export FERRY_RUNTIME_DIR="$work/a" RESTIC_PASSWORD=secret
info() { ferry info "$1" --format json | jq -ce "{size, pending}, ($2)"; }
is_ready() { info "$1" .size.memory.driver || ferry logs "$1" | grep -q 'cpus online'; }
resize() { ferry set "$1" "--$resource" "$2" | grep 'effective now' && has_size "$1" "$2"; }
has_size() { info "$1" ".$resource == $2 and .size.$resource.actual == $2 and .pending == []"; }
# Its saved configuration must be able to boot with any size.
survives() { # NAME BOOT_SIZE
    await has_size "$1" "$small" && info "$1" ".size.$resource.boot == $2" &&
        ferry inspect --next "$1" | jq -e '.boot_size == null and .resizable' && resize "$1" "$large" && resize "$1" "$small"
}
continues() { survives "$1" "$boot"; }
boots() { await is_ready "$1" && survives "$1" "$small"; }
migrate() { ferry migrate "$@" --downtime 10s && FERRY_RUNTIME_DIR=$work/$2; }

# Without exit=none, the guest would power off when it boots with a fixed size and finds no virtio-mem device.
require "a machine starts" eval 'run web "$resource exit=none" --resizable --disk "$work/disk,size=64K" && await is_ready web'
require "and grows" resize web "$small"
while IFS='|' read -r what commands <&3; do
    check "$what" eval "$commands"
done 3<<'END'
a migration|migrate web b && continues web
a migration back|migrate web a && continues web
a restore after growing|ferry snapshot web one && resize web $large && ferry restore web one --yes && continues web
a restore after shrinking|resize web $boot && ferry restore web one --yes && continues web
a live clone|ferry clone web --name twin && continues twin
an export of the configuration|ferry inspect web | jq -e ".$resource == $small and .boot_size == null"
a backup|tests/lib/restic_repository.py "$work/repository" secret && ferry backup web --to "$work/repository" && continues web
its restore|at c eval 'ferry backup restore web --from "$work/repository" --name copy && ferry start copy && boots copy'
a snapshot file|ferry pause twin && ferry snapshot twin "$work/file" && end_machine a twin && at d eval 'ferry restore --detach --allow-dir "$work" "$work/file" twin && ferry resume twin && resize twin $large'
a restart|ferry restart web --timeout 0 && boots web
a restore with another boot size|ferry restore web one --yes && continues web
a restore over a fixed size|ferry set web --fixed-size && ferry restart web --timeout 0 && ferry restore web one --yes && continues web
a restore on another host|migrate web b && ferry restore web one --yes && continues web
a clone of the stopped machine|end_machine b web && ferry clone web --name cold && boots cold
an offline migration|ferry migrate web a --offline && at a eval 'ferry start web && boots web'
END
FERRY_RUNTIME_DIR=$work/a

if [ "$resource" = cpus ]; then
    check "an added vCPU can have its own weight" eval 'ferry set web --cpus 3 --cpu-weight 2=50 && has_size web 3'
    has_weight() { ferry stats web --format json | jq -e '.. | .vcpus? | arrays | .[2].weight == 50'; }
    check "which survives its removal and a migration" eval 'resize web 2 && migrate web b && migrate web a && resize web 3 && has_weight'
    says "a vCPU beyond the maximum can't" 1 "*vCPU 16*" ferry set web --cpu-weight 16=50
else
    host_kib=$(awk '/^(Mem|Swap)Total/ { sum += $2 } END { print sum }' /proc/meminfo)
    says "more memory than the host has is deferred" 0 "*next start*not applied live because the machine *" \
        ferry set web --memory $((host_kib / 1024 + 1024))M
    check "and isn't requested" info web ".size.memory.requested == $small"
fi

# Without SSH, the only pending change that migrates is a smaller size. The `idle` guest ignores requests.
next_size() { at b ferry inspect --next deaf | jq -e ".$resource == $1"; }
require "a guest doesn't shrink" eval 'run deaf idle --resizable --$resource $small && { ferry set deaf --$resource $boot --timeout 10ms; true; }'
receive b --detach
check "so it migrates over TCP, without a warning" eval 'ferry migrate deaf "$place" 2>"$work/notes" && ! grep pending "$work/notes"'
check "and the destination saves the requested size" next_size "$boot"
at b ferry pause deaf >/dev/null && at b ferry set deaf "--$resource" "$large" >/dev/null
receive a --detach
says "growth still needs SSH" 0 "*only transferred when migrating over SSH: $resource*" at b ferry migrate deaf "$place"
check "so a source can't raise the size" eval 'ferry inspect --next deaf | jq -e ".$resource == $small"'

# This is what `ferry receive --stdio` from 0.4.0 prints.
cat >"$work/old-ferry" <<'END'
#!/bin/sh
head -n 1 >/dev/null
echo "ferry: receive: the description that \`ferry migrate\` has sent: 'resizable' is not a key that is known here" >&2
exit 1
END
chmod +x "$work/old-ferry"
says "the plan rules out a 0.4.0 host" 1 "*No changes were made*resizable*0.4.0*ferry set web --fixed-size*" \
    ferry migrate web b --dry-run --ferry-path "$work/old-ferry"
finish
