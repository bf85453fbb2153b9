#!/bin/sh
# cloud-init runs this early in each boot. Its own `mounts` mistakes a tag for the name of a missing disk.
# The seed adds each_share(), which calls its argument with each tag and mount point, and the call of mount_shares().

# New directories below a home directory belong to its owner.
make_mount_point() { # PATH
    [ ! -d "$1" ] || return 0
    case $1 in
    /home/*/*) make_mount_point "${1%/*}" && mkdir -p "$1" && chown "$(stat -c %u:%g "${1%/*}")" "$1" ;;
    *) mkdir -p "$1" ;;
    esac
}

mount_share() { # TAG PATH
    make_mount_point "$2"
    mountpoint -q "$2" || mount -t virtiofs "$1" "$2"
}

# useradd would leave a home directory that exists already to root, and without a .profile.
mount_unless_home_is_missing() { # TAG PATH
    below=${2#/home/}
    case $2 in /home/*/?*) [ -d "/home/${below%%/*}" ] || { postponed=yes && return; } ;; esac
    mount_share "$@"
}

# cloud-init's module "ssh" comes after the users, and before the SSH server and the user's scripts.
users_exist() { [ -e /var/lib/cloud/instance/sem/config_ssh ] || [ -e /run/cloud-init/result.json ]; }

mount_shares() {
    postponed=''
    each_share mount_unless_home_is_missing
    [ -n "$postponed" ] && mkdir /run/ferry-shares 2>/dev/null || return 0 # cloud-init can run a hook twice
    {
        until users_exist; do sleep 0.1; done
        each_share mount_share
    } </dev/null >/run/ferry-shares/log 2>&1 &
}
