# shellcheck shell=dash disable=SC2154 # hosts.sh sets the variables
# For tests of a cluster's clones and backups. Source it after hosts.sh. Host I has the local pool "near" in $work/nearI,
# and all hosts have the pool "data" in $work/pool.
mkdir "$work/pool"
for i in 1 2 3; do
    mkdir "$work/near$i"
    facts "$i" --host-pool "data=$work/pool" --host-pool "near=$work/near$i,local"
done

create() { # NAME GUEST-TEST OPTION...
    local name=$1 words=$2
    shift 2
    quiet on 1 vm create "$name" --wait --kernel "$guest" --append "test=$words" --memory 32M "$@"
}
host_of() { machine_field "$1" 'last_host // .host' | tr -d h; }
disk_of() { # NAME [INDEX]
    machine_field "$1" "description.disks[${2:-0}].path" | sed "s,^data:,$work/pool/,; s,^near:,$work/near$(host_of "$1")/,"
}
machine_names() { on 1 vm ls --format json | jq -r '[.[].name] | sort | join(" ")'; }
has_machines() { [ "$(machine_names)" = "$1" ]; }
pools_are_empty() { [ -z "$(find "$work/pool" "$work"/near? -mindepth 1 ! -name '.ferry*')" ]; }
# as CLIENT COMMAND...: with the certificate in $work/CLIENT.
as() {
    local client=$1
    shift
    hub env FERRY_CLUSTER="$work/$client" "$ferry" "$@"
}
status() { on 1 cluster api vm.backup.status "name=$1" --format json | jq -r ".$2"; } # NAME FIELD
# Random data in $work/raw, which passes for a disk.
head -c 1M /dev/urandom >"$work/raw"
printf '\125\252' | dd of="$work/raw" bs=1 seek=510 conv=notrunc status=none
