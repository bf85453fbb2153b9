#!/bin/sh
# test: soak lab
# What `make shell` does after its build, with commands on its standard input. guide.sh runs the README's examples.
. tests/lib/machine.sh
with_script() { printf '%s\n' 'ferry run small --rm -- uname -s' 'ferry doctor | tail -n 1' 'exit 7' | scripts/shell; }
says "the shell runs Linux, and has the status of its script" 7 "*Try:*Linux?ok * stock systems can run here" with_script
finish
