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
says "an error of cloud-init fails a run before its command" 125 "cloud-init: error: *runcmd*| the reason*cloud-init has failed*details" \
    start --rm -- echo the command
says "and one without a command" 1 "*cloud-init has failed in 'broken'*ferry exec -it broken sh*" start --name broken -d
says "and wait --ready" 1 "*cloud-init has failed*" ferry wait --ready broken
says "exec works for a look" 0 "the reason" ferry exec broken grep -x 'the reason' /var/log/cloud-init-output.log
ferry rm -f broken >/dev/null 2>&1

config 'bootcmd: ["echo >>/etc/boots"]' 'power_state: {mode: reboot}' 'package_update: []'
says "a reboot comes before the command, and warnings are printed" 0 "warning: cloud-init: invalid user data: package_update: *?boot 2" \
    start --rm --timeout 5m -- sh -c 'echo "boot $(wc -l </etc/boots)"'
config 'power_state: {mode: reboot, condition: false}'
says "a reboot whose condition is false isn't awaited" 0 "ran" start --rm --timeout 5m -- echo ran
config 'runcmd: [unfinished'
says "YAML that can't be read is named" 0 "warning: cloud-init: *yaml*ran" start --rm -- echo ran

config 'runcmd: [cloud-init clean]'
says "a guest that cleans cloud-init's state is ready" 0 "*ran" start --rm --timeout 3m -- echo ran

config 'write_files: [{path: /etc/ssh/sshd_config.d/own.conf, content: "AllowUsers deploy\n"}]'
says "a login that sshd refuses" 1 "*'closed' runs, but anna can't log in: *Permission denied*" start --name closed -d
ferry rm -f closed >/dev/null 2>&1
says "an account without a shell" 1 "*games can't log in: *" ferry run $debian_image --user games --name games -d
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
