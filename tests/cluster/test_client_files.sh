#!/bin/sh
# test: check kvm namespaces
# Neither a client host nor whoever can write to a pool can make a member create files outside its pools.
security=
. tests/lib/hosts.sh

# Each host has its own $work/private, like /boot.
mkdir "$work/private" "$work/private1" "$work/private2" "$work/private3" "$work/ssd1" "$work/ssd2" "$work/outside"
cp "$guest" "$work/private1/vmlinuz"
for i in 1 2; do facts $i --host-pool "ssd=$work/ssd$i,local"; done
require "two members form a cluster" hosts_start 2 1
members=3
network_add 3
host_boot 3 --role client --join "$(on 1 cluster token --quiet)@$(member_address 1)"
require "a client host joins" await hosts_alive 3

require "root starts a machine with a kernel outside all pools" \
    on 1 vm create web --kernel "$work/private/vmlinuz" --append test=idle --memory 32M --disk shared:1M --wait
require "which migrates to the client host" on 3 migrate web h3
check "but not on to a member that doesn't have the kernel" not on 3 migrate web h2
invariant "so the client host hasn't created it there" test ! -e "$work/private2/vmlinuz"
check "the machine can return to a member that has it" on 3 migrate web h1

head -c 64K /dev/zero >"$work/ssd1/common.iso"
quiet on 1 cluster tenant set acme
require "a tenant's machine has an ISO in a local pool" on 1 vm create t --tenant acme --kernel "$guest" --append test=idle \
    --memory 32M --disk ssd:common.iso,ro --wait
says "which its migration doesn't copy" 1 "*common.iso' is missing*Copy the file*" on 1 migrate acme/t h2
check "it migrates once an operator copies the ISO" eval 'test ! -e "$work/ssd2/common.iso" && cp "$work/ssd1/common.iso" "$work/ssd2" && on 1 migrate acme/t h2'

head -c 64K /dev/zero | tee "$work/private1/tools.iso" >"$shared/forged.iso"
require "root gives a machine an ISO outside all pools" on 1 vm create tools --kernel "$guest" --append test=idle --memory 32M \
    --disk "$work/private/tools.iso,ro" --disk shared:forged.iso,ro --wait
swapped=$(machine_field tools 'description.disks | {disks: [.[0] + {path: .[1].path}, .[1] + {path: .[0].path}]} | tojson')
edit() { quiet on 1 cluster api vm.set name=tools "revision=$(machine_field tools revision)" "$1=$swapped"; }
require "its record swaps that ISO with another one" eval 'edit next && edit now'
says "which a migration notices" 1 "*uses a different file*" on 1 migrate tools h2
invariant "before it creates the file" test ! -e "$work/private2/tools.iso"

for i in 1 2; do ln -s "$work/outside" "$work/ssd$i/.replicas"; done
require "a machine is replicated" on 1 vm create db --kernel "$guest" --append test=idle --memory 32M --disk ssd:1M --replica auto \
    --max-loss 70s --wait
check "a link in place of the replicas' directory is an error" await eval 'on 1 cluster status | grep "replica is behind: .*link"'
says "and nothing is created behind it" 0 "" ls -A "$work/outside"
finish
