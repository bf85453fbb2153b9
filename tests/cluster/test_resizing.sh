#!/bin/sh
# test: check kvm namespaces leases
# Live resizing in a cluster: reservations and quotas, and resized machines that migrate, restore and fail over.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_copies.sh
lease_seconds=8 lease_times="--lease 8s --deadline 7s --stop 500ms --renew 400ms" # long enough for a busy computer
require "three hosts form a cluster" hosts_start 3

console() { cat "$work/run$(host_of "$1")/$(machine_field "$1" uuid)/console.log"; }
# The guests report "online=N" for vCPUs, and "blocks=N" for plugged memory.
guest_has() { [ "$(console "$1" | grep -ao "${2%=*}=[0-9a-z]*" | tail -n 1)" = "$2" ]; }
reserves() { machine_runs_with "$1" ".cpus == $2 and .memory == $3 * 1048576"; }
press() { printf %s "$2" | timeout 1 "$ferry" console "$1" --runtime-dir "$work/run1" >/dev/null 2>&1; guest_has "$1" "key=$2"; }
crash() { # NAME
    local host
    host=$(host_of "$1")
    nsenter --target "$(cat "$work/init$host")" --pid kill -KILL "$(process_field "$(machine_field "$1" uuid)" "$host" pid)"
}
remove() { quiet on 1 vm kill "$@" && quiet on 1 vm delete "$@" --wait; }

# ---- vCPUs and quotas ----
quiet on 1 cluster tenant set acme --cpus 3
quiet on 1 cluster client-certificate ada --tenant acme --out "$work/ada"
require "a tenant's machine runs" create web cpus --tenant acme --max-cpus 4 --disk data:1M --host h2
quiet on 1 set acme/web --any-host
await guest_has acme/web online=1
says "the tenant adds vCPUs" 0 "*3 CPUs: effective now*" as ada set web --cpus 3
check "which are reserved, and which the guest uses" eval 'reserves acme/web 3 32 && await guest_has acme/web online=3'
says "and recorded as an event" 0 "*with 1 CPU and 32 MiB*with 3 CPUs and 32 MiB*" on 1 events --since 1h --once
quiet on 1 cluster api vm.set name=acme/web "revision=$(machine_field acme/web revision)" 'next={"memory":"32M"}'
says "another spelling of the same size isn't a pending change" 0 null machine_field acme/web next
says "the tenant can see the maximum" 0 "*Maximum: *4 CPUs*" as ada info web
says "a size that no host can start is rejected" 1 "*no host could run it*Nothing was changed*" as ada set web --memory 1G
quiet on 1 cluster tenant set acme --memory 512M
says "unless it exceeds the quota, which hides the hosts' capacity" 1 "*memory quota*" as ada set web --memory 1T
quiet on 1 cluster tenant set acme --memory none
says "the quota limits growth" 1 "*exceed its vCPU quota*" as ada set web --cpus 4
quiet as ada cluster api vm.set name=web "revision=$(machine_field acme/web revision)" \
    'next={"boot_size":{"cpus":9,"max_cpus":9,"memory":"1G","max_memory":"1G"}}'
says "a tenant's boot size isn't stored" 0 null machine_field acme/web next
require "the guest stops releasing vCPUs" await press acme/web k
says "so shrinking falls short" 1 "*requested 1 CPU*has 3 CPUs*" as ada set web --cpus 1 --timeout 100ms
says "as ferry info shows" 0 "*Requested: 1 CPU,*Actual: *3 CPUs*" as ada info web
check "and frees none of the quota" refuses "vCPU quota" on 1 clone acme/web --disks-only
check "which a stopped clone doesn't need" quiet on 1 clone acme/web --disks-only --no-start --name spare
quiet on 1 vm delete acme/spare --wait
check "the machine migrates with its reservation" eval 'quiet on 1 migrate acme/web h3 && reserves acme/web 3 32'
web=$(machine_field acme/web uuid)
ferryd_kill 3
says "it can't be resized behind the cluster's back" 1 "*belongs to a cluster*" on 3 set "$web" --cpus 4
ferryd_start 3
require "the guest complies later" await press acme/web r
check "and a restarted agent releases the vCPUs" await reserves acme/web 1 32
says "which leaves nothing pending" 0 null machine_field acme/web next
quiet on 1 snapshot acme/web small
check "a new vCPU is capped" quiet on 1 set acme/web --cpus 3 --cpu-cap 2=50%
quiet on 1 snapshot acme/web large
check "a smaller snapshot is restored" quiet on 1 restore acme/web small --yes
check "and its guest resumes and grows" eval 'await guest_has acme/web online=3 && ! guest_has acme/web boot=3'
has_cap() { on 1 stats acme/web --format json | jq -e '.. | .vcpus? | arrays | .[2].cap == 500'; }
check "with that cap" has_cap
says "a shrink succeeds" 0 "*2 CPUs: effective now*" as ada set web --cpus 2
check "and is released when the command returns" reserves acme/web 2 32
says "a larger snapshot is rejected" 1 "*ferry set acme/web --cpus 3 --memory 32M*" on 1 restore acme/web large --yes
quiet on 1 cluster tenant set acme --cpus 6
says "the tenant is told how to clone it" 1 "*--disks-only*" as ada clone web/large
check "it's restored once the machine has grown" eval 'quiet as ada set web --cpus 3 && quiet on 1 restore acme/web large --yes'
await press acme/web k
is_shrinking() { on 1 info acme/web | grep "Requested: 1 CPU"; }
withdraw_later() { await is_shrinking >/dev/null && quiet on 1 set acme/web --cpus 3; }
withdraw_later &
says "a superseded resize fails, but the disk still grows" 1 "*disk0 size 2 MiB*another request changed*" \
    on 1 set acme/web --cpus 1 --disk-size 2M --timeout 60s
wait $!
has_settled() { machine_runs_with acme/web '.description.cpus == 3' && on 1 info acme/web >"$work/info" && ! grep "Requested:" "$work/info"; }
check "the previous size withdraws a shrink" has_settled
shrink_once() { on 1 cluster api vm.set name=acme/web "revision=$revision" 'next={"cpus":1}' live=true request=order-6; }
revision=$(machine_field acme/web revision)
operation_state() { on 1 cluster api operation.show "id=$1" --format json | jq -r '"\(.state) \(.ended_ms > 0)"'; }
# This time, don't wait for the request to reach the machine.
withdraw_early() {
    await machine_runs_with acme/web '.next.cpus == 1' >/dev/null || return
    shrink_once >"$work/early" 2>&1
    operation_state order-6 >"$work/state"
    quiet on 1 set acme/web --cpus 3
}
withdraw_early &
says "a request with an ID is superseded" 1 "*another request changed*" shrink_once
wait $!
says "a retry during its wait didn't succeed" 0 "*hasn't confirmed*" cat "$work/early"
says "and a later one receives its error" 1 "*another request changed*" shrink_once
says "its operation was running during the wait" 0 "running false" cat "$work/state"
says "and then failed" 0 "failed true" operation_state order-6
quiet on 1 set acme/web --cpus 1 --timeout 100ms 2>/dev/null
require "another shrink is unfinished" await is_shrinking
quiet on 1 set acme/web --host h1
says "growth is deferred" 0 "*next start*placement requirements*" on 1 set acme/web --cpus 4
check "but withdraws that shrink, too" await has_settled
quiet on 1 set acme/web --any-host
grow_once() {
    on 1 cluster api vm.set name=acme/web "revision=$revision" 'next={"cpus":4}' live=true request=order-7 --format json |
        jq -r '.resize.cpus | "\(.previous) to \(.actual)"'
}
revision=$(machine_field acme/web revision)
says "a request with an ID has an outcome" 0 "3 to 4" grow_once
says "which a retry receives as well" 0 "3 to 4" grow_once
says "and its operation is done" 0 "done true" operation_state order-7
waiting=
for _ in 1 2 3 4; do
    on 1 set acme/web --cpus 1 --timeout 60s >/dev/null 2>&1 &
    waiting="$waiting $!"
    sleep 0.3
done
await machine_runs_with acme/web '.next.cpus == 1'
check "resizes that wait for a guest don't hold up queries" eval "quiet on 1 info acme/web && kill -0 $waiting"
await press acme/web r
wait $waiting
remove acme/web

# ---- memory and capacity: each host has 512 MiB ----
require "a machine has a memory region" create db memory --max-memory 416M --disk data:1M --host h2
quiet on 1 set db --any-host
await guest_has db blocks=0
require "and a neighbor" create other idle --memory 200M --host h2
says "which explains how to become resizable" 0 "*next start*set other --resizable*" on 1 set "$(machine_field other uuid)" --cpus 2
says "growth beyond the maximum is deferred" 0 "*next start*maximum*" on 1 set db --memory 480M
says "so is growth beyond the host's capacity" 0 "*next start*capacity*" on 1 set db --memory 416M
check "and neither reserves anything" reserves db 1 32
create full1 idle --memory 200M --host h1
create full3 idle --memory 200M --host h3
check "the growth doesn't count against failover" await eval 'on 1 info db | grep -q "Failover: *protected"'
epoch=$(machine_field db epoch)
require "the machine crashes after the other hosts have filled up" crash db
check "so it restarts with its old size" await machine_runs_with db ".epoch > $epoch and .memory == 32 * 1048576"
says "and the growth is still pending" 0 "*Pending changes*416 MiB*" on 1 info db
remove full1 full3
await guest_has db blocks=0
require "another machine can grow both ways" create both memory --resizable --host h2
quiet on 1 set both --any-host
await guest_has both blocks=0
says "a memory shortage doesn't hold back its vCPUs" 0 "*capacity*2 CPUs: effective now*" on 1 set both --cpus 2 --memory 416M
quiet on 1 set both --host h3
says "a placement rule isn't mistaken for a shortage" 0 "*next start*placement requirements*" on 1 set both --cpus 3
remove both
says "growth that fits is applied" 0 "*200 MiB: effective now*288 MiB*" on 1 set db --memory 200M
says "and saved in whole blocks" 0 null machine_field db next
check "and reserved" eval 'reserves db 1 288 && await guest_has db blocks=2'
remove other
check "a clone resumes with the plugged memory" eval 'quiet on 1 clone db --name twin && await guest_has twin blocks=2'
check "and shrinks" eval 'quiet on 1 set twin --memory 32M && reserves twin 1 32'
remove twin
echo secret >"$work/password"
tests/lib/restic_repository.py "$work/backups" secret
quiet on 1 backup db --to "$work/backups" --password-file "$work/password"
quiet on 1 backup restore db --name copy
says "a backup has the current size and the maximum" 0 "288 416" \
    machine_field copy 'description | "\(.memory / 1048576) \(.max_memory / 1048576)"'
quiet on 1 vm delete copy --wait
check "a drain moves the plugged memory" eval 'quiet on 1 cluster drain h2 && await machine_runs_off db h2 1 && await guest_has db blocks=2'
[ "$(host_of db)" = 3 ] || quiet on 1 migrate db h3
check "the machine shrinks on its new host" quiet on 1 set db --memory 160M
require "a second machine runs there" create big idle --host h3
check "with growth that would leave no room for the first" quiet on 1 set big --any-host --memory 416M
power_off 3
check "it fails over" await machine_runs_off db h3 1
check "and boots with its current size" eval 'reserves db 1 160 && await guest_has db blocks=0'
check "the second machine fails over without its growth" eval 'await machine_runs_off big h3 1 && reserves big 1 32'
quiet on 1 vm kill db
epoch=$(machine_field big epoch)
require "it crashes once there's enough capacity" crash big
check "and still keeps its size" await machine_runs_with big ".epoch > $epoch and .memory == 32 * 1048576"
check "until a user restarts it" eval 'quiet on 1 restart big --timeout 0s && reserves big 1 416'
remove big

# ---- machines that wait for a host ----
host_boot 3
for name in lean eager; do
    require "$name runs on a third host" await create $name idle --memory 100M --disk data:1M --host h3
    quiet on 1 set $name --any-host
done
quiet on 1 snapshot eager before
require "both have deferred growth" eval 'quiet on 1 set lean --cpus 2 && quiet on 1 set eager --memory 400M'
require "the other hosts fill up" eval 'quiet on 1 cluster undrain h2 && create full1 idle --memory 200M --host h1 &&
    create full2 idle --memory 440M --host h2 && create rest idle --memory 240M --host h1'
power_off 3
is_waiting() { on 1 vm show "$1" --format json | jq -e '.reason | test("no host")'; }
require "so neither can fail over" eval 'await is_waiting lean && await is_waiting eager'
check "a waiting machine is resized to fit" quiet on 1 set lean --memory 32M
check "and starts with all of its changes" await eval 'machine_runs_off lean h3 1 && reserves lean 2 32'
says "a restart with growth that doesn't fit is rejected" 1 "*cannot restart 'eager'*no host*" \
    timeout 10 "$ferry" restart eager --runtime-dir "$work/run1"
check "its CPU weight can be saved" quiet on 1 set eager --cpu-weight 200
check "so can a smaller size that doesn't fit either" quiet on 1 set eager --memory 96M
check "other growth that doesn't fit replaces it" quiet on 1 set eager --memory 416M
remove rest
check "and neither keeps the machine down" await eval 'machine_runs_off eager h3 1 && reserves eager 1 100'
check "restoring its disks needs no capacity" quiet timeout 30 "$ferry" restore eager before --yes --disks-only --runtime-dir "$work/run1"
for name in lean eager full1 full2; do remove $name; done

require "a machine restarts with less memory than its snapshot" eval 'create odd idle --memory 64M --resizable --disk data:1M &&
    quiet on 1 snapshot odd before && quiet on 1 kill odd && quiet on 1 set odd --memory 40M && quiet on 1 start odd'
says "it can't grow back by part of a block while it runs" 1 "*stop the machine and run: ferry set odd --cpus 1 --memory 64M*" \
    on 1 restore odd before --yes
quiet on 1 kill odd && quiet on 1 set odd --memory 64M
says "but after that, the restore resumes the guest" 0 odd on 1 restore odd before --yes
remove odd

echo '{"balloon": true}' >"$work/balloon.json"
require "a guest has a balloon" create soft "balloon size=64M" --file "$work/balloon.json" --memory 128M --max-memory 256M
shrinks_now() { on 1 set soft --memory 96M 2>&1 | grep -q "effective now"; }
check "which shrinks it below its boot size" await shrinks_now
check "but releases nothing" reserves soft 1 128
says "as the command points out" 0 "*boot size reserved*ferry restart soft*" on 1 set soft --memory 96M
says "ferry info shows the balloon" 0 "*Balloon:*96 MiB*" on 1 info soft
says "the guest can't reach a very small size" 1 "*requested 16 MiB*" on 1 set soft --memory 16M --timeout 1s
epoch=$(machine_field soft epoch)
require "it crashes" crash soft
check "and restarts with the size that it had" await machine_runs_with soft ".epoch > $epoch and .memory == 128 * 1048576"
says "while the shrink remains pending" 0 "*Pending changes*16 MiB*" on 1 info soft

require "a guest panics" quiet on 1 vm create broken --kernel "$guest" --append "test=crash mode=panic" --memory 32M --on-panic pause
reports_panic() { on 1 cluster status | grep -q "broken.*panicked"; }
check "which the status reports" await reports_panic
remove broken

require "a guest ignores the power button" create slow cpus --max-cpus 2
on 1 restart slow --timeout 10m >/dev/null 2>&1 &
restarting=$!
is_restarting() { on 1 cluster api operation.list state=running | grep vm.restart; }
await is_restarting
says "so a resize during its restart is deferred with a reason" 0 "*next start*because*stopping*" on 1 set slow --cpus 2
remove slow
wait $restarting

require "a tenant's machine has no agent" create app cpus --tenant acme --max-cpus 2
says "so the tenant is told what to run in the guest" 0 "app: 2 CPUs: effective now*in the guest: *cpu*/online*" as ada set app --cpus 2
socket=$work/run$(host_of acme/app)/$(machine_field acme/app uuid)/control.sock
require "the machine becomes unreachable" mv "$socket" "$socket.away"
says "which defers a change" 0 "*next start*unreachable*" as ada set app --cpus 1
mv "$socket.away" "$socket"

# ---- defaults ----
export FERRY_IMAGE_DIR="$work/images1"
quiet "$ferry" image import "$work/raw" --name own --quiet
is_resizable() { # NAME OPTION...
    quiet on 1 vm create "$@" --image own --pool data --stopped 2>/dev/null && machine_field "$1" description.resizable
}
says "image-based machines are resizable" 0 true is_resizable usual
says "unless the user opts out" 0 null is_resizable fixed --fixed-size
quiet host_store put ferry/hosts/h3 "$(host_store get ferry/hosts/h3 | tail -n 1 | jq -c '.format = 10')"
says "or a host hasn't been upgraded" 0 null is_resizable early
says "in which case maximums are rejected" 1 "*'h3'*Upgrade*" on 1 set early --max-cpus 2
check "no machine ran twice" check_traces
finish
