#!/bin/sh
# test: soak lab
# What `make shell` does after its build, with commands on its standard input. guide.sh runs the README's examples.
. tests/lib/machine.sh
with_script() { printf '%s\n' 'ferry run small --rm -- uname -s' 'ferry doctor | tail -n 1' 'exit 7' | scripts/shell; }
says "the shell runs Linux, and has the status of its script" 7 "*Try:*Linux?ok * can run Linux and other standard guests" with_script
with_benchmark() { echo "ferry bench small --net none --runs 4 true 'sleep 1'" | scripts/shell; }
says "it can compare two commands" 0 "*change interval*verdict*command=sleep 1*" with_benchmark
without_memory() {
    echo "ferry run small --rm --net none -- sh -c 'fallocate -l 38M /dev/shm/data; exec dd if=/dev/zero of=/tmp/data bs=64k' || exit 1" | scripts/shell
}
says "a guest that runs out of memory fails its command" 1 "*ut of memory*" without_memory
finish
