#!/bin/sh
# test: soak kvm network
# Ansible's modules virt, virt_net and virt_pool set a host up, change nothing the second time, and remove it all.
. tests/lib/libvirt.sh
skip_all_without_taps
libvirt_serve
export ANSIBLE_HOME="$work/ansible" ANSIBLE_REMOTE_TMP="$work/ansible" ANSIBLE_PIPELINING=1
mac=52:54:00:00:00:0a
network=$(network_xml lan)
domain=$(domain_xml web "net ip=dhcp mode=echo" "<interface type='network'><source network='lan'/><mac address='$mac'/></interface>")
cat >"$work/play.yml" <<END
- hosts: localhost
  gather_facts: false
  module_defaults:
    community.libvirt.virt: {uri: "$LIBVIRT_DEFAULT_URI"}
    community.libvirt.virt_net: {uri: "$LIBVIRT_DEFAULT_URI"}
    community.libvirt.virt_pool: {uri: "$LIBVIRT_DEFAULT_URI"}
  tasks:
    - tags: [up, again]
      block:
        - virt_pool: {name: images, state: present, xml: "<pool type='dir'><name>images</name><target><path>$work/pool</path></target></pool>"}
        - virt_net: {name: lan, state: present, xml: "{{ lookup('file', '$network') }}"}
    - tags: up
      block:
        - virt_pool: {name: images, command: build}
        - virt_net: {name: lan, command: modify, xml: "<host mac='$mac' name='web' ip='10.5.0.9'/>"}
        - virt: {command: define, xml: "{{ lookup('file', '$domain') }}"}
    - tags: [up, again]
      block:
        - virt_pool: {name: images, state: active}
        - virt_pool: {name: images, autostart: true}
        - virt_net: {name: lan, state: active}
        - virt_net: {name: lan, autostart: true}
        - virt: {name: web, state: running, autostart: true}
    - tags: again
      block:
        - virt_pool: {command: facts}
        - virt_net: {command: facts}
        - {virt: {command: info}, register: domains}
        - assert:
            that:
              - ansible_libvirt_pools.images.path == '$work/pool'
              - ansible_libvirt_networks.lan.dhcp_leases[0].ipaddr == '10.5.0.9'
              - domains.web.state == 'running'
    - tags: down
      block:
        - virt: {name: web, state: destroyed}
        - virt: {name: web, command: undefine}
        - virt_net: {name: lan, state: absent}
        - virt_pool: {name: images, state: deleted}
END
play() { ansible-playbook -e ansible_python_interpreter=/usr/bin/python3 --tags "$1" "$work/play.yml"; }

says "a playbook makes a pool, a network and a domain" 0 "*failed=0*" play up
check "whose guest gets its address" await has_printed web "net ready.* ip=10.5.0.9"
says "the facts are right, and nothing changes" 0 "*changed=0*" play again
says "all is removed" 0 "*failed=0*" play down
check "the machine" not ferry inspect web
check "the network" not ferry net inspect lan
check "and the directory" test ! -e "$work/pool"
finish
