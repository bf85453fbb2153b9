#!/bin/sh
# test: check kvm cpu namespaces STAND_IN=generic -- clone migrate-unshaped migrate-tls migrate-downtime migrate-disk-25 sched-cost
# test[start]: soak lab limit=1800 -- start* linux* exits memory* plug-memory virsh*
# test[image]: soak lab limit=10000 -- image* second-run
# test[devices]: soak lab namespaces limit=1800 -- blk* net* user-net*
# test[sched]: soak kvm alone -- sched*
# test[migrate]: soak kvm cpu namespaces -- migrate*
# test[disks]: soak kvm cpu -- snapshot* clone* backup*
# test[cluster]: soak kvm alone namespaces limit=1800 -- cluster* replica* placement simulator
# test[store]: soak cpu namespaces -- store* web*
# Runs the benchmark cases that match the arguments in quick mode, which only checks that they still work.
. tests/lib/test.sh
unset LD_PRELOAD # each case decides whether to use the stand-in

for pattern; do
    shift
    set -- "$@" --only "$pattern"
done
subtests tests/performance/run --quick --out "$work" "$@"
finish
