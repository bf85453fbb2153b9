#!/bin/sh
# cloud-init runs this early in each boot. Its own `mounts` mistakes a tag for the name of a missing disk.
# start.sh calls mount_shares(). If the machine has no guest agent, the seed calls it directly.
# boot_result.sh uses these functions, too, and reads `pending` and `failed` in this directory. ferry-guest waits while `pending` exists.
state=/run/ferry-shares
smbios=/sys/firmware/dmi/tables/DMI

# Prints the tag and the mount point of each folder that the machine has in this boot (vmm/boot/smbios_tables.h). Fails if there is none.
list_shares() {
    grep -qsF io.ferry.share: $smbios && tr '\0' '\n' <$smbios | LC_ALL=C grep -ao 'io\.ferry\.share:.*' | cut -d : -f 2-
}

# Calls the function with each tag and mount point. A folder comes before those inside it.
each_share() { # FUNCTION
    list_shares | LC_ALL=C sort -t ' ' -k 2 | while IFS= read -r line; do "$1" "${line%% *}" "${line#* }"; done
}

# New directories below a home directory belong to its owner.
make_mount_point() { # PATH
    [ ! -d "$1" ] || return 0
    case $1 in
    /home/*/*) make_mount_point "${1%/*}" && mkdir -p "$1" && chown "$(stat -c %u:%g "${1%/*}")" "$1" ;;
    *) mkdir -p "$1" ;;
    esac
}

# /proc/mounts also lists a folder that a later mount has hidden.
is_mounted() { # TAG PATH
    grep -q "^$1 .* virtiofs " /proc/mounts && [ "$(stat -c %d "$2/." 2>/dev/null)" != "$(stat -c %d "$2/.." 2>/dev/null)" ]
}

# /etc/fstab may have mounted the folder already.
mount_share() { # TAG PATH
    error=$({ make_mount_point "$2" && mount -t virtiofs "$1" "$2"; } 2>&1) || is_mounted "$1" "$2" ||
        printf '%s %s: %s\n' "$1" "$2" "$(printf %s "$error" | head -n 1)" >>$state/failed
}

# ---- folders that hide the keys for logins ----

hides_keys() { # PATH
    case $1 in
    /root | /home | */.ssh) true ;;
    /home/*/*) false ;;
    /home/*) true ;;
    *) false ;;
    esac
}

# This must happen before the SSH server starts.
accept_copied_keys() {
    [ ! -d /etc/ssh/sshd_config.d ] ||
        echo "AuthorizedKeysFile .ssh/authorized_keys .ssh/authorized_keys2 $state/keys/%u" >/etc/ssh/sshd_config.d/90-ferry-shares.conf
}

# If an outer folder is mounted already, the keys there are the host's, and the guest's have been copied.
copy_keys_below() { # PATH
    install -d -m 755 $state/keys
    while IFS=: read -r user _ _ _ _ home _; do
        keys=$home/.ssh/authorized_keys
        [ ! -e "$state/keys/$user" ] || continue
        case $keys in "$1"/*) [ ! -f "$keys" ] || cp -aL "$keys" "$state/keys/$user" ;; esac
    done </etc/passwd
}

# ---- the order ----

# cloud-init's module "ssh" comes after the users, and before the SSH server and the user's scripts. Its mark appears when it starts.
has_keys() {
    [ -e /var/lib/cloud/instance/sem/config_ssh ] || [ -e /run/cloud-init/result.json ]
}
await_keys() {
    until has_keys && ! grep -qs '"stage": "init' /run/cloud-init/status.json; do sleep 0.1; done
}

# In the first boot, cloud-init would write its keys into the host's folder, which may be the user's own ~/.ssh. And useradd would
# leave a home directory that exists already to root, and without a .profile. systemd has yet to load the guest agent's unit.
must_wait() { # PATH
    [ "$is_first_boot" ] || return
    case $1/ in /root/* | /home/* | */.ssh/ | /etc/ | /etc/ssh/ | /etc/systemd/ | /etc/systemd/system/) true ;; *) false ;; esac
}

hides_agent() { # PATH
    [ -e /usr/local/sbin/ferry-guest ] && case $(realpath /usr/local/sbin) in "$1" | "$1"/*) true ;; *) false ;; esac
}

mount_in_turn() { # TAG PATH
    path=$(realpath -m "$2" 2>/dev/null) || path=$2
    ! hides_keys "$path" || accept_copied_keys
    if must_wait "$path"; then its_turn=late; else its_turn=early; fi
    [ $its_turn = early ] || : >$state/pending
    [ $its_turn = "$turn" ] || return 0
    ! hides_keys "$path" || copy_keys_below "$path"
    if [ "$path" = /tmp ] || [ "$path" = /var/tmp ]; then
        echo "$1 $path: not mounted, because the guest cleans this directory automatically and would delete your files" >>$state/failed
    elif hides_agent "$path"; then
        echo "$1 $path: not mounted, because it would hide the guest agent in /usr/local/sbin" >>$state/failed
    else
        mount_share "$1" "$path"
    fi
}

mount_shares() {
    list_shares >/dev/null || return 0
    mkdir -m 755 $state 2>/dev/null || return 0 # cloud-init can run a hook twice
    is_first_boot=$(has_keys || echo yes) turn=early
    each_share mount_in_turn
    [ -e $state/pending ] || return 0
    {
        await_keys
        turn=late
        each_share mount_in_turn
        rm $state/pending
    } </dev/null >$state/log 2>&1 &
}
