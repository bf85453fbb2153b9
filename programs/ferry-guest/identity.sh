#!/bin/sh
# Runs in the guest of a new clone (host/guest/guest_identity.h), with these variables:
#
#   NAME, UUID                  the host name, and the machine's UUID
#   MACHINE_ID                  the same UUID without dashes
#   CARDS                       "OLD=NEW" for each MAC address that changes
#   HOST_KEY, PUBLIC_HOST_KEY   empty: the guest makes a key
#   LOGIN_KEY                   empty: the key for `ferry ssh` stays
#   FERRY_LOGIN_USER            set by ferry-guest
#
# The user waits for this script, so it starts few programs.
#
# It's also the seed's file vendor-identity, for copies that boot. Its argument then names the function to call.
set -eu
key=/etc/ssh/ssh_host_ed25519_key
other_key=/etc/ssh/ferry_host_key # for other key types; cloud-init deletes ssh_host_*
cloud=/var/lib/cloud
applied=/var/lib/ferry-guest # has the instance-id and network-config that this disk is configured for

has() { command -v "$1" >/dev/null; }
has_systemd() { [ -d /run/systemd/system ]; }
sshd_settings() { mkdir -p /run/sshd && sshd -T 2>/dev/null; } # the directory is missing until sshd starts

set_name() {
    read -r old </proc/sys/kernel/hostname || old=$(uname -n)
    echo "$NAME" 2>/dev/null >/proc/sys/kernel/hostname || hostname "$NAME"
    echo "$NAME" >/etc/hostname
    # This runs twice because adjacent matches share the space between them.
    rename="/^127\.0\.1\.1/s/([[:space:]])$old([.[:space:]]|\$)/\1$NAME\2/g"
    [ ! -f /etc/hosts ] || [ "$old" = localhost ] || sed -Ei "$rename; $rename" /etc/hosts
}

# journalctl finds the journal by the new machine ID, and the running journald by the old one.
rename_journal() {
    [ -f /etc/machine-id ] && read -r old </etc/machine-id && [ -n "$old" ] || return 0
    for journal in /var/log/journal /run/log/journal; do
        [ -d "$journal/$old" ] && [ ! -e "$journal/$MACHINE_ID" ] || continue
        mv "$journal/$old" "$journal/$MACHINE_ID"
        ln -s "$MACHINE_ID" "$journal/$old"
    done
}

set_machine_id() {
    for file in /etc/machine-id /var/lib/dbus/machine-id; do
        [ -f $file ] && [ ! -L $file ] || continue
        # During the first boot, systemd mounts a read-only file here.
        echo "$MACHINE_ID" 2>/dev/null >$file || { umount $file && echo "$MACHINE_ID" >$file; }
    done
}

# Otherwise the next boot would take the new seed for a new machine, and run the user data again.
rename_cloud_instance() {
    # Between its stages, cloud-init needs the instance that it chose, which is the original's with manual_cache_clean.
    [ ! -e /run/cloud-init/status.json ] || [ -e /run/cloud-init/result.json ] || return 0
    [ -f $cloud/data/instance-id ] && read -r old <$cloud/data/instance-id && [ "$old" != "$UUID" ] || return 0
    [ ! -d "$cloud/instances/$old" ] || mv "$cloud/instances/$old" "$cloud/instances/$UUID"
    ln -sfn "$cloud/instances/$UUID" $cloud/instance
    echo "$UUID" >$cloud/data/instance-id
    echo "$NAME" >$cloud/data/previous-hostname
    # Before it reads the new user data, cloud-init compares these two files, and resets the hostname if they differ.
    printf '{"fqdn": "%s", "hostname": "%s"}\n' "$NAME" "$NAME" >$cloud/data/set-hostname
    [ ! -f $cloud/instance/cloud-config.txt ] || sed -Ei '/^(hostname|fqdn):/d' $cloud/instance/cloud-config.txt
    # These have the original's private host key.
    rm -f $cloud/instance/obj.pkl $cloud/instance/vendor-data.txt* $cloud/instance/vendor-cloud-config.txt
}

# Prints ssh-keygen's options for a key that sshd accepts, unless it accepts Ed25519.
other_key_type() {
    grep -iqRs '^[[:space:]]*HostKeyAlgorithms' /etc/ssh/sshd_config* /etc/crypto-policies/back-ends/opensshserver.config || return 0
    case ,$(sshd_settings | sed -n 's/^hostkeyalgorithms //p'), in
    ,, | *,ssh-ed25519,*) ;;
    *,ecdsa-sha2-nistp256,*) echo -t ecdsa -b 256 ;;
    *,ecdsa-sha2-nistp384,*) echo -t ecdsa -b 384 ;;
    *,ecdsa-sha2-nistp521,*) echo -t ecdsa -b 521 ;;
    *) echo -t rsa ;;
    esac
}

# Keeps sshd from using the original's keys. They must still exist, because `sshd -T` fails without a key.
select_host_key() {
    [ -d /etc/ssh ] || return 0
    selected=$key options=$(other_key_type)
    rm -f $other_key $other_key.pub
    if [ -n "$options" ]; then
        selected=$other_key
        # shellcheck disable=SC2086 # a list
        ssh-keygen -q $options -N '' -f $selected
        grep -q '^HostKey ' /etc/ssh/sshd_config || sed -i "1i HostKey $selected" /etc/ssh/sshd_config
    fi
    grep -EilRs '^[[:space:]]*HostKey[[:space:]=]' /etc/ssh/sshd_config /etc/ssh/sshd_config.d |
        while read -r file; do sed -Ei "s|^([[:space:]]*HostKey[[:space:]=]).*|\\1$selected|I" "$file"; done
}

set_host_key() {
    [ -d /etc/ssh ] || return 0
    rm -f /etc/ssh/ssh_host_*_key /etc/ssh/ssh_host_*_key.pub
    if [ -n "$HOST_KEY" ]; then
        (umask 077 && printf '%s\n' "$HOST_KEY" >$key)
        printf '%s\n' "$PUBLIC_HOST_KEY" >$key.pub
    elif has ssh-keygen; then
        ssh-keygen -q -t ed25519 -N '' -f $key
    fi
    ! has restorecon || restorecon $key $key.pub || :
    if [ -f /run/sshd.pid ] && read -r pid </run/sshd.pid; then
        kill -HUP "$pid" || :
    fi
}

# The original may still be using such a file, and accessing it can hang until the network is up.
is_remote() { # PATH
    for mount_point in $remote_mounts; do
        case $1 in "$mount_point"/*) return ;; esac
    done
    return 1
}

# Rules out huge files and links to /proc/kmsg, with which any account could stall this script.
may_contain_keys() { [ -f "$1" ] && [ -s "$1" ] && [ "$(stat -Lc %s "$1")" -lt 10000000 ]; }

# Calls FUNCTION for each authorized_keys file of each account, with `user` and `keys` set. The file may not exist.
for_each_key_file() { # FUNCTION
    while IFS=: read -r user _ uid _ _ home _; do
        # cloud-init may have written the default file even though sshd reads another one.
        for keys in .ssh/authorized_keys $key_patterns; do
            case $keys in *%*) keys=$(echo "$keys" | sed "s|%h|$home|g; s|%u|$user|g; s|%U|$uid|g") ;; esac
            case $keys in /*) ;; *) keys=$home/$keys ;; esac
            "$1"
        done
    done </etc/passwd
}

# Adds the original's login key to `old_keys`, and sets `login_keys` to the file that needs the new one.
# That file may be remote, in which case it ends up with both keys.
find_old_key() {
    [ "$user" = "$FERRY_LOGIN_USER" ] || { [ "$user" = root ] && ! is_remote "$keys"; } || return 0
    [ -f "$keys" ] || return 0
    found=$(! may_contain_keys "$keys" || sed -En 's|.*ssh-ed25519 ([A-Za-z0-9+/]{68}) ferry$|\1|p' "$keys")
    old_keys="$old_keys $found"
    [ "$user" = "$FERRY_LOGIN_USER" ] && [ ! -L "$keys" ] || return 0
    [ -z "$found" ] && [ -n "$login_keys" ] || login_keys=$keys
}

# The account's owner can swap the file for a link at any time, and `sed -i` would then copy the link's target into their home.
# All Ed25519 keys have the same length, so open the file once and overwrite it in place.
replace_old_key() {
    ! is_remote "$keys" && may_contain_keys "$keys" || return 0
    opened=/proc/self/fd/3 new=${LOGIN_KEY#* }
    for old in $old_keys; do
        ! is_remote "$(readlink $opened)" && grep -qs "ssh-ed25519 $old ferry\$" $opened || continue
        true 2>/dev/null 1<>$opened || continue # read-only
        sed "s|$old ferry\$|${new%% *} ferry|" $opened 1<>$opened || exit
    done 3<"$keys" || : # sshd can't use a file that root can't open
}

# cloud-init also installs the key for root, usually with options that must be kept, and the user may have copied it to any account.
set_login_key() {
    [ -n "$LOGIN_KEY" ] || return 0
    key_patterns=.ssh/authorized_keys2 old_keys='' login_keys=''
    if grep -iqRs '^[[:space:]]*AuthorizedKeysFile' /etc/ssh/sshd_config* /usr/etc/ssh/sshd_config*; then
        key_patterns=$(sshd_settings | sed -n 's/^authorizedkeysfile //p')
    fi
    remote_mounts=$(sed -En 's/^[^ ]* ([^ ]*) (autofs|nfs|cifs|smb|ceph|9p|virtiofs|fuse\.).*/\1/p' /proc/mounts)
    for_each_key_file find_old_key
    for_each_key_file replace_old_key
    [ -z "$login_keys" ] || grep -qF "$LOGIN_KEY" "$login_keys" || printf '\n%s\n' "$LOGIN_KEY" >>"$login_keys"
}

find_nic() { # MAC: sets `nic` to its directory
    for nic in /sys/class/net/*; do
        [ -e "$nic/device" ] && read -r address <"$nic/address" && [ "$address" = "$1" ] && return
    done 2>/dev/null
    return 1
}
has_lease() (find_nic "$1" && ip -4 address show dev "${nic##*/}" 2>/dev/null | grep -q 'inet .* dynamic') # a subshell preserves `nic`

files_with_mac() { # MAC [EXTRA_DIRECTORY]
    grep -rlis "$@" /etc/netplan /etc/network /etc/systemd/network /etc/NetworkManager /etc/sysconfig/network* \
        /etc/udev/rules.d /run/systemd/network /run/NetworkManager/system-connections /run/udev/rules.d
}

# Network managers match the permanent MAC address, which only a new probe of the NIC changes.
renew_nics() {
    driver=/sys/bus/virtio/drivers/virtio_net devices='' awaited=''
    for pair in $CARDS; do
        old=${pair%=*} new=${pair#*=}
        files_with_mac "$old" $applied | while read -r file; do sed -i "s/$old/$new/Ig" "$file"; done
        # After a boot, the NIC already has its new address, but udev hasn't matched it.
        find_nic "$old" || find_nic "$new" || continue
        ! has_lease "$address" || awaited="$awaited $new"
        device=$(readlink "$nic/device")
        devices="$devices ${device##*/}"
        # This also keeps the DHCP client from releasing the original's lease.
        echo "${device##*/}" >$driver/unbind
    done
    [ -n "$devices" ] || return 0
    rm -f /var/lib/dhcp/*.leases /var/lib/dhcpcd/*.lease* /var/lib/dhcpcd/duid /var/lib/NetworkManager/*.lease \
        /var/lib/NetworkManager/secret_key /var/lib/wicked/duid.xml /var/lib/wicked/lease-*
    ! has udevadm || udevadm control --reload || :
    # The DHCP client's ID comes from the machine ID, which a running manager has cached.
    managers=''
    if has_systemd; then
        managers=$(systemctl list-units --plain --no-legend --state=active systemd-networkd.service \
            NetworkManager.service networking.service wicked.service dhcpcd.service | cut -d' ' -f1)
        # shellcheck disable=SC2086 # a list
        [ -z "$managers" ] || systemctl --quiet stop $managers
    fi
    for device in $devices; do echo "$device" >$driver/bind; done
    if [ -n "$managers" ]; then
        # shellcheck disable=SC2086
        systemctl start $managers
    elif has rc-service; then
        rc-service networking restart
    fi
    for new in $awaited; do
        tries=300
        until has_lease "$new"; do
            [ $((tries -= 1)) -gt 0 ] || { echo "timed out waiting for a DHCP address on NIC $new" && exit 1; }
            sleep 0.2
        done
    done
}

set_identity() {
    set_name
    rename_journal
    set_machine_id
    select_host_key
    set_host_key # ssh_status.sh trusts the key as soon as the instance has the clone's UUID
    rename_cloud_instance
    set_login_key
    renew_nics
    # This comes last, so that a boot without cloud-init retries an interrupted change.
    [ ! -d $applied ] || echo "$UUID" >$applied/instance-id
    # The new identity must also survive a reset.
    sync -f /etc /var
}

# ---- from the seed, whose JSON files have one value per line ----

seed=${0%/*}
values_of() { sed -n "s/^ *\"$1\": \"\([^\"]*\)\".*/\1/p" "$2"; } # KEY FILE
# The configuration is JSON within a JSON string, so it's escaped twice.
vendor_setting() { printf %b "$(sed -n 's/\\\\n/\\n/g; s/.*"'"$1"'\\":\\"\([^"]*\)\\".*/\1/p' "$seed/vendor-data")"; }
seed_login_key() { sed -n 's/^ *"\(ssh-ed25519 [^ ]* ferry\)".*/\1/p' "$seed/meta-data" | tail -n 1; }
inherited_keys() { sed -n 's/^ *"#/"/p' "$seed/meta-data"; } # prints the elements of a JSON list

# Sets the variables that the host passes to a live clone.
read_seed() { # LOGIN_USER
    FERRY_LOGIN_USER=$1 UUID=$(values_of instance-id "$seed/meta-data")
    NAME=$(values_of local-hostname "$seed/meta-data") MACHINE_ID=$(echo "$UUID" | tr -d -)
    HOST_KEY=$(vendor_setting ed25519_private) PUBLIC_HOST_KEY=$(vendor_setting ed25519_public)
    LOGIN_KEY=$(seed_login_key) CARDS=''
    [ -f $applied/network-config ] || return 0
    CARDS=$(values_of macaddress "$seed/network-config" | for old in $(values_of macaddress $applied/network-config); do
        ! read -r new || echo "$old=$new"
    done)
}

# For boot hooks, to which cloud-init passes INSTANCE_ID. With manual_cache_clean, it ignores the seed and runs the original's hooks.
record_seed() {
    UUID=$(values_of instance-id "$seed/meta-data")
    [ "${INSTANCE_ID:-$UUID}" = "$UUID" ] || return 0
    : >/run/ferry-seed-applied # so that this boot skips ferry-identity.service
    ! grep -qsx "$UUID" $applied/instance-id || return 0
    mkdir -p $applied
    cat "$seed/network-config" >$applied/network-config
    echo "$UUID" >$applied/instance-id
}

# cloud-init's own replacement of the keys depends on settings such as ssh_deletekeys.
replace_host_keys() { # LOGIN_USER
    read_seed "$1"
    set_host_key
}

# For a copy's boot hook. cloud-init would add the new login key without removing the original's, and only updates the MAC addresses
# in network configuration that it manages.
complete_identity() { # LOGIN_USER
    read_seed "$1"
    record_seed
    set_login_key
    CARDS=$(for pair in $CARDS; do
        [ "${pair%=*}" = "${pair#*=}" ] || [ -z "$(files_with_mac "${pair%=*}")" ] || echo "$pair"
    done)
    renew_nics
}

# For boots in which cloud-init didn't apply the seed because it's disabled, failed or used its cache.
apply_seed() { # LOGIN_USER
    read_seed "$1"
    read -r old <$applied/instance-id && [ "$old" != "$UUID" ] || return 0
    if ! grep -q 'prepare_login [^ ]* [0-9a-f]* inherited' "$seed/vendor-data"; then
        [ -e "$cloud/instances/$UUID/sem/consume_data" ] || ! grep -qvx -e '#cloud-config' -e '{}' "$seed/user-data" ||
            touch /run/ferry-user-data-ignored # for boot_result.sh
    elif [ -d "$cloud/instances/$UUID/sem" ] && [ ! -e "$cloud/instances/$UUID/ferry-digest" ]; then
        # If cloud-init failed before the boot hooks, its later stages would apply their defaults over the original's settings.
        cp "$cloud/instances/$old"/sem/* "$cloud/instances/$UUID/sem" || :
    fi
    set_identity
}

[ $# -gt 0 ] || set -- set_identity
"$@"
