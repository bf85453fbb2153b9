#!/bin/sh
# test: check kvm processor namespaces leases
# The demonstration does what it says.
. tests/lib/test.sh
# On a terminal, so that the table is drawn too.
require "it succeeds" script -qec tests/cluster/demo.sh "$work/screen" </dev/null
shows() { grep -q "$1" "$work/screen"; }
! shows "# SKIP" || skip_all "the demonstration" "no right to make network namespaces"
check "machines are placed" shows "Four machines are running"
check "one migrates while it counts" shows "count is now [0-9]"
check "a lost host's machines run elsewhere" shows "All four machines are running on h1 and h2"
invariant "nothing ran twice" shows "none ever ran in two places"
check "the table follows" shows "^counter  *running  *running  *h3"
check "it ends well" shows "^Finished in [0-9]"
says "the second part survives the loss of either host" 0 "*running on h2*running on h1*never ran in two places*" \
    tests/cluster/replica_demo.sh
finish
