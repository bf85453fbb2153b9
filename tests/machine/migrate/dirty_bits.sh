#!/bin/sh
# test: check in-lab smp boot=migration
# With a real KVM, the sender clears the dirty bits of the pages that it is about to send, and loses no page. Each fault of
# tests/lib/defects/dirty_log.edits does lose one.
. tests/lib/test.sh

program=$build/tests/machine/migrate/dirty_bits
subtests "$program"
loses() { # MUTANT CHECK
    FERRY_MUTANT=$1 "$program" >"$work/output"
    grep -q "^not ok - $2" "$work/output"
}
check "clearing KVM's log of a whole piece is noticed" loses CLEAR_ALL_OF_KVM "a vCPU's write"
check "clearing the devices' log of a whole piece is noticed" loses CLEAR_ALL_OF_DEVICES "a device's write"
check "reading the page map before clearing is noticed" loses PAGE_MAP_TOO_EARLY "pages arrive"
finish
