#!/bin/sh
# cloud-init runs this early in each boot, before it creates users. The seed adds the call of prepare_login().

# Whoever has the console also has the disk, so the console needs no password.
log_in_at_console() { # USER
    mkdir -p /run/systemd/system/serial-getty@.service.d
    cat >/run/systemd/system/serial-getty@.service.d/login.conf <<END
[Service]
ExecStart=
ExecStart=-/sbin/agetty --autologin $1 --keep-baud 115200,57600,38400,9600 %I \$TERM
END
    systemctl daemon-reload
}

# Arch holds sshd and cloud-init back until an NTP server has answered. The clock comes from the host anyway.
skip_wait_for_ntp() {
    [ ! -L /etc/systemd/system/sysinit.target.wants/systemd-time-wait-sync.service ] ||
        systemctl --no-block stop systemd-time-wait-sync.service
}

# cloud-init locks accounts, and an sshd without PAM, such as Alpine's, then refuses keys too. No password matches the hash "*".
keep_account_unlocked() { # USER
    set -- "$1" /etc/ssh/sshd_config /usr/etc/ssh/sshd_config
    [ -e "$2" ] || [ -e "$3" ] || return 0
    ! grep -Eiqrs '^[[:space:]]*UsePAM[[:space:]]+yes' "$2" "$2.d" "$3" "$3.d" || return 0
    ! grep -qs '^system_info:' /run/cloud-init/cloud.cfg || return 0
    case $(grep "^$1:" /etc/shadow) in
    '') settings='lock_passwd: false, passwd: "*"' ;;
    "$1:*:"* | "$1:!*:"*) settings='lock_passwd: false' ;;
    *) return 0 ;; # a real password, or an empty one, must stay locked
    esac
    printf '\nsystem_info: {default_user: {%s}}\n' "$settings" >>/run/cloud-init/cloud.cfg
}

# The seed names the user's primary group, which cloud-init creates only together with the image's other groups.
add_primary_group() { # USER
    grep -q "^$1:" /etc/passwd /etc/group || grep -qs '^  *groups:' /etc/cloud/cloud.cfg /etc/cloud/cloud.cfg.d/*.cfg ||
        groupadd "$1" || addgroup "$1"
}

prepare_login() { # USER
    keep_account_unlocked "$1"
    add_primary_group "$1"
    [ -d /run/systemd/system ] || return 0
    skip_wait_for_ntp
    log_in_at_console "$1"
}
