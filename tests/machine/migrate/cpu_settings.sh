#!/bin/sh
# test: quick kvm processor
# Weights and caps of a machine that migrates: its settings go along, and can't be changed meanwhile, as the
# target has its description since the beginning.
. tests/lib/migration.sh

setting() { at "$1" ferry info m --format json | jq -e ".cpu_time | $2"; }

check "a machine with a share of its own" at a run m "dirty size=2M rate=0 fill=random seconds=0" --cpu-weight 300 --cpu-cap 0=90% --cpu-backend own
check "with memory in use" await grep -q 'dirty ms=' "$work/a/m/console.log"
receive b
# More than a minute for the first round alone.
at a ferry migrate m "$place" --bandwidth 32K --downtime 1ms --timeout 10m --detach >/dev/null
says "can't be changed while it migrates" 0 "*change CPU settings while a migration*" \
    at a ask m '{"id": 1, "method": "cpu", "params": {"cpu_time": {"weight": 50}}}'
check "but looked at" setting a '.weight == 300'
check "cancel" at a ferry migrate m --cancel
check "which has ended it" phase_is a m failed
says "then it can" 0 "m: CPU settings changed: effective now" at a ferry set m --cpu-weight 200
use_fake_ssh
check "it migrates" at a ferry migrate m b --downtime 10s --timeout 2m
check "what was changed goes along" setting b '.weight == 200 and .vcpus["0"].cap == "90%" and .backend == "own"'
check "and holds there" sh -c "FERRY_RUNTIME_DIR=$work/b ferry stats m --format json | jq -e '.cpu.backend == \"own\" and .vcpus[0].weight == 200'"
at b ferry kill m >/dev/null
finish
