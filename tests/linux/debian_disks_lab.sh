#!/bin/sh
# test: none
# The part of debian_disks.sh that runs on the first host of the lab. It leaves the machine's disks in /srv/data/results.
. tests/lib/migration.sh
. tests/lib/boot_phases.sh
await_seconds=1800

# ---- the hosts ----
settings="FERRY_DATA_DIR=/srv/data"
for host in lab1 lab2; do
    lab-exec $host "tests/linux/debian_host /srv/data && mkdir /srv/data/results /run/sshd &&
        echo sshd:x:64123:65534::/run/sshd:/bin/false >>/etc/passwd &&
        echo \"lab1,lab2 \$(cat /root/.ssh/authorized_keys)\" >/root/.ssh/known_hosts &&
        /usr/sbin/sshd -f /dev/null -h /root/.ssh/id_ed25519 -o 'SetEnv $settings PATH=$PATH' >/dev/null 2>&1" || exit
done
on() { # HOST COMMAND...
    on_host=$1
    shift
    lab-exec "$on_host" env "$settings" "$@"
}
console() { on "$1" ferry logs web | tr -d '\r'; } # HOST
round_of() { console "$1" | sed -n "s/.*work: $2 round \([0-9]*\).*/\1/p" | tail -n 1 | grep . || echo 0; }
# Each migration takes the end of the console along, so a failure is still there on the next host.
has_failed() { console "$1" | grep -E 'work: .* failed|I/O error|EXT4-fs error'; }
is_beyond() { sleep 10 && { has_failed "$1" || [ "$(round_of "$1" "$2")" -gt "$3" ]; }; }
works_on() { # HOST: a whole round of each has begun and ended there
    for kind in fio database; do
        await is_beyond "$1" $kind $(($(round_of "$1" $kind) + 1)) || return
    done
    ! has_failed "$1"
}
step() { # NAME HOST COMMAND...: nothing can follow if it fails
    step_name=$1 step_host=$2
    shift 2
    check "$step_name" "$@"
    passing && return
    { on "$step_host" ferry logs --vmm --tail 30 web; console "$step_host" | tail -n 30; } 2>&1 | sed 's/^/# /'
    finish
}
status() { on "$1" ferry migrate web --status --format json | jq -e "$2"; }
first_round() { on "$1" ferry logs --vmm web | sed -n 's/.*migration: round 1: \([0-9]*\) bytes.*/\1/p' | tail -n 1; }
disk_of() { on "$1" ferry inspect web | jq -r '.disks[0].path'; }

# ---- there and back ----
step "Debian starts" lab1 on lab1 ferry run debian:bookworm --name web --detach --no-wait --user anna --disk-size 2G --memory 384M
step "fio and the database work" lab1 works_on lab1
step "its agent answers" lab1 await on lab1 ferry exec web true
step "it migrates by SSH to a host without its image" lab1 on lab1 ferry migrate web lab2 --downtime 5s
there=$(status lab1 '.disks[0].to_send')
step "they work on there" lab2 works_on lab2
step "it migrates back" lab2 on lab2 ferry migrate web lab1 --downtime 5s
back=$(status lab2 '.disks[0].to_send')
step "they work on" lab1 works_on lab1
echo "# the first round had $there bytes of the disk on the way there, and $back on the way back"
check "the way back sends only the difference" [ $((back * 10)) -lt "$there" ]

# ---- the disks at a switch ----
# No running guest can have so short a downtime. So it writes during some rounds, and is paused at the switch.
step "it migrates once more" lab1 on lab1 ferry migrate web lab2 --downtime 1us --throttle 0 --timeout 10h --on-timeout force --detach
step "for some rounds" lab1 await status lab1 '.round > 2 or .error'
old=$(disk_of lab1)
step "it is paused" lab1 on lab1 ferry pause web
step "and arrives" lab1 eval 'await status lab1 ".phase == \"completed\" or .error" && status lab1 ".error | not"'
new=$(disk_of lab2)
on lab1 ln "$old" /srv/data/results/disk
on lab1 ln "$old.map" /srv/data/results/disk.map
on lab2 /usr/local/bin/cp --sparse=always "$new" /srv/data/results/switched
on lab2 ferry resume web >/dev/null
step "they work on there" lab2 works_on lab2

# ---- the end ----
has_finished() { sleep 10 && [ "$(console lab2 | grep -c 'work: .* \(ended\|failed\)')" = 2 ]; }
step "the guest agent answers" lab2 await on lab2 ferry exec web touch /run/enough
step "the work ends without an error" lab2 eval 'await has_finished && ! has_failed lab2'
on lab2 sh -c 'ferry logs web >/srv/data/results/console'
step "power off" lab2 on lab2 ferry stop web --timeout 1200s
on lab2 ln "$new" /srv/data/results/disk
on lab1 sync
on lab2 sync
finish
