#!/bin/sh
# test: check kvm network debian cpu
# The real cloud-init mounts shared folders where the user has asked for them, or the command doesn't run.
. tests/lib/machine.sh
. tests/lib/debian_guest.sh
start_debian_guests
old=$(scripts/previous-release 2>"$work/no-release")
cd "$work" || exit
export HOME="$work/home"
mkdir -p home/.ssh home/marker project inner lock
ssh-keygen -q -t ed25519 -N '' -f home/.ssh/id_ed25519
cp home/.ssh/id_ed25519.pub home/.ssh/authorized_keys
echo '#!/bin/sh' >project/build && echo 'cat /srv/inner/name /run/lock/name' >>project/build && chmod +x project/build
echo inner >inner/name
echo lock >lock/name
chown -R "$(stat -c %u:%g "$DEBIAN_TREE")" home project inner lock # the guest's root

require "a machine gets the user's own keys" ferry run $debian_image --name web -d --user anna \
    --share home/.ssh:/root/.ssh/ --share home:/home/anna --share home/.ssh:/home/anna/.ssh,ro
says "which are mounted when ferry returns" 0 "*" ferry exec web cmp /root/.ssh/id_ed25519 /home/anna/.ssh/id_ed25519
says "there's no warning about the guest's own keys and profiles" 0 "web: ready" ferry wait --ready web
check "cloud-init hasn't changed who can log in to the host" cmp home/.ssh/id_ed25519.pub home/.ssh/authorized_keys
says "ferry still logs in to the guest" 0 "*anna" ferry ssh web id -un
ferry kill web >/dev/null
ferry set web --remove share0 >/dev/null
ferry set web --share "inner:/srv/it's (\$new" >/dev/null 2>&1
says "it starts again without a warning" 0 web ferry start web
says "and has mounted the new folder" 0 inner ferry exec web cat "/srv/it's (\$new/name"
ferry exec web sh -c 'printf "%s\n" [Unit] Before=ferry-identity.service [Service] Type=oneshot \
    "ExecStart=sh -c \"test -d /home/anna/marker && cp /srv/later/name /run/seen\"" [Install] WantedBy=multi-user.target \
    >/etc/systemd/system/reader.service && systemctl -q enable reader'
ferry kill web >/dev/null
says "another folder is added without a warning" 0 "web: *lock shared: effective at the next start" ferry set web --share lock:/srv/later
require "the machine starts" ferry start web
says "the first command finds the new folder" 0 lock ferry exec web cat /srv/later/name
check "and so does a service" await ferry exec web grep -x lock /run/seen
ferry exec --timeout 2m web sh -c 'touch /run/old; systemctl reboot' >/dev/null 2>&1
check "after a reboot, it mounts its folders without the host's help" \
    await ferry exec --timeout 10s web test ! -e /run/old -a -e /srv/later/name -a -e "/srv/it's (\$new/name"
check "cp waits for ferry-guest, which needs no login as root" ferry cp inner/name root@web:/etc/name
says "a folder that was removed is no error" 0 "web: ready" ferry wait --ready web
says "and the login works again" 0 "*anna" ferry ssh web id -un
ferry exec web touch /etc/cloud/cloud-init.disabled
ferry kill web >/dev/null
require "it boots without cloud-init" ferry start web
check "and still mounts a home directory" ferry exec web test -e /home/anna/.ssh/id_ed25519
check "and mounts all folders before services start" await ferry exec web grep -x lock /run/seen
says "the login still works" 0 "*anna" ferry ssh web id -un
# A login doesn't show which key is installed, because the shared folder has the user's own key.
old_key=$(ferry exec web grep ' ferry$' /run/ferry-shares/keys/anna)
has_new_key() { ferry exec "$1" grep ' ferry$' /run/ferry-shares/keys/anna | grep -vF "$old_key"; }
require "a copy boots without cloud-init" boot_clone web copy
check "and has its own login key" has_new_key copy
check "which isn't added on the host" cmp home/.ssh/id_ed25519.pub home/.ssh/authorized_keys
ferry rm -f copy >/dev/null 2>&1

# With manual_cache_clean, cloud-init runs the original's hooks in a copy, and doesn't install the copy's keys.
require "the original boots again" ferry start web
ferry exec web sh -c 'rm /etc/cloud/cloud-init.disabled && echo "manual_cache_clean: true" >/etc/cloud/cloud.cfg.d/99-cache.cfg'
ferry kill web >/dev/null
require "and once with cloud-init" sh -c 'ferry start web && ferry wait --ready web'
require "a copy boots with the original's cache" boot_clone web cached
ferry kill cached >/dev/null
require "and boots a second time" ferry start cached
check "it still has its own login key" has_new_key cached
ferry rm -f web cached >/dev/null 2>&1

mkdir -p elsewhere/.ssh && : >elsewhere/.ssh/authorized_keys && chown -R "$(stat -c %u:%g "$DEBIAN_TREE")" elsewhere
printf '#cloud-config\nusers: [{name: anna, homedir: /srv/people/anna}]\n' >moved-home
require "a folder covers a home directory outside /home" ferry run $debian_image --name moved -d --user anna --user-data moved-home \
    --share elsewhere:/srv/people/anna
check "cloud-init hasn't added keys on the host" test ! -s elsewhere/.ssh/authorized_keys
says "the login works" 0 "*anna" ferry ssh moved id -un
ferry rm -f moved >/dev/null 2>&1

require "a machine has a command" ferry run $debian_image --name job -d sh -c 'cat /srv/name; sleep 1000'
# Imitate BusyBox, whose realpath treats -m as a missing file.
printf '#!/bin/sh\nfor path; do :; done\n/usr/bin/realpath "$path" && [ $# = 1 ]\n' |
    ferry exec -i job install /dev/stdin /usr/local/sbin/realpath
ferry kill job >/dev/null
ferry set job --share inner:/srv >/dev/null 2>&1
require "it starts with a new folder" ferry start job
check "which its command finds" await sh -c 'ferry logs job | grep -x inner'
ferry kill job >/dev/null
ferry set job --share lock:/etc/hostname >/dev/null 2>&1
says "a new folder that can't be mounted prevents the command" 125 "*guest: /etc/hostname: *" ferry start --attach job
ferry rm -f job >/dev/null 2>&1

printf '#cloud-config\nruncmd: [cp /usr/share/inner/name /run/seen]\n' >reader
says "user data finds a folder in the first boot" 0 inner ferry run $debian_image --rm --user-data reader --share inner:/usr/share/inner \
    cat /run/seen

# The user data holds up the first boot between the start of the agent and the setup of the users.
printf '#cloud-config\nbootcmd: ["touch /reached; until [ -e /usr/src/gate/open ]; do sleep 0.1; done"]\n' >slow
echo 'write_files: [{path: /root/src/settings}]' >>slow
mkdir -m 755 gate
require "a first boot starts" ferry run $debian_image --name slow -d --no-wait --user root --user-data slow \
    --share inner:/root/src --share gate:/usr/src/gate
require "and reaches the user data" await test -e guests/slow/reached
ferry exec slow cat /root/src/name >early 2>&1 &
command=$!
says "a command waits for folders that are still to be mounted" 124 "*" ferry exec --timeout 3s slow true
: >gate/open
wait $command
says "and then finds them" 0 inner cat early
says "a file that such a folder hides is reported" 0 "warning: * hides /root/src/settings, *'defer: true'*" ferry wait --ready slow
ferry exec slow sed -i '2i case $* in *virtiofs*/srv/broken) echo no driver >&2; exit 32; esac' /usr/local/sbin/mount
ferry kill slow >/dev/null
ferry set slow --share inner:/usr/src/gate/new --share lock:/usr/local --share lock:/srv/broken >/dev/null
require "the machine starts with folders that can't be mounted" ferry start slow
says "a write to one of them fails" 1 "*Read-only*" ferry exec slow touch /srv/broken/file
check "the guest logs why" await ferry exec slow journalctl -qt ferry -g "/srv/broken: no driver"
says "and ferry reports them all" 1 "*/srv/broken: no driver*/usr/local: *hide the guest agent*/usr/src/gate/new: *" ferry wait --ready slow
ferry exec slow sed -i 2d /usr/local/sbin/mount
mkdir gate/new
says "a later attempt mounts what it can" 1 "warning: *mounted now*/usr/src/gate/new*" ferry wait --ready slow
says "so the folders are there" 0 "inner?lock" ferry exec slow cat /usr/src/gate/new/name /srv/broken/name
# This imitates a crash while the pending folders are being mounted.
ferry exec slow sh -c 'mount() { kill -KILL $$; exit; }; . /usr/local/sbin/ferry-shares.sh; echo share0 /root/src >$state/pending
    second_pass' >/dev/null 2>&1
says "wait --ready finishes the job after a crash" 1 "*/usr/local: *" ferry wait --ready --timeout 1m slow
# These two commands wait in the background until the agent gives up on the mounts.
ferry exec slow touch /run/ferry-shares/pending
{ ferry cp inner/name slow:/root/src/copy; echo status $?; } >late-copy 2>&1 &
late_copy=$!
ferry exec slow true &
late_command=$!

if [ -n "$old" ]; then
    require "the previous release creates a machine" "$old/ferry" run $debian_image --name old -d --share lock:/srv/first
    ferry kill old >/dev/null
    says "adding a folder to it prints a warning" 0 "*warning: */srv/new one at boot*ferry wait --ready old*" \
        ferry set old --share "inner:/srv/new one"
    says "but replacing a folder doesn't" 0 "old: * shared: effective at the next start" ferry set old --share lock:/srv/first,ro
    require "it starts" ferry start old
    require "and becomes ready" ferry wait --ready old
    says "with both folders" 0 "lock?inner" ferry exec old cat /srv/first/name "/srv/new one/name"
    ferry rm -f old >/dev/null 2>&1
else
    skip "a machine of the previous release" "$(tail -n 1 "$work/no-release")"
fi

cd project || exit
files=$(ls -Ai)
says "folders are mounted inside each other, and over mounts" 0 "inner?lock" ferry run $debian_image --rm \
    --share ../inner:/srv/inner --share ../lock:/srv --share ../lock:/run/lock --share .:/root ./build
says "the working directory has no new files" 0 "$files" ls -Ai
says "a folder that can't be mounted prevents the command" 125 \
    "guest: /etc/hostname: *guest: /tmp: *would delete your files*cannot mount a shared folder*created" \
    ferry run $debian_image --rm --share .:/etc/hostname --share .:/var/../tmp echo the command
says "docker's options are no part of the path" 2 "*Docker's ':z' option*" ferry run $debian_image --share .:/src:z
says "guests would clean up /tmp" 2 "*would delete your files*" ferry run $debian_image --share .:/tmp/

check "a command eventually runs even if folders are still pending" wait $late_command
wait $late_copy
says "but a copy fails" 0 "*hasn't mounted*status 1" cat ../late-copy
ferry rm -f slow >/dev/null 2>&1
finish
