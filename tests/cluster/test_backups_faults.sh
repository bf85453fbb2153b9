#!/bin/sh
# test: soak kvm namespaces
# Backups in a cluster with a client host: tenants, backups from elsewhere, and jobs that fail.
security=
. tests/lib/hosts.sh
. tests/lib/cluster_copies.sh
use_own_pool "$work/pool"
echo "a very secret password" >"$work/password"
require "a host forms a cluster" hosts_start 1
members=2
network_add 2
host_boot 2 --role client --join "$(on 1 cluster token --quiet)@$(member_address 1)"
require "a client host joins" await hosts_alive 2
nas=$work/nas
tests/lib/restic_repository.py "$nas" "$(cat "$work/password")"
tests/lib/restic_repository.py "$work/acme" "$(cat "$work/password")"
add() { quiet on 1 backup repository add "$@" --password-file "$work/password"; }
has_no_job() { [ "$(status "$1" 'job == ""')" = true ]; }

# ---- from a single host ----
alone() { LD_PRELOAD=$stand_in "$ferry" "$@" --runtime-dir "$work/alone"; }
quiet alone run --kernel "$guest" --append test=idle --memory 32M --disk "$work/raw" --name solo -d
uuid=$(alone inspect solo | jq -r .uuid)
quiet alone kill solo
check "a single host makes a backup" quiet alone backup solo --to "$nas" --password-file "$work/password"
says "a client host adds no repository" 1 "*client host*" on 2 backup repository add "$nas" --password-file "$work/password"
quiet on 1 cluster drain h1
says "the cluster restores an unknown machine as a copy" 0 "*as a copy*" \
    on 1 vm backup restore solo --from "$nas" --password-file "$work/password"
check "on the client host" eval 'test "$(host_of solo)" = 2 && cmp "$work/raw" "$(disk_of solo)"'
check "which has no password on its disk" test ! -e "$work/data2/backup-secrets"
on 1 vm backup restore "$uuid" --name one --declare-dead >"$work/one" 2>&1 &
racer=$!
on 1 vm backup restore "$uuid" --name two --declare-dead >"$work/two" 2>&1
wait $racer
invariant "of two declarations at once, one gets the UUID" test "$(cat "$work/one" "$work/two" | grep -c ' restored;')" = 1
check "and runs" machine_is "$uuid" running

# ---- jobs ----
job_pid() { pgrep --ns "$(ferryd_pid 2)" --nslist pid -x ferry-job; }
begin_stuck_job() { # the job waits for the machine's answer
    process=$(pgrep -of "ferry-machine $(machine_field solo uuid) ")
    kill -STOP "$process" && quiet on 1 cluster api vm.backup.create name=solo "location=$nas" && await job_pid
}
check "a job begins" begin_stuck_job
says "a second one has to wait" 1 "*backup*already running*" on 1 cluster api vm.backup.create name=solo "location=$nas"
kill -KILL "$(job_pid)"
kill -CONT "$process"
await has_no_job solo
says "a killed job has failed" 0 "0 *interrupted*" status solo ' | "\(.good_ms) \(.failure)"'
begin_stuck_job
ferryd_kill 2
kill -CONT "$process"
ferryd_start 2
check "a job outlives ferryd" eval 'await has_no_job solo && test "$(status solo good_ms)" -gt 0'
require "a machine has a large disk" create large idle --disk data:256M
quiet on 1 vm kill large
head -c 256M /dev/urandom 1<>"$(disk_of large)"
stall_job() { # as soon as it reads the disk
    stalled=$(pgrep --ns "$(ferryd_pid 2)" --nslist pid -r R,S,D -ox ferry-job) &&
        grep -qa progress "/proc/$stalled/fd/3" && kill -STOP "$stalled"
}
tests/lib/restic_repository.py "$work/slow" "$(cat "$work/password")" && add "$work/slow"
quiet on 1 cluster api vm.backup.create name=large "location=$work/slow"
check "the backup of the stopped machine is slow" await stall_job
quiet on 1 vm start --no-wait large
await eval 'machine_field large reason | grep "in use"'
sleep 1 # the job asks ferryd once a second
kill -CONT "$stalled"
check "the machine starts" await machine_is large running
await has_no_job large
says "because the backup gives way" 0 "*the machine is starting*" status large failure
quiet on 1 vm delete large --wait
quiet on 1 backup repository rm "$work/slow"
mv "$nas" "$nas.away"
says "a missing repository fails a backup" 1 "*$nas*" on 1 backup solo --to "$nas"
check "and isn't made again" test ! -e "$nas"
quiet on 1 backup schedule "$uuid" --to "$nas"
check "a schedule shows its failure" await eval 'on 1 backup schedule ls --format json | jq -e ".[0].failure != \"\""'
mv "$nas.away" "$nas"
quiet on 1 vm delete "$uuid" --wait
check "it ends with its machine" quiet on 1 backup repository rm "$nas"
add "$nas"

# ---- tenants ----
quiet "$ferry" image import "$work/raw" --name own --image-dir "$work/images2" --quiet
export FERRY_IMAGE_DIR="$work/images2"
quiet on 1 cluster tenant set acme --disk 5M
quiet on 1 cluster client-certificate ada --tenant acme --out "$work/ada"
echo '#!/bin/own-script' >"$work/user-data"
require "a tenant has a machine" create box idle --user-data "$work/user-data" --tenant acme --image own --pool near --disk-size 2M --net none
check "and a repository" add "$work/acme" --tenant acme
says "it can't use the operators' repository" 1 "*repository*is not registered*" as ada vm backup restore solo --from "$nas"
says "nor be given it" 1 "*'acme' isn't allowed to read*" on 1 backup repository add "$nas" --tenant acme
says "its repository gets no other machines" 1 "*doesn't own 'solo'*" on 1 backup solo --to "$work/acme"
check "it adds a schedule" quiet as ada backup schedule --all --to "$work/acme"
await eval 'as ada backup schedule ls --format json | jq -e ".[0].due == 0"'
invariant "which backs up only its own machine" test "$(as ada backup ls --format json | jq -c '[.[].machine] | unique')" = '["acme/box"]'
quiet on 1 backup acme/box --to "$nas"
check "it doesn't learn where operators keep backups" eval '! as ada cluster api vm.backup.status name=box | grep "$nas"'
check "it restores a copy" quiet as ada backup restore box --name copy
check "with a new seed" grep -aq "$(machine_field acme/copy uuid)" "$(disk_of acme/copy 1)"
check "which has the original's user data" grep -q own-script "$(disk_of acme/copy 1)"
says "within its quota" 1 "*tenant 'acme' would exceed its disk quota*" as ada backup restore box --name third
truncate -s 6M "$work/cd"
quiet alone run --kernel "$guest" --append test=idle --memory 32M --disk "$work/cd,ro,format=raw" --name cd -d
quiet alone kill cd
quiet alone backup cd --to "$work/acme" --password-file "$work/password" 2>/dev/null
says "which counts read-only disks" 1 "*tenant 'acme' would exceed its disk quota*" as ada backup restore cd --pool near
quiet on 1 cluster undrain h1
check "a restored machine migrates with its local disks" quiet on 1 vm migrate acme/copy --wait

# ---- a forged backup ----
tests/lib/restic_repository.py "$work/hostile" "$(cat "$work/password")"
python3 - "$work/hostile" "$guest" <<'END'
import sys
sys.path.insert(0, "tests/lib")
import restic_repository as restic
description = {"kernel": "k", "append": "test=idle", "memory": 32 << 20, "disks": [{"id": "disk0"}], "nets": [{"kind": "user"}]}
description["nets"].append({"kind": "user"})
description["debug_exit"] = True
settings = {"nets": [{"kind": "user", "forward": ["tcp=4443:443"]}, {"kind": "named", "network": "office"}], "cpu_time": {"weight": 10000}}
record = {"version": 1, "description": description, "extra": {"settings": settings, "placement": {"priority": 9, "balance": False}}}
restic.forge(sys.argv[1], "forged", "6f1c2a10-5d3e-4b6a-9c77-0123456789ab",
             {"machine.json": restic.encode(record), "kernel": open(sys.argv[2], "rb").read(), "disk0.raw": bytes(512)})
END
says "a backup's claims are listed" 0 "*--accept-settings*user,tcp=4443:443*--cpu-weight 10000*" \
    on 1 vm backup restore forged --from "$work/hostile" --password-file "$work/password" --declare-dead
check "and not granted" eval 'on 1 vm show forged --format json | jq -e ".description | .nets[0].forward == [] and .nets[1].allow == [\"none\"] and .cpu_time == null"'
quiet on 1 vm delete forged --wait
check "unless an operator accepts them" quiet on 1 vm backup restore forged --from "$work/hostile" --accept-settings --net none
check "which applies them" test "$(machine_field forged description.cpu_time.weight)" = 10000
quiet on 1 vm delete forged --wait
cp -r "$work/hostile" "$work/zeta"
quiet on 1 cluster tenant set zeta
require "a tenant's repository has that backup, too" add "$work/zeta" --tenant zeta
says "there its priority is only a claim" 0 "*raised priority*" on 1 vm backup restore forged --from "$work/zeta"
check "which isn't granted" eval 'on 1 vm show zeta/forged --format json | jq -e ".placement | .priority == null and .balance == null"'
check "nor is a test device" test "$(machine_field zeta/forged description.debug_exit)" != true
quiet on 1 vm delete zeta/forged --wait

# ---- a successor elsewhere ----
require "a machine is backed up" eval 'create mail idle --disk near:1M && quiet on 1 backup mail --to "$nas"'
check "a single host takes its place" quiet alone backup restore mail --from "$nas" --declare-dead
check "and backs it up" quiet alone backup mail --to "$nas"
says "the cluster's copy is stale" 1 "*is stale*" on 1 backup mail --to "$nas" --keep 1
quiet on 1 vm delete mail --wait
says "and its deletion proves nothing" 0 "*backed up elsewhere*restored as a copy*" on 1 vm backup restore mail --from "$nas"
quiet on 1 vm delete mail --wait
check "a declaration does" quiet on 1 vm backup restore mail --from "$nas" --declare-dead
check "after which the cluster's machine is the real one" quiet on 1 backup mail --to "$nas"
says "and the other one is stale" 1 "*is stale*" alone backup mail --to "$nas"

# ---- damage ----
printf damage | dd of="$(find "$nas/data" -type f -size +500k | head -n 1)" bs=1 seek=1000 conv=notrunc status=none
says "a damaged backup doesn't start" 1 "*cannot start 'broken'*" on 1 vm backup restore solo --name broken --from "$nas"
check "and leaves no disk" test ! -e "$(disk_of broken)"

invariant "no machine ran twice" check_traces
finish
