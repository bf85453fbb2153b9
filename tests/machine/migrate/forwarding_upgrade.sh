#!/bin/sh
# test: check kvm namespaces
# Connections through `--net user` survive migrations from the previous release, and back to it.
. tests/lib/separate_hosts.sh
. tests/lib/forwarding.sh
old=$("$root/scripts/previous-release" 2>"$work/output") || skip_all "no previous release: $(tail -n 1 "$work/output")"
require "three hosts have a network" separate_hosts_start

on_old() { (PATH=$old:$PATH && on "$@"); }
# migrates SOURCE_COMMAND SOURCE TARGET_COMMAND TARGET
migrates() {
    "$3" "$4" receive --listen "tcp://10.9.0.$4:7000" --token secret --net net0=user,tcp=8080:7 >"$work/heard$4" 2>&1 &
    await grep -q listening "$work/heard$4" && "$1" "$2" migrate web "tcp://10.9.0.$4:7000" --token secret
}

require "the previous release starts a machine" on_old 1 run "$GUEST" --name web --detach --memory 32M --append test=net \
    --net user,tcp=8080:7
require "its guest is ready" await grep -q "net ready" "$work/1/web/console.log"
require "a client connects" stream_open first hub 10.9.0.1 8080

require "the machine migrates to this version" migrates on_old 1 on 2
check "which uses its own engine" engines_on 2
invariant "the connection goes on" streams_work first
check "the port answers on the new host" stream_open second hub 10.9.0.2 8080
check "and on the old one" port_answers 10.9.0.1

require "the machine migrates to the previous release on a third host" migrates on 2 on_old 3
invariant "the connections through both versions go on" streams_work first second
check "and this version's port still answers" port_answers 10.9.0.2

require "it returns under another name to the previous release's old copy" on 3 migrate web 1 --name shop
check "which it replaces" test ! -e "$work/1/.machines/web"
invariant "and keeps its connections" streams_work first second
finish
