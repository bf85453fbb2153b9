#!/bin/sh
# test: soak lab
# The lab notices a host that hangs, and leaves one alone that is only silent.
. tests/lib/test.sh

scripts/lab --cpus 1 -- sh -c 'sleep 150; echo awake' >"$work/silent" 2>&1 &
silent=$!
scripts/lab --cpus 1 -- sh -c 'echo running; sleep 1000' >"$work/hangs" 2>&1 &
hangs=$!
require "a host runs" await grep -q running "$work/hangs"
require "its emulator is stopped" pkill -STOP -P $hangs
wait $hangs
check "the lab has failed" test $? = 125
check "and says why" grep "lab1 did not respond" "$work/hangs"
check "a host that prints nothing for as long ends well" wait $silent
check "with its output" grep -x awake "$work/silent"
finish
