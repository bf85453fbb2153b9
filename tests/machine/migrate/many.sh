#!/bin/sh
# test: check kvm
# Dozens of migrations back and forth, with up to 8 vCPUs.
. tests/lib/migration.sh

check "10 migrations of 1 vCPU" round_trips 1 10
check "6 migrations of 2 vCPUs" round_trips 2 6
check "4 migrations of 4 vCPUs" round_trips 4 4 128K
check "3 migrations of 8 vCPUs" round_trips 8 3 64K
sed 's/^/# /' "$work/moves"
finish
