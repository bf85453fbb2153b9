#!/bin/sh
# test: check lab
# What `make run` does after its build, without a terminal.
. tests/lib/machine.sh
check "guests boot and end by themselves" scripts/run-guests
finish
