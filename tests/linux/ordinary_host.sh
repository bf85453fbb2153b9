#!/bin/bash
# test: check lab limit=1200
# test[trixie]: soak lab limit=1800 SUITE=trixie
# On an ordinary Debian, root and a user log in, start machines with all helpers, and log out. Then the host reboots.
. tests/lib/ordinary_host.sh

idle="$GUEST --memory 32M --append test=power"
pid_of() { ferry ps --format json | jq --arg name "$1" '.[] | select(.name == $name) | .pid'; }
group_of() { sed -n 's/^0:://p' "/proc/$1/cgroup"; }
scope_of() { group_of "$(pid_of "$1")" | grep -o '.*\.scope'; }
in_folder() { grep -qs "$2" "/srv/$1/folder/file"; }
in_qcow2() { qemu-img convert -U -O raw "/srv/$1/disk.qcow2" "$work/copy" && grep -qa "$2" "$work/copy"; }

# A guest with a service that saves its state a moment after the power button.
start_linux() {
    mkdir -p "/srv/$1/folder"
    qemu-img create -q -f qcow2 "/srv/$1/disk.qcow2" 1M
    cat >"/srv/$1/folder/service" <<'END'
save() { for to in /dev/vda /mnt/file; do echo "$1" | dd of=$to bs=4k seek=$2 conv=sync,notrunc,fsync; done; }
mkfifo /tmp/button
printf '#!/bin/sh\necho >/tmp/button\n' >/etc/acpi/PWRF/00000080
save "first words from $(ip -o -4 address show eth0)" 0
read -r _ </tmp/button
sleep 2
save "last words" 1
END
    chown -R "$1" "/srv/$1"
    local command
    command=$(echo 'mount -t virtiofs share0 /mnt && cp /mnt/service /tmp && . /tmp/service' | base64 -w0)
    login "$1" "cd /srv/$1 && ferry run /srv/vmlinuz --initrd /srv/initramfs.cpio.gz --memory 160M --cpus 1 --name db --detach \
        --net user --disk disk.qcow2 --share folder --append 'console=ttyS0 quiet ferry.ip=dhcp ferry.mode=cmd64=$command'"
}

check_doctor() {
    for user in root anna; do
        says "doctor tries the helpers of $user" 0 "*ok *default network*ok *qcow2 disks*ok *shared folders*ok *result*" \
            login $user ferry doctor
    done
    # AppArmor 4 has the rule "userns".
    if [ -e /etc/apparmor.d/abi/4.0 ]; then
        check "ferry's AppArmor profile loads" sh -c '/usr/share/ferry/apparmor/enable && aa-status | grep ferry-machine'
    else
        check "an older AppArmor gets no profile" sh -c '/usr/share/ferry/apparmor/enable && test ! -e /etc/apparmor.d/ferry'
    fi
}

check_weights() {
    qemu-img create -q -f qcow2 /srv/weighted.qcow2 1M
    local weighted="--disk /srv/weighted.qcow2 --cpu-backend cgroup2 --cpu-weight 300 --cpu-cap 50%" scope
    says "a machine in the foreground of a delegated scope has control groups, in spite of its helper" 0 "*result=pass*" \
        login root "systemd-run --quiet --scope -p Delegate=yes ferry run $GUEST --memory 32M --append test=hello $weighted"
    require "so has a machine in the background" login root "ferry run $idle --name auto -d --restart unless-stopped $weighted"
    check "which can be restarted from a login" login root ferry restart auto
    scope=/sys/fs/cgroup$(scope_of auto)
    says "its scope has its weight" 0 300 cat "$scope/cpu.weight"
    says "it has its cap" 0 "10000 20000" cat "$scope/ferry-$(pid_of auto)/cpu.max"
    check "the weight changes" ferry set auto --cpu-weight 70
    systemctl daemon-reload
    says "and systemd keeps it" 0 70 cat "$scope/cpu.weight"
}

check_pending_mounts() {
    systemctl stop remote-fs.target
    systemd-run --quiet --no-block --unit slow-mount -p Type=oneshot -p Before=remote-fs.target sleep infinity
    systemctl start --no-block remote-fs.target
    says "remote-fs.target is pending" 0 "*remote-fs.target *start *waiting*" systemctl list-jobs
    says "a machine starts regardless" 0 early ferry run $idle --name early -d
    says "and stops before the remote mounts" 0 "*remote-fs.target*" systemctl show -p After "$(basename "$(scope_of early)")"
    ferry rm --force early >/dev/null
    systemctl stop slow-mount
    systemctl reset-failed
}

before_reboot() {
    check_doctor
    check_weights
    check_pending_mounts
    mkdir /srv/storage
    require "a named network" ferry net create lan
    require "a machine on it, and on other storage" ferry run $idle --name late -d --restart on-boot --net lan \
        --disk /srv/storage/disk,size=1M
    for user in root anna; do
        says "$user starts Linux" 0 db start_linux $user
        require "which gets an address, and writes" await in_folder $user "first words.*inet 10\."
    done
    says "root's machine has a scope" 0 "/machine.slice/ferry-machine-db-*.scope" scope_of db
    says "with its helpers" 0 "*qemu-nbd*" ps -o comm= -p "$(paste -sd , "/sys/fs/cgroup$(scope_of db)/cgroup.procs")"
    says "anna's stays in her session, because she doesn't linger" 0 "*/session-*.scope" group_of "$(pgrep -u anna -x ferry)"

    cp /usr/libexec/ferry/ferry-machine{,.new} && mv /usr/libexec/ferry/ferry-machine{.new,}
    says "after an upgrade, ps shows the old program" 0 "*db *(old)*" ferry ps
    for user in root anna; do check "$user pauses the guest" login $user ferry pause db; done
    mv /srv/storage /srv/unmounted
    reboot_host
}

runs() { ferry ps | grep "^$1 *running"; }

has_logged() { runuser -u "$1" -- ferry logs "$2" | grep "$3"; } # USER MACHINE TEXT

# systemd can neither list the control groups of single vCPUs, nor signal KVM's kernel thread as a user.
check_scopes_stop() {
    require "a machine with a weight for one vCPU" ferry run $idle --name uneven -d --cpu-weight 0=500
    for name in late uneven; do
        await has_logged root $name "power ready"
        check "systemd stops the scope of $name" systemctl stop "$(basename "$(scope_of $name)")"
        check "whose guest shuts down" await has_logged root $name "power presses=1"
    done
    has_no_stopper() { [ -z "$(systemctl list-units --all --no-legend 'ferry-stop-uneven-*')" ]; }
    check "no unit of that machine stays" await has_no_stopper
    loginctl enable-linger anna
    require "a user who lingers starts a machine" login anna "ferry run $idle --name hers -d"
    await has_logged anna hers "power ready"
    local pid
    pid=$(runuser -u anna -- ferry ps --format json | jq '.[0].pid')
    kill -STOP "$pid" # her guest is slow
    check "her service manager stops, as at a reboot" systemctl stop --no-block "user@$(id -u anna)"
    sleep 10
    require "which waits for the machine" kill -CONT "$pid"
    check "until her guest has shut down" await has_logged anna hers "power presses=1"
    has_stopped() { [ "$(systemctl is-active "user@$(id -u anna)")" = inactive ]; }
    check "and then ends" await has_stopped
}

after_reboot() {
    for user in root anna; do
        invariant "the last write of $user's guest is on its qcow2 disk" in_qcow2 $user "last words"
        invariant "and in its shared folder" in_folder $user "last words"
    done
    check "the machine with a restart policy is back" runs auto
    says "in a scope" 0 "/machine.slice/ferry-machine-auto-*.scope" scope_of auto
    explains() { ferry ps -a | grep "late failed to start: .*/srv/storage/disk"; }
    check "ps says why the other one isn't" await explains
    mv /srv/unmounted /srv/storage
    check "it starts when its storage has come" await runs late
    says "what it has started for its network has scopes of its own" 0 "*ferry-dns-lan-*ferry-firewall-*" \
        systemctl list-units 'ferry-*.scope'
    check "a machine without a weight gets one" ferry set late --cpu-weight 400
    says "and so does its scope" 0 400 cat "/sys/fs/cgroup$(scope_of late)/cpu.weight"
    check_scopes_stop
    says "no unit has failed" 0 "" systemctl --failed --no-legend
    passing || journalctl --boot -1 --lines 60 --no-pager | sed 's/^/# /'
}

if [ "$LAB_BOOT" = 1 ]; then before_reboot; else after_reboot; fi
finish
