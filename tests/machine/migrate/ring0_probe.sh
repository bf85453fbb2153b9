#!/bin/sh
# test: quick kvm
# ferry only measures the speed of ring 0, which is slow, when the result matters to the guest.
export STAND_IN=partial-epyc
. tests/lib/migration.sh

was_probed() { [ -e "$work/$1/.fact-ring0" ]; }
# The cached verdict makes this host offer hypercalls, as an ordinary host would.
mkdir -m 700 "$work/full"
echo "$(cat /proc/sys/kernel/random/boot_id) native" >"$work/full/.fact-ring0"

require "the test guest starts" at a run m idle
check "it is saved" at a ferry snapshot m early
check "and restored" at a ferry restore m early --yes
check "all without a probe" not was_probed a
receive b
check "it migrates" at a ferry migrate m "$place" --downtime 10s
check "without a probe on the destination" not was_probed b

says "a guest that asks for hypercalls can't start on a partial KVM" 1 "*kvm_pv_ipi*" at a run pv idle --cpu host,+kvm_pv_ipi
require "but it can on a full one" at full run pv idle --cpu host,+kvm_pv_ipi
check "where it is saved" at full ferry snapshot pv early
check "and restored" at full ferry restore pv early --yes
receive b
says "it can't migrate to a partial KVM" 1 "*kvm_pv_ipi*" at full ferry migrate pv "$place" --downtime 10s
check "which the destination found out by probing" was_probed b
finish
