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
set -eu

has() { command -v "$1" >/dev/null; }
has_systemd() { [ -d /run/systemd/system ]; }

set_name() {
    read -r old </proc/sys/kernel/hostname || old=$(uname -n)
    echo "$NAME" >/proc/sys/kernel/hostname
    echo "$NAME" >/etc/hostname
    [ ! -f /etc/hosts ] || [ "$old" = localhost ] || sed -i "/^127\.0\.1\.1/s/$old/$NAME/g" /etc/hosts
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
    cloud=/var/lib/cloud
    [ -f $cloud/data/instance-id ] && read -r old <$cloud/data/instance-id && [ "$old" != "$UUID" ] || return 0
    mv "$cloud/instances/$old" "$cloud/instances/$UUID"
    ln -sfn "$cloud/instances/$UUID" $cloud/instance
    echo "$UUID" >$cloud/data/instance-id
    echo "$NAME" >$cloud/data/previous-hostname
    # These have the original's private host key.
    rm -f $cloud/instance/obj.pkl $cloud/instance/vendor-data.txt* $cloud/instance/vendor-cloud-config.txt
}

set_host_key() {
    key=/etc/ssh/ssh_host_ed25519_key
    [ -d /etc/ssh ] || return 0
    rm -f /etc/ssh/ssh_host_*_key /etc/ssh/ssh_host_*_key.pub
    if [ -n "$HOST_KEY" ]; then
        (umask 077 && printf '%s\n' "$HOST_KEY" >$key)
        printf '%s\n' "$PUBLIC_HOST_KEY" >$key.pub
    elif has ssh-keygen; then
        ssh-keygen -q -t ed25519 -N '' -f $key
    fi
    grep -EilRs '^[[:space:]]*HostKey[[:space:]=]' /etc/ssh/sshd_config /etc/ssh/sshd_config.d |
        while read -r file; do sed -Ei "s|^([[:space:]]*HostKey[[:space:]=]).*|\\1$key|I" "$file"; done
    ! has restorecon || restorecon $key $key.pub || :
    if [ -f /run/sshd.pid ] && read -r pid </run/sshd.pid; then
        kill -HUP "$pid" || :
    fi
}

find_authorized_keys() { # USER HOME: sets `keys` to the file that contains the original's login key
    keys=$2/.ssh/authorized_keys
    ! grep -qs ' ferry$' "$keys" || return 0
    for file in $(sshd -T 2>/dev/null | sed -n "s|%h|$2|g; s|%u|$1|g; s/^authorizedkeysfile //p"); do
        case $file in /*) ;; *) file=$2/$file ;; esac
        ! grep -qs ' ferry$' "$file" || keys=$file
    done
}

set_login_key() {
    while IFS=: read -r user _ _ _ _ home _; do
        [ "$user" = "$FERRY_LOGIN_USER" ] || continue
        find_authorized_keys "$user" "$home"
        [ -f "$keys" ] && [ ! -L "$keys" ] || continue
        others=$(sed '/^ssh-ed25519 [^ ]* ferry$/d' "$keys")
        printf '%s\n' "$others" "$LOGIN_KEY" >"$keys"
    done </etc/passwd
}

find_card() { # MAC: sets `card` to its directory
    for card in /sys/class/net/*; do
        [ -e "$card/device" ] && read -r address <"$card/address" && [ "$address" = "$1" ] && return
    done 2>/dev/null
    return 1
}
has_lease() { find_card "$1" && ip -4 address show dev "${card##*/}" 2>/dev/null | grep -q 'inet .* dynamic'; }

# Network managers match the permanent MAC address, which only a new probe of the card changes.
renew_cards() {
    driver=/sys/bus/virtio/drivers/virtio_net devices='' awaited=''
    for pair in $CARDS; do
        old=${pair%=*} new=${pair#*=}
        grep -rlis "$old" /etc/netplan /etc/network /etc/systemd/network /etc/NetworkManager /etc/sysconfig/network* \
            /etc/udev/rules.d /run/systemd/network /run/NetworkManager/system-connections /run/udev/rules.d |
            while read -r file; do sed -i "s/$old/$new/Ig" "$file"; done
        find_card "$old" || continue
        ! has_lease "$old" || awaited="$awaited $new"
        device=$(readlink "$card/device")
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
            [ $((tries -= 1)) -gt 0 ] || { echo "the card $new gets no address by DHCP" && exit 1; }
            sleep 0.2
        done
    done
}

set_name
rename_journal
set_machine_id
set_host_key # ssh_status.sh trusts the key as soon as the instance has the clone's UUID
rename_cloud_instance
[ -z "$LOGIN_KEY" ] || set_login_key
renew_cards
# The new identity must also survive a reset.
sync -f /etc /var
