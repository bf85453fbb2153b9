#!/bin/sh
# cloud-init runs this early in each boot, from the seed. The seed puts mount_shares.sh before it, and a call of start() after it.
program=/usr/local/sbin/ferry-guest shares=/usr/local/sbin/ferry-shares.sh units=/etc/systemd/system

update_file() { # SOURCE TARGET
    cmp -s "$1" "$2" || { mkdir -p "${2%/*}" && rm -f "$2" && cp "$1" "$2"; }
}

# The program is copied because a clone gets another seed, and /run may forbid programs.
install_program() { # MOUNT_POINT
    mount -t iso9660 -o ro LABEL=CIDATA "$1" || return
    update_file "$1/vendor-program" $program
    update_file "$1/vendor-shares" $shares
    sh "$1/vendor-identity" record_seed
    umount "$1"
    chmod 755 $program
}

enable_unit() { # NAME TEXT
    if [ ! -e "$units/$1" ]; then
        echo "$2" >"$units/$1"
    elif [ "$(cat "$units/$1")" != "$2" ]; then
        echo "$2" >"$units/$1" && systemctl daemon-reload
    fi
    mkdir -p $units/multi-user.target.wants
    ln -sf "$units/$1" $units/multi-user.target.wants
}

# The unit stays on the disk, so the program also starts if cloud-init is disabled later. Otherwise systemd must wait for
# this script, which may bring another program or user.
install_units() { # LOGIN_USER
    enable_unit ferry-guest.service "[Unit]
Description=ferry guest agent
DefaultDependencies=no
After=local-fs.target cloud-init.service cloud-init-network.service
IgnoreOnIsolate=yes
[Service]
ExecStart=$program $1
Restart=on-failure
RestartForceExitStatus=SIGHUP SIGINT SIGTERM
RestartSec=1
KillMode=process
OOMPolicy=continue
TasksMax=infinity"
    # The agent starts too late for settings and services that rely on memory that was added before a reboot.
    enable_unit ferry-memory.service "[Unit]
Description=Bring hot-plugged memory online
DefaultDependencies=no
ConditionVirtualization=!container
ConditionPathExists=$program
ConditionPathExists=/etc/ferry-memory-added
Before=systemd-sysctl.service sysinit.target
[Service]
Type=oneshot
TimeoutStartSec=1min
ExecStart=-$program --online-memory"
}

# In a boot without cloud-init, these units apply the identity in a copy's seed and mount the shared folders.
install_fallback_units() { # LOGIN_USER
    seed=/run/ferry-seed
    enable_unit ferry-shares.service "[Unit]
Description=Mount ferry's shared folders
DefaultDependencies=no
ConditionPathExists=!/run/cloud-init/enabled
After=local-fs.target systemd-tmpfiles-setup.service
Before=sysinit.target ferry-guest.service
[Service]
Type=oneshot
TimeoutStartSec=1min
ExecStart=/bin/sh -c '. $shares; mount_before_identity'"
    enable_unit ferry-identity.service "[Unit]
Description=Apply the new identity of a copied ferry machine
ConditionPathExists=!/run/ferry-seed-applied
After=network.target cloud-init-local.service cloud-init.service cloud-init-network.service
Before=ferry-guest.service ssh.service sshd.service cloud-config.service cloud-final.service
[Service]
Type=oneshot
TimeoutStartSec=5min
ExecCondition=/bin/sh -c 'mkdir -p $seed && mount -t iso9660 -o ro LABEL=CIDATA $seed && test -e $seed/vendor-identity'
ExecStart=/bin/sh $seed/vendor-identity apply_seed $1
ExecStopPost=-/bin/umount $seed
ExecStopPost=-/bin/sh -c '. $shares; mount_after_identity'"
}

# The folders are mounted after the agent's files are written, and before it accepts commands.
start() { # LOGIN_USER
    mkdir /run/ferry-guest 2>/dev/null || return 0 # cloud-init can run a hook twice
    if ! install_program /run/ferry-guest; then
        mount_shares
        return 1
    elif [ -d /run/systemd/system ]; then
        install_units "$1"
        install_fallback_units "$1"
        # With manual_cache_clean, cloud-init ignores a copy's seed, so ferry-identity.service installs the keys later.
        if [ -e /run/ferry-seed-applied ]; then mount_shares; else mount_before_identity; fi
        systemctl start --no-block --job-mode=ignore-dependencies ferry-guest.service
    else
        mount_shares
        setsid $program "$1" </dev/null >/dev/null 2>&1 &
    fi
}
