#!/bin/sh
# test: check kvm network debian cpu
# With the real cloud-init and sshd, a copy applies its original's user data exactly once, and has its own identity.
. tests/lib/machine.sh
. tests/lib/debian_guest.sh
start_debian_guests
cd "$work" || exit
pinned_key() { cut -d ' ' -f 2,3 "$FERRY_RUNTIME_DIR/.machines/$1/known_hosts"; }
state='echo $(uname -n) runs=$(wc -l </etc/runs) boots=$(wc -l </etc/boots); ! sudo -n true 2>/dev/null'

ssh-keygen -q -t ed25519 -N '' -C revoked -f key
cat >user-data <<END
#cloud-config
hostname: original
users: [{name: anna, sudo: null}]
bootcmd: ["echo >>/etc/boots"]
runcmd: ["echo >>/etc/runs"]
apt: {proxy: "http://proxy.test"}
ssh_authorized_keys: [$(cat key.pub)]
ssh_keys: {ed25519_private: $(jq -Rs . key), ed25519_public: $(cat key.pub)}
END
require "a machine is created" ferry create $debian_image --user anna --user-data user-data --name unbooted
require "and cloned before its first boot" ferry clone unbooted --name first
require "the clone boots" ferry wait --ready first
says "the user data configures it" 0 "*first runs=1 boots=1" ferry ssh first "$state"
check "except for the host key" not grep -F "$(pinned_key first)" key.pub

ferry exec first sh -c 'sed -i /revoked/d ~anna/.ssh/authorized_keys; ssh-keygen -qt ecdsa -N "" -f /etc/ssh/ssh_host_ecdsa_key
    echo HostKeyAlgorithms ecdsa-sha2-nistp256 >/etc/ssh/sshd_config.d/own.conf'
require "a clone of the configured disk boots" boot_clone first second
says "it only repeats bootcmd" 0 "*second runs=1 boots=2" ferry ssh second "$state"
says "its host key has a type that sshd allows" 0 "ecdsa-*" pinned_key second
check "it keeps the apt proxy" ferry exec second grep -r proxy.test /etc/apt/apt.conf.d
says "a revoked key doesn't return" 1 0 ferry exec second grep -c revoked /home/anna/.ssh/authorized_keys

mac_of() { ferry inspect "$1" | jq -r '.nets[0].mac'; }
ferry exec second sh -c "touch /etc/cloud/cloud-init.disabled; echo $(mac_of second) >/etc/systemd/network/mac"
require "a clone boots with cloud-init disabled" boot_clone second third
says "it has its name and login key" 0 "*third runs=1 boots=2" ferry ssh third "$state"
check "a new host key" test "$(pinned_key third)" != "$(pinned_key second)"
check "the key from its seed" grep -F "$(ferry exec third ssh-keygen -yf /etc/ssh/ssh_host_ed25519_key || echo no valid key)" guests/third/host/seed/vendor-data
says "and its MAC address in the network configuration" 0 "$(mac_of third)" ferry exec third cat /etc/systemd/network/mac

ferry exec third rm /etc/cloud/cloud-init.disabled
ferry kill third >/dev/null && ferry start third >/dev/null 2>&1
require "it restarts with cloud-init" ferry wait --ready third
says "which keeps that identity" 0 "*third runs=1 boots=3" ferry ssh third "$state"
finish
