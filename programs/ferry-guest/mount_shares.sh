#!/bin/sh
# cloud-init runs this early in each boot. Its own `mounts` mistakes a tag for the name of a missing disk.
# start.sh calls mount_shares(). If the machine has no guest agent, the seed calls it directly. For boots without cloud-init, start.sh
# installs this file along with units that call mount_before_identity() and mount_after_identity().
#
# boot_result.sh also uses the functions here, and these files in the state directory:
#   pending   the folders that can only be mounted once the login keys are installed; ferry-guest waits while this exists
#   failed    the tag of each folder that couldn't be mounted, and the reason
#   hidden    files that were written below a pending folder's mount point
state=/run/ferry-shares
smbios=/sys/firmware/dmi/tables/DMI

# Prints the tag and the mount point of each folder that the machine has in this boot (vmm/boot/smbios_tables.h). Fails if there is none.
list_shares() {
    grep -qsF io.ferry.share: $smbios && tr '\0' '\n' <$smbios | LC_ALL=C grep -ao 'io\.ferry\.share:.*' | cut -d : -f 2-
}

# Calls the function with each tag and mount point. A folder comes before those inside it.
each_share() { # FUNCTION <LIST
    LC_ALL=C sort -t ' ' -k 2 | while IFS= read -r line; do "$1" "${line%% *}" "${line#* }"; done
}

is_within() { # PATH DIRECTORY
    case $1/ in "${2%/}/"*) true ;; *) false ;; esac
}

# BusyBox doesn't support -m, and may print the path even though it fails.
resolve() { # PATH
    resolved=$(realpath -m "$1" 2>/dev/null) || resolved=$1
    printf '%s\n' "$resolved"
}

# In some distributions, /home and /root are symbolic links. Other paths aren't resolved, because that could trigger an automount.
list_accounts() {
    sed "s|:/home/|:$(resolve /home)/|; s|:/root:|:$(resolve /root):|" /etc/passwd
}

# Prints the home directories of root, the regular users and the accounts in the user data. An account may not exist yet, so if the
# path is in /home/NAME, that directory counts too.
list_homes() { # PATH
    base=$(resolve /home)
    resolve /root
    list_accounts | awk -F : '$3 >= 1000 && $3 < 60000 && $6 ~ /^\/./ { print $6 }'
    sed -n 's|^[ -]*homedir: \(/.\)|\1|p' /var/lib/cloud/instance/cloud-config.txt 2>/dev/null
    name=${1#"$base"}/any name=${name#/}
    ! is_within "$1" "$base" || printf '%s\n' "$base/${name%%/*}"
}

is_in_home() { # PATH
    list_homes "$1" | while IFS= read -r home; do ! is_within "$1" "$home" || echo yes; done | grep -q yes
}

contains_home() { # PATH
    list_homes "$1" | while IFS= read -r home; do ! is_within "$home" "$1" || echo yes; done | grep -q yes
}

# New directories below a home directory belong to its owner.
make_mount_point() { # PATH
    [ ! -d "$1" ] || return 0
    if is_in_home "${1%/*}"; then
        make_mount_point "${1%/*}" && mkdir -p "$1" && chown "$(stat -c %u:%g "${1%/*}")" "$1"
    else
        mkdir -p "$1"
    fi
}

# /proc/mounts also lists a folder that a later mount has hidden.
is_mounted() { # TAG PATH
    grep -q "^$1 .* virtiofs " /proc/mounts && [ "$(stat -c %d "$2/." 2>/dev/null)" != "$(stat -c %d "$2/.." 2>/dev/null)" ]
}

record_failure() { # TAG PATH REASON
    printf '%s %s: %s\n' "$1" "$2" "$3" >>$state/failed
    logger -p user.err -t ferry "cannot mount the shared folder at $2: $3" 2>/dev/null || :
}

make_read_only() { # PATH
    [ -d "$1" ] && { [ ! -w "$1" ] || { mount -o rbind "$1" "$1" && mount -o remount,bind,ro "$1"; }; }
}

# /etc/fstab may have mounted the folder already. If it can't be mounted, the mount point becomes read-only, so that programs get
# an error instead of writing to the guest's disk.
mount_or_block() { # TAG PATH
    error=$({ make_mount_point "$2" && mount -t virtiofs "$1" "$2"; } 2>&1) || is_mounted "$1" "$2" || {
        effect=$(! make_read_only "$2" || echo " (the mount point was made read-only)")
        record_failure "$1" "$2" "$(printf %s "$error" | head -n 1)$effect"
    }
}

# ---- folders that hide the keys for logins ----

hides_keys() { # PATH
    [ "${1##*/}" = .ssh ] || contains_home "$1"
}

# This must happen before the SSH server starts.
accept_copied_keys() {
    [ ! -d /etc/ssh/sshd_config.d ] ||
        echo "AuthorizedKeysFile .ssh/authorized_keys .ssh/authorized_keys2 $state/keys/%u" >/etc/ssh/sshd_config.d/90-ferry-shares.conf
}

# If an outer folder is mounted already, the keys there are the host's, and the guest's have been copied.
copy_keys_below() { # PATH
    install -d -m 755 $state/keys
    list_accounts | while IFS=: read -r user _ _ _ _ home _; do
        keys=$home/.ssh/authorized_keys
        [ ! -e "$state/keys/$user" ] || continue
        ! is_within "$keys" "$1" || [ ! -f "$keys" ] || cp -aL "$keys" "$state/keys/$user"
    done
}

# ---- one folder ----

hides_agent() { # PATH
    [ -e /usr/local/sbin/ferry-guest ] && is_within "$(realpath /usr/local/sbin)" "$1"
}

mount_share() { # TAG PATH
    path=$(resolve "$2")
    if hides_keys "$path"; then
        accept_copied_keys
        copy_keys_below "$path"
    fi
    if [ "$path" = /tmp ] || [ "$path" = /var/tmp ]; then
        record_failure "$1" "$path" "not mounted, because the guest cleans this directory automatically and would delete your files"
    elif hides_agent "$path"; then
        record_failure "$1" "$path" "not mounted, because it would hide the guest agent in /usr/local/sbin"
    else
        mount_or_block "$1" "$path"
    fi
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
mount_or_defer() { # TAG PATH
    path=$(resolve "$2")
    if hides_keys "$path"; then
        accept_copied_keys
    elif ! is_in_home "$path" && ! is_within /etc/ssh "$path" && ! is_within /etc/systemd/system "$path"; then
        mount_share "$1" "$path"
        return
    fi
    printf '%s %s\n' "$1" "$path" >>$state/pending
}

# The search runs in the background so that it doesn't delay the mount. It starts inside the directory, so it still sees the guest's
# files after the folder is mounted over them. Files that useradd copied from /etc/skel aren't worth a warning.
list_new_files() ( # TAG PATH
    ! is_mounted "$1" "$2" && cd "$2" 2>/dev/null || exit 0
    timeout 5 find . -xdev -type f -newer $state/started ! -name authorized_keys 2>/dev/null | while IFS= read -r file; do
        cmp -s "$file" "/etc/skel/${file##*/}" || printf '%s\n' "$2${file#.}"
    done | head -n 5 >>$state/hidden &
)

# Calls the function for each folder. Only the first call in a boot does anything, because cloud-init can run a hook twice.
first_pass() { # FUNCTION
    list_shares >/dev/null && mkdir -m 755 $state 2>/dev/null || return 0
    : >$state/started
    list_shares | each_share "$1"
}

# Mounts the pending folders, or waits for the process that's already doing so. If that process is killed, this one takes over.
second_pass() {
    [ -e $state/pending ] || return 0
    {
        flock 9
        [ -e $state/pending ] || return 0
        each_share list_new_files <$state/pending >>$state/log 2>&1
        each_share mount_share <$state/pending
        rm $state/pending
    } 9<$state
}

mount_shares() {
    if has_keys; then first_pass mount_share; else first_pass mount_or_defer; fi
    [ -e $state/pending ] || return 0
    { await_keys && second_pass; } </dev/null >>$state/log 2>&1 &
}

# Fails in a copy's first boot, or if the seed can't be read.
has_own_identity() {
    seed=/run/ferry-seed
    mkdir -p $seed && mount -t iso9660 -o ro LABEL=CIDATA $seed || return
    matches=$(grep -sFf /var/lib/ferry-guest/instance-id $seed/meta-data)
    umount $seed
    [ -n "$matches" ]
}

# If cloud-init doesn't apply the seed, ferry-identity.service installs a copy's keys. These functions run before and after that service.
mount_before_identity() {
    list_shares >/dev/null || return 0
    if has_own_identity; then first_pass mount_share; else first_pass mount_or_defer; fi
}
mount_after_identity() {
    first_pass mount_share
    second_pass
}
