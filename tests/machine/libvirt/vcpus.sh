#!/bin/sh
# test: check kvm
# virsh changes a running domain's vCPUs and memory, and distinguishes the current size from the maximum.
. tests/lib/libvirt.sh
libvirt_serve
counts() { virsh vcpucount web | awk 'NF { printf "%s ", $3 }'; } # maximum: saved, live; current: saved, live
redefines() { virsh dumpxml --inactive "$1" >"$work/again.xml" && virsh define "$work/again.xml"; }

require "a domain has spare vCPUs" virsh "define $(domain_xml web cpus '' "<vcpu current='1'>4</vcpu>"); start web"
await has_printed web online=1
check "it grows" eval 'virsh setvcpus web 3 --live && await has_printed web online=3'
says "without changing its definition" 0 "4 4 1 3 " counts
says "the XML has both counts" 0 "*current='3'>4</vcpu>*" virsh dumpxml web
check "--hotpluggable is accepted" virsh setvcpus web 3 --live --hotpluggable
says "the maximum applies" 1 "*maximum of 4 CPUs*" virsh setvcpus web 5 --live --config
check "its memory is saved and restored" eval 'virsh managedsave web && virsh start web'
says "with the same counts" 0 "4 4 1 3 " counts
check "it shrinks permanently, with a new maximum" eval 'virsh setvcpus web 2 --live --config && virsh setvcpus web 8 --maximum --config'
check "and is redefined" redefines web
says "each count is right" 0 "8 4 2 2 " counts

require "an ordinary domain starts" virsh "define $(domain_xml plain idle '' '<vcpu>2</vcpu>'); start plain"
says "its size is fixed" 1 "*fixed size*" virsh setvcpus plain 1 --live
check "redefining a domain keeps the default maximum" eval 'ferry set plain --resizable && redefines plain &&
    ferry inspect --next plain | jq -e ".resizable and .max_cpus == null"'
check "a domain without spare vCPUs is reduced" virsh "define $(domain_xml full idle '' '<vcpu>4</vcpu>'); setvcpus full 2 --config"
says "and keeps its maximum" 0 "*current='2'>4</vcpu>*" virsh dumpxml full
require "a domain gets libvirt's usual pair of memory sizes" virsh "define $(domain_xml ram memory); setmaxmem ram 100M --config;
    setmem ram 32M --config; start ram"
await has_printed ram blocks=0
check "and grows to its maximum" eval 'virsh setmem ram 100M --live --config && await has_printed ram blocks=1'
says "which is saved in whole blocks" 0 "*<memory unit='KiB'>163840<*" virsh dumpxml --inactive ram
says "but no further" 1 "*maximum of 160 MiB*" virsh setmem ram 1G --live
check "shrinking it unplugs the added memory" eval 'virsh setmem ram 32M --live && described ram ".memory == 33554432"'
check "which can be repeated without a balloon" virsh setmem ram 32M --live
says "a size whose unit was forgotten is rejected" 1 "*at least 16 MiB*in KiB*" virsh setmem ram 2048 --live --config

starts_small() { # NAME GUEST-OPTIONS
    virsh "define $(domain_xml "$1" "memory total=32M $2" "<memballoon model='virtio'/>"); setmaxmem $1 1G --config;
        setmem $1 32M --config; start $1" && await has_printed "$1" blocks=0
}
require "a guest without an agent brings memory online itself" starts_small online
check "so it grows, repeatedly" virsh "setmem online 160M --live; setmem online 288M --live"
check "and its current size is accepted" virsh setmem online 288M --live
require "another guest leaves memory offline" starts_small offline offline=1
says "so growth fails" 1 "*left it offline*auto_online_blocks*" virsh setmem offline 288M --live --config
check "and isn't saved" eval 'ferry inspect --next offline | jq -e ".memory == 33554432"'
check "but nothing is unplugged" described offline '.memory == 288 * 1048576'
check "a repeat adds nothing that could be measured, so it succeeds" virsh setmem offline 288M --live --config
require "a guest doesn't finish growing" eval 'starts_small slow stall=1 && not ferry set slow --memory 288M --timeout 10ms'
says "so dominfo shows its actual size" 0 "*Used memory: *32768 KiB*" virsh dominfo slow
require "neither does a guest without a balloon" eval 'run bare "memory stall=1" --max-memory 1G &&
    await has_printed bare blocks=0 && not ferry set bare --memory 288M --timeout 10ms'
says "which its XML shows" 0 "*<currentMemory unit='KiB'>32768<*" virsh dumpxml bare
says "virsh dump points to ferry's command" 1 "*ferry dump*" virsh dump --memory-only web "$work/core"
finish
