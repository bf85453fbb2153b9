#!/bin/sh
# test: soak cpu limit=1800
# Many seeds of tests/machine/devices/hostile.sh, with one to three vCPUs; the first that fails says which it was.
#   hostile_soak.sh [SEEDS [ROUNDS]]
. tests/lib/test.sh
seeds=${1:-30} rounds=${2:-60}
[ -z "$stand_in" ] || seeds=${1:-9} rounds=${2:-10} # a round takes 5 s there
for seed in $(seq "$seeds"); do
    cpus=$((seed % 3 + 1))
    require "$rounds rounds of attacks by $cpus vCPUs, seed $seed" tests/machine/devices/hostile.sh "$rounds" "$seed" $cpus
done
finish
