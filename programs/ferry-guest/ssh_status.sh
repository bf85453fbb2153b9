#!/bin/sh
# Reports what the user data did to the guest's SSH server (programs/ferry/guest/login_check.c). The host sets QUESTION to one of the
# functions at the end, and ARGUMENT to its argument.
BOOTING=3
BOOTED=4
FAULT=5 # the output explains why logins fail
NO_SERVER=6 # none is installed, and nothing will install one
exec 2>/dev/null

is_listening() { grep -Eq ':0016 0+:0000 0A ' /proc/net/tcp /proc/net/tcp6; }
has_program() { command -v "$1" >/dev/null; }
sshd_setting() { sshd -T | sed -n "s/^$1 //p"; }
# `cloud-init clean` leaves a dangling link.
cloud_init_is_done() { [ -e /run/cloud-init/result.json ] || [ -L /run/cloud-init/result.json ]; }

has_booted() {
    if [ -d /run/systemd/system ]; then
        systemctl is-system-running | grep -qx -e running -e degraded
    else
        cloud_init_is_done
    fi
}

fault() {
    printf %s "$*"
    exit $FAULT
}

check_server() {
    ! is_listening || return 0
    [ -d /run/systemd/system ] || [ -d /run/cloud-init ] || has_program sshd || has_program dropbear || has_program cloud-init ||
        exit $NO_SERVER
    # An unrelated service can keep systemd in the state "starting" indefinitely.
    [ "$stage" = $BOOTED ] || cloud_init_is_done || return 0
    ports=$(sshd_setting port)
    if [ -n "$ports" ] && ! echo "$ports" | grep -qx 22; then
        fault "its SSH server is configured for port $(echo "$ports" | head -n 1), but ferry connects to port 22." \
            "Add the line 'Port 22' to the guest's sshd_config"
    fi
    [ "$stage" = $BOOTING ] ||
        fault "the guest has booted, but nothing is listening on port 22. Check the sshd settings in your user data"
}

# Succeeds if the list of algorithms includes the key type, or if sshd can't report that list.
sshd_allows() { # SETTING KEY_TYPE
    algorithms=$(sshd_setting "$1" | grep .) || return 0
    echo "$algorithms" | tr , '\n' | sed 's/^rsa-sha2-[0-9]*$/ssh-rsa/' | grep -qxF "$2"
}

# Prints the login user's authorized keys.
authorized_keys() {
    home=$(getent passwd "$FERRY_LOGIN_USER" | cut -d : -f 6)
    sshd_setting authorizedkeysfile | sed "s|%h|$home|g; s|%u|$FERRY_LOGIN_USER|g" | (cd "$home" && xargs -r cat)
}

print_host_key() { # UUID
    # A new clone still has the original's key until identity.sh records its UUID or, in a guest from 0.4.0, renames the instance.
    if [ -e /var/lib/ferry-guest/instance-id ]; then
        grep -qx "$1" /var/lib/ferry-guest/instance-id || return 0
    else
        [ -d "/var/lib/cloud/instances/$1" ] || [ ! -e /var/lib/cloud/instance ] || [ ! -e /run/cloud-init/status.json ] || return 0
    fi
    files=$(sshd_setting hostkey | grep .) || files=$(ls /etc/ssh/ssh_host_*_key)
    for file in $(echo "$files" | grep ed25519) $files; do
        key=$(ssh-keygen -y -P '' -f "$file") && sshd_allows hostkeyalgorithms "${key%% *}" || continue
        echo "$key" | awk '{ printf "%s %s", $1, $2 }'
        return
    done
}

explain_failure() { # SSH_MESSAGE
    case $1 in
    *"Permission denied"* | *"authentication failures"* | *"Disconnected from"*)
        ! grep -iqx 'allow_public_ssh_keys: false' /var/lib/cloud/instance/cloud-config.txt ||
            fault "cloud-init didn't install ferry's key. Remove 'allow_public_ssh_keys: false' from the user data"
        [ "$(sshd_setting pubkeyauthentication)" != no ] ||
            fault "ferry logs in with a key, so remove 'PubkeyAuthentication no' from the guest's sshd_config"
        [ "$(sshd_setting usepam)" != no ] || ! grep -q "^$FERRY_LOGIN_USER:!" /etc/shadow ||
            fault "without PAM, sshd rejects locked accounts. Set 'UsePAM yes', or run this in the guest: usermod -p '*' $FERRY_LOGIN_USER"
        shell=$(getent passwd "$FERRY_LOGIN_USER" | cut -d : -f 7)
        [ -x "${shell:-/bin/sh}" ] || fault "the account's shell $shell isn't installed. Add it to 'packages:' in the user data"
        sshd_allows pubkeyacceptedalgorithms ssh-ed25519 ||
            fault "ferry logs in with an Ed25519 key, so add ssh-ed25519 to PubkeyAcceptedAlgorithms in the guest's sshd_config"
        ! id "$FERRY_LOGIN_USER" >/dev/null || ! sshd -t || authorized_keys | grep -q ' ferry$' ||
            fault "sshd can't find ferry's key. Check whether the user data overwrites authorized_keys or changes AuthorizedKeysFile"
        fault "if the guest only allows certain accounts, recreate the machine with --user NAME"
        ;;
    *) check_server ;;
    esac
}

stage=$BOOTING
! has_booted || stage=$BOOTED
"$QUESTION" "$ARGUMENT"
exit $stage
