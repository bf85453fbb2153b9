#!/bin/sh
# Reports what the user data did to the guest's SSH server (programs/ferry/guest/login_check.c). UUID is the machine's UUID.
BOOTING=3   # the output is the host key, if it's known
LISTENING=4 # likewise, and the guest has finished booting
NO_SERVER=5 # the output is the reason
instance=/var/lib/cloud/instances/$UUID
exec 2>/dev/null

is_listening() { grep -Eq ':0016 0+:0000 0A ' /proc/net/tcp /proc/net/tcp6; }
sshd_setting() { sshd -T | sed -n "s/^$1 //p"; }

has_booted() {
    [ -e /run/cloud-init/result.json ] || [ -e /etc/cloud/cloud-init.disabled ] || return
    [ ! -d /run/systemd/system ] || systemctl is-system-running | grep -qx -e running -e degraded
}

# A key that changed after cloud-init's last first-boot module didn't come from the user data, so ssh must reject it.
print_host_key() {
    grep -qvx -e '#cloud-config' -e '{}' "$instance/user-data.txt" || return
    files=$(sshd_setting hostkey | grep .) || files=$(ls /etc/ssh/ssh_host_*_key)
    for file in $(echo "$files" | grep ed25519) $files; do
        key=$(ssh-keygen -y -P '' -f "$file") || continue
        [ -n "$(find -L "$file" -newer "$instance/sem")" ] || echo "$key" | awk '{ printf "%s %s", $1, $2 }'
        return
    done
}

# Allows for a server that is being restarted.
is_missing() {
    for pause in 1 1 0; do
        ! is_listening && has_booted || return
        sleep $pause
    done
}

[ -d "$instance" ] || exit 0
if is_missing; then
    port=$(sshd_setting port | grep -vx 22 | head -n 1)
    if [ -n "$port" ]; then
        printf %s "its SSH server is configured for port $port, but ferry connects to port 22. Add the line 'Port 22' to the guest's sshd_config"
    else
        printf %s "the guest has booted, but nothing listens on port 22. Check whether the user data moves, disables or misconfigures sshd"
    fi
    exit $NO_SERVER
fi
is_listening || exit $BOOTING
print_host_key
has_booted || exit $BOOTING
exit $LISTENING
