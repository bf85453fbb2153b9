#!/bin/sh
# test: check kvm network debian cpu
# With the real cloud-init and sshd, a copy applies its original's user data exactly once, and has its own identity.
. tests/lib/machine.sh
. tests/lib/debian_guest.sh
start_debian_guests
cd "$work" || exit
pinned_key() { cut -d ' ' -f 2,3 "$FERRY_RUNTIME_DIR/.machines/$1/known_hosts"; }
mac_of() { ferry inspect "$1" | jq -r '.nets[0].mac'; }
has_only_own_key() {
    [ "$(ferry exec "$1" grep -ho 'ssh-ed25519 .* ferry$' /root/.ssh/authorized_keys /home/anna/.ssh/authorized_keys /home/ops/keys | uniq | cut -d ' ' -f 2)" = \
        "$(ssh-keygen -yf "$FERRY_RUNTIME_DIR/.machines/$1/ssh_key" | cut -d ' ' -f 2)" ]
}
state='echo $(uname -n) runs=$(wc -l </etc/runs) boots=$(wc -l </etc/boots); ! sudo -n true 2>/dev/null'

ssh-keygen -q -t ed25519 -N '' -C revoked -f key
ssh-keygen -q -t ed25519 -N '' -C 'revoked "too"' -f extra
cat >user-data <<END
#cloud-config
hostname: original
users: [{name: anna, sudo: null}]
bootcmd: ["echo >>/etc/boots"]
runcmd: ["echo >>/etc/runs"]
write_files: [{path: /var/lib/cloud/scripts/per-instance/own, permissions: "0755", content: "#!/bin/sh\necho ran >>/etc/instances"}]
apt: {proxy: "http://proxy.test"}
ssh_authorized_keys: [$(cat key.pub)]
ssh_keys: {ed25519_private: $(jq -Rs . key), ed25519_public: $(cat key.pub)}
END
require "a machine is created" ferry create $debian_image --user anna --user-data user-data --ssh-key extra.pub --name unbooted
require "and cloned before its first boot" ferry clone unbooted --name first
require "the clone boots" ferry wait --ready first
says "the user data configures it" 0 "*first runs=1 boots=1" ferry ssh first "$state"
check "except for the host key" not grep -F "$(pinned_key first)" key.pub
check "it inherits --ssh-key" grep -xFf extra.pub guests/first/home/anna/.ssh/authorized_keys

ferry exec first sh -c 'sed -i /revoked/d ~anna/.ssh/authorized_keys; ssh-keygen -qt ecdsa -N "" -f /etc/ssh/ssh_host_ecdsa_key
    echo HostKeyAlgorithms ecdsa-sha2-nistp256 >/etc/ssh/sshd_config.d/own.conf'
ferry exec first sh -c 'shred /var/lib/cloud/instance/user-data.txt*; echo preserve_hostname: true >/etc/cloud/cloud.cfg.d/own.cfg'
ferry exec first sh -c "echo $(mac_of first) >/etc/systemd/network/mac"
ferry exec first sh -c 'echo anna:secret | chpasswd'
foreign="$(cut -d ' ' -f 1,2 extra.pub) ferry"
ferry exec first sh -c "useradd -m ops; cd ~ops; mkdir .ssh; cp ~anna/.ssh/authorized_keys keys; ln -s ../keys .ssh/authorized_keys
    echo $foreign >.ssh/authorized_keys2
    useradd -m eve; mkdir ~eve/.ssh; ln -s /sys/bus/pci/rescan ~eve/.ssh/authorized_keys; mkfifo ~eve/.ssh/authorized_keys2"
require "a clone of the configured disk boots" boot_clone first second
says "it only repeats bootcmd" 0 "*second runs=1 boots=2" ferry ssh second "$state"
says "and skips per-instance scripts" 0 ran ferry exec second cat /etc/instances
check "it only accepts its own login key" has_only_own_key second
check "without replacing a link with a copy of its target" ferry exec second test -L /home/ops/.ssh/authorized_keys
says "another machine's key is kept" 0 "$foreign" ferry exec second cat /home/ops/.ssh/authorized_keys2
says "its host key has a type that sshd allows" 0 "ecdsa-*" pinned_key second
says "its MAC address is in files that cloud-init doesn't manage" 0 "$(mac_of second)" ferry exec second cat /etc/systemd/network/mac
check "it keeps the apt proxy" ferry exec second grep -r proxy.test /etc/apt/apt.conf.d
says "a revoked key doesn't return" 1 0 ferry exec second grep -c revoked /home/anna/.ssh/authorized_keys

ferry exec second sh -c "touch /etc/cloud/cloud-init.disabled; echo $(mac_of second) >/etc/systemd/network/mac"
require "a clone boots with cloud-init disabled" boot_clone second third
says "it has its name and login key" 0 "*third runs=1 boots=2" ferry ssh third "$state"
check "which replaces root's, too" has_only_own_key third
check "a new host key" test "$(pinned_key third)" != "$(pinned_key second)"
check "the key from its seed" grep -F "$(ferry exec third ssh-keygen -yf /etc/ssh/ssh_host_ed25519_key || echo no valid key)" guests/third/host/seed/vendor-data
says "and its MAC address in the network configuration" 0 "$(mac_of third)" ferry exec third cat /etc/systemd/network/mac

ferry exec third rm /etc/cloud/cloud-init.disabled
ferry kill third >/dev/null && ferry start third >/dev/null 2>&1
require "it restarts with cloud-init" ferry wait --ready third
says "which keeps that identity" 0 "*third runs=1 boots=3" ferry ssh third "$state"

ferry exec third sh -c 'rm /var/lib/cloud/instances/*/ferry-digest /etc/ssh/sshd_config.d/own.conf'
# The remaining clones must also find the login key in a custom location.
ferry exec third sh -c 'install -Dm 644 ~anna/.ssh/authorized_keys /etc/ssh/keys/anna; rm ~anna/.ssh/authorized_keys
    echo AuthorizedKeysFile /etc/ssh/keys/%u >/etc/ssh/sshd_config.d/keys.conf'
require "a clone boots from a disk without digests, as 0.4.0 left them" boot_clone third fourth
says "and doesn't repeat the user data" 0 "*fourth runs=1 boots=4" ferry ssh fourth "$state"
check "it deletes the original's ECDSA key" ferry exec fourth test ! -e /etc/ssh/ferry_host_key

ferry exec fourth sh -c 'echo manual_cache_clean: true >/etc/cloud/cloud.cfg.d/own.cfg'
require "a clone boots while cloud-init trusts its cache" boot_clone fourth cached
says "and has its own identity" 0 "*cached runs=1 boots=5" ferry ssh cached "$state"

ferry exec cached sh -c 'rm /etc/cloud/cloud.cfg.d/own.cfg; cloud-init clean'
require "a clone boots after cloud-init clean" boot_clone cached cleaned
says "and repeats the user data, as its original would" 0 "*cleaned runs=2 boots=6" ferry ssh cleaned "$state"

ferry exec cleaned sh -c 'systemctl -q disable cloud-init-local cloud-init cloud-config cloud-final; rm -r /var/lib/cloud/instances/*'
require "a clone boots without cloud-init's services and instances" boot_clone cleaned bare
says "and has its own identity, too" 0 "*bare runs=2 boots=6" ferry ssh bare "$state"

# These machines stand in for imports of the disks above.
printf '#!/bin/sh\necho >>/etc/runs\n' >new-data
for name in imported ignored; do ferry create $debian_image --user anna --user-data new-data --name $name >/dev/null; done
require "a disk boots with new user data" boot_with_files_of third imported
says "which runs" 0 2 ferry exec imported grep -c '' /etc/runs
says "the account keeps its password and sudo rules" 0 "*anna P *" ferry ssh imported 'passwd -S && ! sudo -n true 2>/dev/null'
check "and the original's host key is deleted" ferry exec imported test ! -e /etc/ssh/ferry_host_key
says "without cloud-init, new user data causes a warning" 0 "*user data wasn't applied*" boot_with_files_of second ignored
ferry create $debian_image --user anna --name plain >/dev/null
require "a disk that needs an ECDSA key boots without user data" boot_with_files_of first plain
check "and ferry accepts that key" ferry ssh plain true
printf '#cloud-config\nssh_deletekeys: false\nusers: [{name: anna, lock_passwd: true}]\n' >keeping
ferry create $debian_image --user anna --user-data keeping --name renewed >/dev/null
require "that disk also boots with new user data" boot_with_files_of first renewed
check "and accepts logins" ferry ssh renewed true
says "new user data can still lock the password" 0 "anna L *" ferry exec renewed passwd -S anna
check "no setting preserves the original's host keys" ferry exec renewed test ! -e /etc/ssh/ssh_host_ecdsa_key

ferry kill imported ignored plain renewed bare >/dev/null
gzip >packed <<'END'
Content-Type: multipart/mixed; boundary=part
MIME-Version: 1.0

--part

#cloud-boothook
#!/bin/sh
cloud-init-per instance own sh -c 'echo hook >>/etc/runs'
--part

## template: jinja
#cloud-config
hostname: original
bootcmd: ["echo {{ v1.local_hostname }} >>/etc/boots"]
write_files: [{path: /etc/runs, append: true, content: "file\n"}]
--part

#!/bin/sh
echo script >>/etc/runs
--part--
END
history='echo $(uname -n): $(cat /etc/runs /etc/boots)'
require "a machine boots with compressed multipart user data" ferry run $debian_image --user anna --user-data packed --name packed -d
require "its clone boots" boot_clone packed hooked
says "and doesn't repeat a boot hook's per-instance command" 0 "*hooked: hook file script packed hooked" ferry ssh hooked "$history"

# Leave the disk as if ferry's boot hooks had never run.
ferry exec hooked sh -c 'echo "vendor_data: {enabled: false}" >/etc/cloud/cloud.cfg.d/own.cfg
    rm /var/lib/cloud/instances/*/ferry-digest /var/lib/cloud/instances/*/boothooks/*'
require "a clone boots with vendor data disabled" boot_clone hooked hookless
says "and only repeats bootcmd" 0 "*hookless: hook file script packed hooked hookless" ferry ssh hookless "$history"
check "a copy of a copy has the unmodified user data" cmp packed guests/hookless/var/lib/cloud/instances/"$(ferry inspect hookless | jq -r .uuid)"/user-data.txt

rm guests/packed/var/lib/cloud/instances/*/ferry-digest
ferry create $debian_image --user anna --user-data new-data --name template >/dev/null
ferry clone template --name different --no-start >/dev/null
require "a clone boots with other user data than its disk from 0.4.0 had" boot_with_files_of packed different
says "and runs it" 0 4 ferry exec different grep -c '' /etc/runs

# A container's memory can't be cloned, so the original takes on the identity of a live clone, which then boots from its files.
ferry kill hookless different >/dev/null && ferry clone packed --name live --no-start >/dev/null && ferry start packed >/dev/null 2>&1
require "the original restarts" ferry wait --ready packed
ferry exec packed sh -c 'echo 127.0.1.1 original.unoriginal.test original originals >/etc/hosts'
uuid=$(ferry inspect live | jq -r .uuid)
require "a running guest changes its identity" ferry exec packed env NAME=live UUID="$uuid" MACHINE_ID="$(echo "$uuid" | tr -d -)" \
    FERRY_LOGIN_USER=anna CARDS= HOST_KEY= LOGIN_KEY="$(cat "$FERRY_RUNTIME_DIR/.machines/live/ssh_key.pub")" \
    sh /host/seed/vendor-identity
says "which only replaces whole names in /etc/hosts" 0 "127.0.1.1 live.unoriginal.test live originals" ferry exec packed cat /etc/hosts
ferry exec packed sh -c 'echo mine >/etc/hostname' && ferry kill packed >/dev/null
require "the live clone reboots" boot_with_files_of packed live
says "and keeps a hostname that was set by hand" 0 mine ferry exec live cat /etc/hostname

printf '#include\nfile:///missing\n' >included
require "a machine has user data that can't be downloaded" ferry create $debian_image --user-data included --name included
require "and is cloned before its first boot" ferry clone included --name unconfigured
says "the clone doesn't count as ready" 1 "*error:*inherited user data*/missing*" ferry wait --ready unconfigured
finish
