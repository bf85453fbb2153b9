#!/bin/sh
# test: quick kvm
# `ferry rename` changes nothing but a machine's name. tests/machine/sweep/sweep.py interrupts it at every step.
. tests/lib/backup.sh
truncate -s 1M "$work/raw" && printf '\125\252' | dd of="$work/raw" bs=1 seek=510 conv=notrunc status=none
ferry image import -q "$work/raw" --name tiny >/dev/null
identity() { ferry inspect "$1" | jq -c '[.uuid, .nets[].mac, .disks[].uuid]'; }
mac() { ferry inspect "$1" | jq -r '.nets[0].mac'; }

require "an image-based machine runs" run web idle tiny --no-wait --disk-size 1M
require "it has a snapshot with memory" ferry snapshot web first
require "a clone" ferry clone web/first --name copy --no-start
says "a running machine is rejected" 1 "*cannot rename 'web'*is running*ferry stop web" ferry rename web shop
ferry kill web >/dev/null
require "it has a backup" ferry backup web --to "$repository"
require "and a schedule" ferry backup schedule add web --to "$repository" --no-timer
before=$(identity web)

says "a name that is taken is rejected" 1 "*machine 'copy' already exists*" ferry rename web copy
says "so is an invalid name" 1 "*'../shop': expected 1 to 40*" ferry rename web ../shop
says "and an unknown machine" 1 "*machine 'nobody' not found*" ferry rename nobody shop
for lock in migration snapshots description.json.partial; do
    says "and a machine whose $lock is locked" 1 "*cannot rename 'web'*" flock "$machines/web/$lock" ferry rename web shop
done
ferry create "$GUEST" --name reader --disk "$machines/web/seed.iso,ro" >/dev/null
says "and one whose file another machine uses" 1 "*'reader' depends on*" ferry rename web shop
printf 'migrated \n' >"$machines/reader/migration"
says "and one that migrated away" 1 "*migrated to another host*" ferry rename reader shop
ferry rm --yes reader 2>/dev/null

says "the machine is renamed" 0 between ferry rename web between
says "twice" 0 shop ferry rename between shop
says "only the new name is listed" 0 "copy?shop" eval 'ferry ps -aq | sort'
check "it keeps its UUIDs and MAC addresses" [ "$(identity shop)" = "$before" ]
says "its logs" 0 "*machine 'web'*" ferry logs --vmm shop
says "its SSH login" 0 "*Host shop.ferry*/shop/ssh_key*" ferry ssh-config shop
check "its host key" grep -q '^shop.ferry ssh-' "$machines/shop/known_hosts"
check "its backups" json_is 'length == 1' ferry backup ls shop
check "and its schedule" json_is 'map(.machine) == ["shop"]' ferry backup schedule ls
check "the inventory has no old paths" json_is 'all(.missing | not)' ferry disk ls
says "its image is still in use" 1 "*in use by machine 'shop'*ferry rm shop*" ferry image rm tiny

require "a new machine takes the old name" run web idle tiny --no-wait --disk-size 1M
check "with another MAC address" [ "$(mac web)" != "$(mac shop)" ]
check "the snapshot's memory is restored" ferry restore shop first --yes
check "with the same identity" [ "$(identity shop)" = "$before" ]
check "the snapshot doesn't depend on the new machine" ferry rm --force web
check "a second snapshot outlives the first" eval 'ferry snapshot shop second && ferry snapshot rm shop first --wait && ferry restore shop second --yes'
check "the clone starts" ferry start copy
check "the machine is removed" ferry rm --force --yes shop
check "and its backup restores the original" json_is '.copy == false' ferry backup restore web

# Early versions saved no MAC addresses, and derived them from the name at every start.
ferry create "$GUEST" --name early --append test=idle --memory 32M --net user >/dev/null
jq 'del(.nets[].mac)' "$machines/early/description.json" >"$work/early" && cp "$work/early" "$machines/early/description.json"
require "a machine with a derived address is renamed" eval 'ferry start early && ferry snapshot early first && ferry kill early && ferry rename early late'
says "which saves the address" 0 "??:*" mac late
before=$says_output
ferry restore late first --yes >/dev/null
says "and a restore keeps it" 0 "$before" mac late
finish
