#!/bin/sh
# cloud-init runs this early in each boot, from the seed. The seed adds the call of start().
# The program is copied because a clone gets another seed, and /run may forbid programs.
start() { # LOGIN_USER
    program=/usr/local/sbin/ferry-guest seed=/run/ferry-guest
    mkdir $seed 2>/dev/null || return 0 # cloud-init can run a hook twice
    mount -t iso9660 -o ro LABEL=CIDATA $seed || return
    if ! cmp -s $seed/vendor-program $program; then
        mkdir -p ${program%/*} && rm -f $program && cp $seed/vendor-program $program
    fi
    umount $seed
    chmod 755 $program
    if [ ! -d /run/systemd/system ]; then
        setsid $program "$1" </dev/null >/dev/null 2>&1 &
        return
    fi
    cat >/run/systemd/system/ferry-guest.service <<END
[Unit]
Description=Commands and files from the ferry host
DefaultDependencies=no
IgnoreOnIsolate=yes
[Service]
ExecStart=$program $1
Restart=on-failure
RestartSec=1
KillMode=process
OOMPolicy=continue
TasksMax=infinity
END
    systemctl start --no-block ferry-guest.service
}
