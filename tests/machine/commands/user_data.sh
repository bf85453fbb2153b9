#!/bin/sh
# test: check kvm network debian cpu
# What the real cloud-init and sshd make of user data reaches the user.
. tests/lib/machine.sh
. tests/lib/debian_guest.sh
start_debian_guests
cd "$work" || exit
config() { printf '%s\n' '#cloud-config' "$@" >user-data; }
start() { ferry run $debian_image --user anna --user-data user-data "$@"; }

config 'runcmd: ["echo the reason; exit 1"]'
says "an error of cloud-init fails a run before its command" 125 "cloud-init: error: *runcmd*| the reason*cloud-init failed*/var/log/cloud-init.log in the guest" \
    start --rm -- echo the command
says "and one without a command" 1 "*cloud-init failed in 'broken'*ferry exec -it broken sh*" start --name broken -d
says "and wait --ready" 1 "*cloud-init failed*" ferry wait --ready broken
says "exec works for a look" 0 "the reason" ferry exec broken grep -x 'the reason' /var/log/cloud-init-output.log
# As if the user data had rebooted the guest before anyone saw the error.
ferry exec broken sh -c 'rm /var/lib/cloud/instance/ferry-errors-reported; reboot' >/dev/null 2>&1
has_rebooted() { [ "$(grep -c "running 'init'" guests/broken/var/log/cloud-init.log)" = 2 ]; }
await has_rebooted
says "a reboot doesn't hide an unreported error" 1 "*scripts?user failed before the guest rebooted*" ferry wait --ready broken
ferry exec broken touch /etc/cloud/cloud-init.disabled
says "a clone warns about it, even without cloud-init" 0 "*warning: *scripts?user failed or was interrupted*" boot_clone broken broken-1
ferry rm -f broken broken-1 >/dev/null 2>&1

config 'runcmd: ["touch /etc/cloud/cloud-init.disabled; exit 1"]'
start --name disabled -d >/dev/null 2>&1
ferry exec disabled rm /var/lib/cloud/instance/ferry-errors-reported
ferry kill disabled >/dev/null && ferry start disabled >/dev/null 2>&1
says "disabling cloud-init doesn't hide an unreported error" 1 "*scripts?user failed before the guest rebooted*" ferry wait --ready disabled
says "after the report, it's only a warning" 0 "*warning: *scripts?user failed*" ferry wait --ready disabled
ferry rm -f disabled >/dev/null 2>&1

config 'bootcmd: ["echo >>/etc/boots"]' 'power_state: {mode: reboot}' 'package_update: []'
says "a reboot comes before the command, and warnings are printed" 0 "warning: cloud-init: invalid user data: package_update: *?boot 2" \
    start --rm --timeout 5m -- sh -c 'echo "boot $(wc -l </etc/boots)"'
config 'power_state: {mode: reboot, condition: false}' 'bootcmd: [useradd -c anna other, useradd -mN anna]'
says "a reboot whose condition is false isn't awaited, and bootcmd can create the login user" 0 "1000" start --rm --timeout 5m -- id -u anna
config 'runcmd: [unfinished'
says "invalid YAML fails the first boot, with the line and the reason" 1 "*error: *user data wasn't applied*line 2 *expected ',' or*" \
    start --name typo -d
boot_clone typo typo-1 >/dev/null 2>&1
says "but is only a warning in a clone" 0 "*warning: cloud-init: *yaml*" ferry wait --ready typo-1
says "cp suggests root where the login user can't write" 1 "*Permission denied*root@typo-1:*" ferry cp user-data typo-1:/etc/
ferry rm -f typo typo-1 >/dev/null 2>&1

printf '%s\n' '## template: jinja' '#!/bin/sh' 'docker ps --format {{.Names}}' >user-data
says "a template that can't be rendered is an error, too" 125 "*error: *user data wasn't applied*inja*" start --rm -- true

config 'runcmd: [cloud-init clean]'
says "a guest that cleans cloud-init's state is ready" 0 "*ran" start --rm --timeout 3m -- echo ran

# ---- accounts and sshd ----
install -d -o $(($(stat -c %u "$DEBIAN_TREE") + 1000)) src
config 'write_files: [{path: /etc/ssh/sshd_config.d/own.conf, content: "AllowUsers deploy\nHostKeyAlgorithms ecdsa-sha2-nistp256\n"}]' \
    'users: [other, {name: deploy, uid: 1000}]' 'ssh_genkeytypes: [ed25519, ecdsa]'
says "a claimed UID and a rejected login both point to --user" 1 \
    "*warning: anna has UID 1002*/srv/src*--user deploy*cannot log in to 'closed' as anna: *Permission denied*--user NAME*" \
    start --name closed -d --share "$work/src:/srv/src"
check "ferry pins a generated host key that sshd offers" grep -q ecdsa "$FERRY_RUNTIME_DIR/.machines/closed/known_hosts"
ferry rm -f closed >/dev/null 2>&1

ssh-keygen -q -t ed25519 -N '' -f host_key
config 'groups: [team]' 'users: [deploy, {name: db, uid: 1001}, {name: anna, shell: /bin/sh, sudo: null, lock_passwd: false}]' 'password: secret' \
    "ssh_keys: {ed25519_private: $(jq -Rs . host_key), ed25519_public: $(cat host_key.pub)}"
says "a host key and an expired password don't fail the start" 0 "*note: the password for anna has expired*" start --name own -d
ferry exec own chage -d -1 anna
says "the login user has ID 1000 and the settings from the user data" 0 "*uid=1000(anna) gid=1000(anna) groups=1000(anna)?/bin/sh?1002" \
    ferry ssh own 'id; echo $SHELL; id -u deploy; ! sudo -n true 2>/dev/null'
check "the wrappers that reserved the ID are deleted" ferry exec own test ! -e /usr/local/sbin/useradd -a ! -e /usr/local/sbin/groupadd
ferry exec own sh -c 'rm /etc/ssh/ssh_host_* && ssh-keygen -qt ed25519 -N "" -f /etc/ssh/ssh_host_ed25519_key && systemctl restart ssh &&
    touch /var/lib/cloud/instance/sem/later'
says "a host key that changes later is rejected" 255 "*HOST IDENTIFICATION HAS CHANGED*" ferry ssh own true
ssh-keygen -f "$FERRY_RUNTIME_DIR/.machines/own/known_hosts" -R own.ferry >/dev/null 2>&1
check "until the user removes the old one" ferry ssh own true
ferry exec own sh -c 'mv /etc/ssh/ssh_host_ed25519_key /etc/ssh/own_key && echo HostKey /etc/ssh/own_key >/etc/ssh/sshd_config.d/own.conf'
# Mark two modules as finished, as `ferry bench --setup` does. The one for SSH must run anyway.
ferry exec own sh -c 'cd /var/lib/cloud && mkdir ferry-finished && cp instance/sem/config_ssh instance/sem/*per_instance ferry-finished'
boot_clone own own-1 >/dev/null 2>&1
says "a clone has its own host key, and keeps the account's password and sudo rules" 0 "*anna P *" \
    ferry ssh own-1 'passwd -S && ! sudo -n true 2>/dev/null'
check "cloud-init skips a module that ran before a benchmark's setup" \
    grep -q 'scripts.per.instance already ran' guests/own-1/var/log/cloud-init.log
ferry rm -f own own-1 >/dev/null 2>&1

config 'write_files: [{path: /etc/ssh/sshd_config.d/own.conf, content: "Port 2222\n"}]' \
    'runcmd: [systemd-run --no-block -p Type=oneshot sleep 1h]'
says "another SSH port is reported, even if a service never finishes starting" 1 "*cannot log in to 'moved': *port 2222*'Port 22'*" start --name moved -d
ferry rm -f moved >/dev/null 2>&1

says "an account without a shell" 1 "*cannot log in to 'games' as games: *" ferry run $debian_image --user games --name games -d
ferry exec games systemd-run -q -p RemainAfterExit=yes -p TimeoutStopSec=1h -p ExecStop='sh -c "touch /etc/stopping; sleep 1h"' true
# If the shutdown kills the command's session first, `ferry exec` waits for the shutdown, which never finishes here.
ferry exec games reboot >/dev/null 2>&1 &
await test -e guests/games/etc/stopping
check "a guest without user data isn't ready while it shuts down" not ferry wait --ready games --timeout 2s
ferry rm -f games >/dev/null 2>&1

# ---- a shutdown ----
cat >user-data <<'END'
#!/bin/sh
systemd-run -p ExecStop='sh -c "sleep 2; touch /etc/stopped"' sleep 1000
END
require "a command runs in the background" start --name job -d -- sh -c 'exec sleep 1000'
ferry exec job poweroff >/dev/null 2>&1
ferry wait --timeout 2m job >/dev/null
check "the end of its session doesn't cut the guest's shutdown short" test -e guests/job/etc/stopped
finish
