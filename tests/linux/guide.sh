#!/usr/bin/env bash
# test[readme]: check kvm namespaces -- README.md
# test[backup-schedules]: check kvm namespaces -- docs/guide/backup-schedules.md
# test[backup]: check kvm namespaces -- docs/guide/backup.md
# test[disaster-recovery]: check kvm namespaces -- docs/guide/disaster-recovery.md
# test[benchmarks]: check kvm namespaces -- docs/guide/benchmarks.md
# test[between-clusters]: check kvm namespaces -- docs/guide/between-clusters.md
# test[clones]: check kvm namespaces -- docs/guide/clones.md
# test[cluster]: check kvm namespaces -- docs/guide/cluster.md
# test[commands]: check kvm namespaces -- docs/guide/commands.md
# test[cpu-time]: check kvm namespaces -- docs/guide/cpu-time.md
# test[disk-lifecycle]: check kvm namespaces -- docs/guide/disk-lifecycle.md
# test[disks]: check kvm namespaces -- docs/guide/disks.md
# test[etcd]: check kvm namespaces -- docs/guide/etcd.md etcd-server etcd-client
# test[first-machine]: check kvm namespaces -- docs/guide/first-machine.md
# test[cluster-operations]: check kvm namespaces leases LEASE=short -- docs/guide/cluster-operations.md
# test[hosts]: check kvm namespaces -- docs/guide/hosts.md
# test[images]: check kvm namespaces -- docs/guide/images.md
# test[install]: check kvm namespaces -- docs/guide/install.md
# test[libvirt]: check kvm namespaces -- docs/guide/libvirt.md
# test[login]: check kvm namespaces GUESTS=debian -- docs/guide/login.md
# test[migration]: check kvm namespaces -- docs/guide/migration.md
# test[monitoring]: check kvm namespaces -- docs/guide/monitoring.md
# test[networks]: check kvm namespaces -- docs/guide/networks.md
# test[replication]: check kvm namespaces leases LEASE=short -- docs/guide/replication.md
# test[resizing]: check kvm namespaces -- docs/guide/resizing.md
# test[screen]: check kvm namespaces -- docs/guide/screen.md
# test[shared-folders]: check kvm namespaces GUESTS=debian -- docs/guide/shared-folders.md
# test[snapshots]: check kvm namespaces leases LEASE=short -- docs/guide/snapshots.md
# test[tenants]: check kvm namespaces -- docs/guide/tenants.md
# test[troubleshooting]: check kvm namespaces -- docs/guide/troubleshooting.md
# test[web]: check kvm namespaces -- docs/guide/web.md
# guide.sh PAGE.md [PACKAGE]...: runs the commands of a page as a reader would paste them. The hosts are Debian servers in
# containers (tests/lib/debian_hosts.sh). The test guest boots in place of Linux, and its commands run in a container
# (guest_program.sh, or debian_guest.sh with GUESTS=debian). guide_lab.sh runs this script with real Linux guests.
# docs/internals/testing.md describes the marks in a page.
if [ -n "$LAB_HOST" ]; then
    TMPDIR=/var/tmp # each host has a /tmp of its own
    modprobe -a bridge veth
    world=lab
else
    world=containers
fi
. tests/lib/test.sh
. tests/lib/network.sh
. tests/lib/debian_hosts.sh
. tests/lib/debian_guest.sh
page=$work/page
name=$(basename "$1" .md)

# Writes a file for each step of a page. Its first line has the host and what to do.
split() { # PAGE FOLDER
    awk -v folder="$2" -v world="$world" '
        function step(words, how,    host, word, i, is_left_out) {
            host = "host1"
            for (i = split(words, word, " "); i > 0; i--)
                if (word[i] ~ /^on=/) host = substr(word[i], 4)
                else if (word[i] ~ /^in=/) is_left_out += word[i] != "in=" world
                else if (word[i] ~ /^(skip|by=)/) is_left_out = 1
                else how = word[i]
            file = is_left_out ? "/dev/null" : sprintf("%s/%03d", folder, ++count)
            print host, how >file
        }
        inside { $0 = substr($0, indent) }
        /^```/ && inside { inside = 0; next }
        inside { print >file; next }
        { indent = match($0, /[^ ]/); sub(/^ */, "") }
        /^```sh/ { inside = 1; step(substr($0, 6), "run"); next }
        /^```/ { inside = 1; file = "/dev/null"; next }
        /^<!-- test.*: .* -->$/ {
            match($0, /: /)
            step(substr($0, 10, RSTART - 10), "hidden")
            print substr($0, RSTART + 2, length($0) - RSTART - 5) >file
        }' "$1"
}

# ---- in the lab ----

lab_prepare() {
    inner_page=$page
    mkdir -p "$work/srv" "$page/root"
    for file in "$root"/*; do
        ln -s "$page/root/${file##*/}" "$page/checkout"
    done
}

lab_boot() { # HOST
    hub_plug "$1" "10.0.0.${1#host}" && ip -n "$net-$1" route add default via 10.0.0.254 && host_processes "$1" || return
    # The checkout may be in one of the folders that each host has for itself.
    nsenter --target "$(cat "$work/init$1")" --mount bash -e -c '
        mount --bind "$2" "$1/page/root"
        for folder in /run /tmp /var/lib; do
            mkdir -p "$folder"
            mount -t tmpfs tmpfs "$folder"
        done
        mkdir -p /srv /var/log
        mount --bind "$1/srv" /srv' bash "$work" "$root"
}

# The pages are for readers, who have the real jq.
lab_login() { # HOST COMMAND
    env -u XDG_CONFIG_HOME -u XDG_DATA_HOME PATH="$page/root/build:${PATH#*/tests/lib/bin:}" \
        nsenter --target "$(cat "$work/init$1")" --pid --mount --net bash -c "$2"
}

# ---- in containers ----

containers_prepare() { # PACKAGE...
    inner_page=/page
    mkdir -p "$page"/checkout/build/{linux,guest} "$work/srv"
    tee "$work/srv/testguest.elf" "$page/checkout/build/linux/vmlinuz" <build/guest/testguest.elf >"$page/checkout/build/guest/testguest.elf"
    echo unused >"$page/checkout/build/linux/initramfs.cpio.gz"
    cp guest/linux/small.xml "$page/checkout/build/linux"
    truncate -s 1M "$page/checkout/build/linux/small.img"
    debian_hosts_prepare "$@"
}

containers_boot() { debian_host_boot "$1"; }
containers_login() { debian_host_login "$@"; }

start_guests() {
    attach_guest_programs "$work/hosts/*/run/ferry" "$work/hosts/*/tmp/host2"
}

# These guests belong to host1.
start_guests_with_debian() {
    prepare_debian_guests
    mkdir "$work/bin"
    printf '#!/bin/sh\nexec nsenter --target %s --user --mount --pid /usr/bin/ferry "$@"\n' "$(cat "$work/inithost1")" >"$work/bin/ferry"
    chmod +x "$work/bin/ferry"
    env -i PATH="$work/bin:$PATH" HOST_ROOT="/proc/$(cat "$work/inithost1")/root" HOST_DISK="$work/host1" \
        DEBIAN_GROUP="$DEBIAN_GROUP" DEBIAN_TREE="$DEBIAN_TREE" GUEST_CONTAINER="$GUEST_CONTAINER" nsenter --net="/run/netns/$net-host1" \
        python3 -S tests/lib/guest_programs.py "$build/guest/ferry-guest" "$work/guests" "$work/hosts/host1/run/ferry" &
    at_exit "kill $!"
}

# ---- the steps ----

# Exported variables last until the host's next block, as in a reader's shell.
write_script() { # HOST STEP
    cat <<END
page=$inner_page test_state=$inner_page test_count=0 await_seconds=$await_seconds LEASE=$LEASE
$(declare -f await passing test_has_timed_out test_read_clock)
$(cat tests/lib/guide_reader.sh)
[ ! -e \$page/variables-$1 ] || . \$page/variables-$1
cd \$page/checkout
set -e -o pipefail
$(sed 1d "$2" | sed -f "$page/words" | tee "$work/block")
[ \$? = 0 ] # "set -e" ignores a list with && or !
export -p >\$page/variables-$1
touch $inner_page/done-${2##*/}
END
}

run_step() { # HOST HOW STEP
    local script=$inner_page/script-${3##*/} limit="timeout $((2 * await_seconds))"
    local terminal="$limit socat -t 600 - 'SYSTEM:bash $script,pty,setsid,ctty,stderr'"
    write_script "$1" "$3" >"$page/${script##*/}"
    rm -f "$page/new" && (umask 0 && : >"$page/new") # a process in the background may still write to the old file
    case $2 in
    background)
        "${world}_login" "$1" "bash $script </dev/null >$inner_page/background 2>&1 &"
        return
        ;;
    type=*) { await grep -q "To detach from the console" "$page/new" && printf '%s\n\035q' "${2#type=}"; } | "${world}_login" "$1" "$terminal" >>"$page/new" ;;
    guest=*) sed 1d "$3" >"$work/block" && "${world}_login" "$1" "ferry exec -i ${2#guest=} -- sh -e" <"$work/block" >"$page/new" 2>&1; return ;;
    enter=*) echo "${2#enter=}" | "${world}_login" "$1" "$terminal" >>"$page/new" ;;
    *) "${world}_login" "$1" "$limit bash $script </dev/null >$inner_page/new 2>&1" ;;
    esac
    [ -e "$page/done-${3##*/}" ]
}

mkdir -p "$work/steps" "$page/checkout"
touch "$page/words"
split "$1" "$work/steps"
hub_start 10.0.0.254 && "${world}_prepare" "${@:2}" || exit
for host in $(cat "$work"/steps/* | grep -ow 'host[1-9]' | sort -u); do
    "${world}_boot" "$host" || exit
done
[ $world = lab ] || "start_guests${GUESTS:+_with_$GUESTS}"

for step in "$work"/steps/*; do
    read -r host how <"$step"
    if ! run_step "$host" "$how" "$step" </dev/null; then
        ! grep -q last_output "$work/block" || cat "$page/output" >>"$page/new"
        not_ok "$name: $(head -n 1 "$work/block")" "$(cat "$work/block")" "$(cat "$page/new")" "$(cat "$page"/{timeouts,background} 2>/dev/null)"
        [ -n "$GO_ON" ] || break
        rm -f "$page"/{timeouts,has_timed_out}
    elif [ "$how" != hidden ]; then
        ok "$name: $(sed -n '/^export PATH/d; p; q' "$work/block")"
    fi
    cp "$page/new" "$page/output"
    [ -z "$VERBOSE" ] || sed "s/^/# $SECONDS /" "$page/output"
done
finish
