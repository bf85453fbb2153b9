#!/bin/sh
# test: none
# debian_resize.sh IMAGE: a busy Debian guest grows from 1 vCPU and 512 MiB to 4 vCPUs and 2 GiB and shrinks back, with a
# migration, a restore and a reboot in between. tests/linux/debian_lab.sh starts this in the lab, with FIRMWARE=bios or uefi.
# shellcheck disable=SC2016 # for the guest
. tests/lib/migration.sh
await_seconds=900
tests/linux/debian_host /srv/data || exit
export FERRY_IMAGE_DIR=/srv/data/images HOME=/root FERRY_RUNTIME_DIR="$work/a"
use_fake_ssh
for host in a b; do # disks and snapshots don't fit into the lab's memory
    mkdir -m 700 "$work/$host" /srv/data/$host && mount --bind /srv/data/$host "$work/$host" || exit
done
at_exit 'kill_machines; umount -l "$work/a" "$work/b"'
mkdir "$work/b/.images" && mount --bind $FERRY_IMAGE_DIR "$work/b/.images"

step() { # NAME COMMAND...: nothing can follow if it fails
    check "$@" && echo "# after $(cut -d. -f1 /proc/uptime) s" && return
    { ferry info web; ferry logs --vmm --tail 20 web; ferry logs --tail 30 web; guest 'cat /root/failed; dmesg | tail -n 30; lsmem -o +ZONES'; } 2>&1 | sed 's/^/# /'
    finish
}
guest() { ferry exec --timeout 600s web -- sh -ec "$1"; }
agent_runs() { sleep 5 && timeout 60 ferry exec web -- test ! -e /run/hold; }
start_checker() { guest 'echo 64 >/run/hold' && ferry exec -d web -- python3 -Sc "$(cat tests/linux/debian_resize_checker.py)"; }
# The checker finishes a round with this much memory, on this many CPUs. The first of the two rounds may have started earlier.
verifies() { # MIB CPUS
    guest "echo $1 >/run/hold; for round in 1 2; do : >/run/checked
        until read -r seen </run/checked && [ \"\$seen\" = '$1 $2' ]; do [ ! -e /root/failed ]; sleep 1; done; done"
}
sees() { # CPUS MIN_MIB MAX_MIB
    guest "read -r _ kib _ </proc/meminfo; echo \$kib; [ \$(nproc) = $1 ] && [ \$kib -gt $(($2 << 10)) ] && [ \$kib -le $(($3 << 10)) ]"
}
resizes() { # CPUS MEMORY
    ferry set web --cpus "$1" --memory "$2" --timeout 300s --format json >"$work/report"
    cat "$work/report"
    jq -e 'length == 2 and all(.when == "now" and .actual == .requested and .guest_command == null)' "$work/report"
}
resident_mib() { awk '/^VmRSS/ { print int($2 / 1024) }' "/proc/$(ferry ps --format json | jq '.[0].pid')/status"; }

step "Debian starts" ferry run "$1" --name web --detach --no-wait --user anna --memory 512M --firmware "$FIRMWARE"
[ -z "${VERBOSE:-}" ] || { ferry logs --follow web | while read -r line; do echo "# $line"; done & }
step "its agent starts" await agent_runs
step "so does the checker" eval 'start_checker && verifies 64 1'
step "its boot won't wait for memory that was never added" guest 'test ! -e /etc/ferry-memory-added'
step "the machine grows" resizes 4 2G
step "the guest sees that immediately" sees 4 1900 2048
step "and uses more than its boot memory" verifies 640 4
step "it migrates" ferry migrate web b --downtime 60s
FERRY_RUNTIME_DIR=$work/b
step "with its memory and clock intact" verifies 640 4
step "a snapshot is taken" ferry snapshot web big
grown=$(resident_mib)
step "the machine shrinks" eval 'verifies 64 4 && resizes 1 512M && sees 1 400 512 && verifies 64 1'
echo "# resident on the host: $grown MiB, then $(resident_mib) MiB"
step "and the host has its memory back" eval '[ "$grown" -gt 640 ] && [ "$(resident_mib)" -lt 560 ]'
step "the snapshot is restored" ferry restore web big --yes
step "with its size, memory and clock" eval 'sees 4 1900 2048 && verifies 640 4'
step "it reserves more huge pages than its boot size" guest 'echo vm.nr_hugepages=300 >/etc/sysctl.d/huge.conf'
step "the guest reboots" ferry exec -d web -- sh -c 'sleep 3; sync; systemctl reboot --force --force'
step "its agent starts again" await agent_runs
step "and brings everything online by itself" await sees 4 1900 2048
step "early enough for the huge pages" guest 'grep -x 300 /proc/sys/vm/nr_hugepages; echo 0 >/proc/sys/vm/nr_hugepages'
step "the checker uses it" eval 'start_checker && verifies 640 4 && verifies 64 4'
step "the machine shrinks again" eval 'resizes 1 512M && sees 1 400 512 && verifies 64 1'
step "and the host has its memory back" [ "$(resident_mib)" -lt 560 ]
ask web '{"id": 1, "method": "resize", "params": {"cpus": 2}}' >/dev/null
step "the agent brings a CPU online without ferry set" verifies 64 2
finish
