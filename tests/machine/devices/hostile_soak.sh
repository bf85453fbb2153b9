#!/bin/sh
# test: soak cpu limit=1800
# Many seeds of tests/machine/devices/hostile.sh, with one to three vCPUs; the first that fails says which it was.
#   hostile_soak.sh [SEEDS [ROUNDS]]
. tests/lib/test.sh
seeds=${1:-30} rounds=${2:-60}
# On the stand-in or a partial KVM, a round takes about 5 s.
[ -z "$stand_in" ] && scripts/kvm-can linux || seeds=${1:-9} rounds=${2:-10}
for seed in $(seq "$seeds"); do
    cpus=$((seed % 3 + 1))
    require "$rounds rounds of attacks by $cpus vCPUs, seed $seed" tests/machine/devices/hostile.sh "$rounds" "$seed" $cpus
done
finish
