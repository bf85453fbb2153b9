#!/bin/sh
# cloud-init runs this early in each boot, before it creates users. The seed adds the call of prepare_login().
# In a copy, inherit_user_data.py first calls resume_user_data() and drop_inherited_identity().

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

# ---- accounts in the user data ----

# cloud-init has already unpacked, rendered and merged the user data into this file.
instance=/var/lib/cloud/instance
user_config=$instance/cloud-config.txt
accounts_done=$instance/sem/config_users_groups

# Runs the script on standard input with cloud-init's interpreter, which has a YAML parser.
run_python() { # ARGUMENT...
    python=$(sed -n '1s/^#!\(.*python.*\)/\1/p' "$(command -v cloud-init)")
    ${python:-python3} - "$@"
}

# Shared folders belong to UID and GID 1000, but cloud-init creates the login user last. Creating that user here would bypass the
# user data's mounts and /etc/skel, so temporary wrappers keep both IDs free instead. They don't interfere with explicit IDs.
reserve_ids() { # USER
    [ ! -e $accounts_done ] || return 0
    ! grep -q "^$1:" /etc/passwd && grep -Eqs '^(users|groups|bootcmd):' $user_config || return 0
    [ ! -e /usr/local/sbin/useradd ] && [ ! -e /usr/local/sbin/groupadd ] && mkdir -p /usr/local/sbin || return 0
    # The displaced accounts must not collide with IDs that the user data assigns later.
    highest=$(grep -Eo '([ug]id|-[ug])[^0-9a-z]*10[0-9]{2}([^0-9]|$)' $user_config | tr -cd '0-9\n' | sort | tail -n 1)
    for tool in useradd groupadd; do
        real=$(command -v $tool) || continue
        printf '#!/bin/sh\nlogin=%s real=%s first=%s\n' "$1" "$real" $((${highest:-1000} + 1)) >/usr/local/sbin/$tool
        cat >>/usr/local/sbin/$tool <<'END'
# ferry reserves ID 1000 for the login user during the first boot. This file deletes itself afterwards.
name='' previous=''
for argument; do
    case $previous in
    -*[gGc] | --gid | --groups | --comment) ;;
    *) [ "$argument" != "$login" ] || name=$login ;;
    esac
    previous=$argument
done
if [ "${0##*/} $name" = "useradd $login" ] || grep -q "^$login:" /etc/passwd || [ -e /var/lib/cloud/instance/boot-finished ]; then
    rm -f /usr/local/sbin/useradd /usr/local/sbin/groupadd
fi
case $0 in
*useradd) kind=u database=passwd ;;
*) kind=g database=group ;;
esac
if printf '%s\n' "$@" | grep -Eq "^(--${kind}id|--system|--key|--defaults|-[a-zA-Z]*[${kind}rKD])"; then
    exec "$real" "$@"
elif [ "$name" = "$login" ] && ! getent $database 1000 >/dev/null; then
    exec "$real" "$@" -$kind 1000
elif grep -Eqs '^UID_MIN[[:space:]]+1000$' /etc/login.defs /usr/etc/login.defs; then
    exec "$real" -K UID_MIN=$first -K GID_MIN=$first "$@"
fi
exec "$real" "$@"
END
        chmod 755 /usr/local/sbin/$tool
    done
}

# If `users:` also defines the login user, cloud-init lets the image's defaults override that entry's shell, sudo rules and password
# lock. Repeating those settings under `user:` gives them precedence.
keep_account_settings() { # USER
    [ ! -e $accounts_done ] && grep -qs "name: $1\$" $user_config || return 0
    run_python "$1" $user_config "$(grep -c "^$1:[^!*]" /etc/shadow)" <<'END'
import sys, yaml
login, path, passwords = sys.argv[1:]
with open(path, "rb") as file:
    config = yaml.safe_load(file)
for entry in config.get("users") or []:
    if "user" in config or not isinstance(entry, dict) or entry.get("name") != login:
        continue
    entry = {key.replace("-", "_"): value for key, value in entry.items()}
    keys = "name", "gecos", "shell", "homedir", "lock_passwd", "sudo", "doas", "primary_group"
    config["user"] = {key: entry[key] for key in keys if key in entry}
    # Locking is the default, and keep_account_unlocked() must be able to override it for an account without a password.
    if entry.get("lock_passwd") and passwords == "0" and not entry.keys() & {"passwd", "hashed_passwd", "plain_text_passwd"}:
        del config["user"]["lock_passwd"]
    if "groups" in entry or "sudo" in entry:  # the image's groups may grant sudo
        config["user"]["groups"] = entry.get("groups") or [login]
    with open(path, "w") as file:
        file.write("#cloud-config\n" + yaml.safe_dump(config))
END
}

# ---- copies of another machine ----

set_machine_id() { # ID
    [ -e /etc/machine-id ] && ! grep -qx "$1" /etc/machine-id || return 0
    # During a first boot, systemd mounts a read-only file there.
    ! grep -q ' /etc/machine-id ' /proc/mounts || umount /etc/machine-id
    echo "$1" >/etc/machine-id
    [ ! -f /var/lib/dbus/machine-id ] || echo "$1" >/var/lib/dbus/machine-id
    # journald names its directory after the machine ID.
    systemctl --no-block try-restart systemd-journald 2>/dev/null
}

# With `allow_userdata: false`, inherit_user_data.py doesn't run, so the file still contains that wrapper.
has_user_data() { grep -qvx -e '#cloud-config' -e '{}' $instance/user-data.txt && ! grep -q text/x-ferry $instance/user-data.txt; }

drop_settings() { # KEY...
    grep -Eqs "^($(echo "$*" | tr ' ' '|')):" $user_config || return 0
    run_python $user_config "$@" <<'END'
import sys, yaml
path, *keys = sys.argv[1:]
with open(path, "rb") as file:
    config = {key: value for key, value in yaml.safe_load(file).items() if key not in keys}
with open(path, "w") as file:
    file.write("#cloud-config\n" + yaml.safe_dump(config))
END
}

# Calls a function in identity.sh.
call_identity() { # FUNCTION [ARGUMENT]
    mkdir -p /run/ferry-seed && mount -t iso9660 -o ro LABEL=CIDATA /run/ferry-seed || return
    sh /run/ferry-seed/vendor-identity "$@"
    umount /run/ferry-seed
}

# cloud-init stores vendor-data.txt even if vendor data is disabled.
is_ferry_instance() { grep -qs '^prepare_login ' "$1"/boothooks/* || grep -qsF '\nprepare_login ' "$1/vendor-data.txt"; }

# Whether another ferry machine has booted from this disk. ferry's own record survives `cloud-init clean`, but 0.4.0 didn't write it.
has_original() {
    ! grep -qsvx "$(cat /var/lib/cloud/data/instance-id)" /var/lib/ferry-guest/instance-id || return 0
    for earlier in /var/lib/cloud/instances/*; do
        [ "$earlier" = "$(readlink $instance)" ] || ! is_ferry_instance "$earlier" || return 0
    done
    return 1
}

replace_host_keys() { # USER [inherited]
    # If new user data chooses the keys, sshd's configuration only changes if it would keep one of the original's in use.
    if [ -n "$2" ] || ! grep -Eqs '^ssh_(keys|genkeytypes):' $user_config || has_other_host_key; then
        drop_settings ssh_genkeytypes
        call_identity select_host_key
    fi
    call_identity replace_host_keys "$1"
}

# cloud-init only replaces the keys in /etc/ssh/ssh_host_*.
has_other_host_key() {
    [ -e /etc/ssh/ferry_host_key ] ||
        grep -EihRs '^[[:space:]]*HostKey[[:space:]=]' /etc/ssh/sshd_config /etc/ssh/sshd_config.d | grep -qv /etc/ssh/ssh_host_
}

# cloud-init skips a module if the instance has its marker.
copy_markers() { # MARKER...
    for marker; do
        case ${marker##*/} in
        config_ssh | config_set?hostname) ;; # these provide the new identity
        config_runcmd) ;;                    # only writes the script that scripts_user runs
        *) [ ! -f "$marker" ] || cp "$marker" $instance/sem || return ;;
        esac
    done
}

# cloud-init has just written user-data.txt, but users often delete or redact it later because it contains secrets.
record_user_data() { (umask 077 && sha256sum <$instance/user-data.txt >$instance/ferry-digest); }

# In each boot, cloud-init writes user-data.txt before the boot hooks, so a file that was redacted is newer than they are.
has_intact_user_data() { # INSTANCE_DIRECTORY
    [ -s "$1/user-data.txt" ] && ! grep -q text/x-ferry "$1/user-data.txt" &&
        find "$1/boothooks" -type f -newer "$1/user-data.txt" 2>/dev/null | grep -q .
}

# Repeating user data can destroy files, so an instance without a valid digest (from 0.4.0, for example) also counts, unless its user
# data is known to differ or ferry didn't boot it, as with the instance in which the image was built.
had_this_user_data() { # INSTANCE_DIRECTORY
    if digest=$(grep -Esx '[0-9a-f]{64}  -' "$1/ferry-digest"); then
        [ "$digest" = "$(sha256sum <$instance/user-data.txt)" ]
    else
        is_ferry_instance "$1" && { ! has_intact_user_data "$1" || cmp -s "$1/user-data.txt" $instance/user-data.txt; }
    fi
}

# Prints nothing after the copy's first boot.
instances_to_resume() {
    [ ! -e $instance/sem/config_ssh ] || return 0
    for earlier in /var/lib/cloud/instances/*; do
        [ "$earlier" = "$(readlink $instance)" ] || ! had_this_user_data "$earlier" || echo "$earlier"
    done
}

# cloud-init treats a copy as a new instance, and would repeat the original's user data. So the copy takes over the markers of the
# modules that already ran with this user data. A disk that has never booted, or was cleaned, has none and is configured in full.
resume_user_data() {
    for earlier in $(instances_to_resume); do
        copy_markers "$earlier"/sem/* || return
    done
    record_user_data
}

original_installed_keys() {
    for earlier in $(instances_to_resume); do
        [ ! -e "$earlier/sem/config_ssh" ] || return 0
    done
    return 1
}

# The copy has its own name and host key, and a key that was revoked in the original must not return.
drop_inherited_identity() {
    drop_settings hostname fqdn preserve_hostname ssh_keys ssh_deletekeys || return
    ! original_installed_keys || drop_settings ssh_authorized_keys
}

# The seed lists the original's --ssh-key keys as comments, which cloud-init skips, because they may have been revoked since.
add_inherited_keys() {
    ! original_installed_keys && keys=$(call_identity inherited_keys) && [ -n "$keys" ] || return 0
    run_python $user_config "[$keys]" <<'END'
import sys, yaml
path, keys = sys.argv[1:]
with open(path, "rb") as file:
    config = yaml.safe_load(file) or {}
if config.get("allow_public_ssh_keys", True):
    config["ssh_authorized_keys"] = (config.get("ssh_authorized_keys") or []) + yaml.safe_load(keys)
    with open(path, "w") as file:
        file.write("#cloud-config\n" + yaml.safe_dump(config))
END
}

# Without user data, cloud-init would apply its defaults over the original's settings.
adopt_original() { # USER
    [ ! -e $accounts_done ] || return 0
    # The defaults would lock the account's password and grant it sudo.
    if grep -q "^$1:" /etc/passwd && ls /var/lib/cloud/instances/*/sem/config_users_groups >/dev/null 2>&1; then
        touch $accounts_done
    fi
}

# The image's defaults would lock an existing account's password and grant it sudo. Settings in the user data still take precedence.
disable_account_defaults() { # USER
    grep -q "^$1:" /etc/passwd || return 0
    is_locked=false
    # As in keep_account_unlocked(), "!*" has no password to protect, and an sshd without PAM would reject its keys.
    ! grep -q "^$1:![^*]" /etc/shadow || is_locked=true
    printf '\nsystem_info: {default_user: {lock_passwd: %s, sudo: null, doas: []}}\n' $is_locked >>/run/cloud-init/cloud.cfg
}

# A benchmark's template boots from the setup's disk with the same user data, which must not undo the setup. Only the modules for the
# new identity and the new, empty disks run again, along with those that run at every boot.
skip_finished_modules() {
    finished=/var/lib/cloud/ferry-finished
    [ -d $finished ] || return 0
    rm -f $finished/config_disk_setup $finished/config_mounts
    copy_markers $finished/config_* && rm -r $finished
}

prepare_copy() { # USER MACHINE_ID [inherited]
    has_user_data || adopt_original "$1"
    skip_finished_modules
    [ ! -e $instance/sem/config_ssh ] || return 0
    if has_original; then
        replace_host_keys "$1" "${3:-}"
        disable_account_defaults "$1"
    elif ! has_user_data; then
        call_identity select_host_key
    fi
    [ "${3:-}" != inherited ] || add_inherited_keys
    set_machine_id "$2"
    call_identity complete_identity "$1"
    # This overrides the original's /etc/cloud for the copy's first boot only.
    [ "${3:-}" != inherited ] || printf '\npreserve_hostname: false\nssh_deletekeys: true\n' >>/run/cloud-init/cloud.cfg
}

prepare_login() { # USER [MACHINE_ID_OF_A_COPY [inherited]]
    record_user_data
    [ -z "${2:-}" ] || prepare_copy "$@"
    reserve_ids "$1"
    keep_account_settings "$1"
    keep_account_unlocked "$1"
    add_primary_group "$1"
    [ -d /run/systemd/system ] || return 0
    skip_wait_for_ntp
    log_in_at_console "$1"
}
