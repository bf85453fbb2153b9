#!/bin/sh
# Runs in a guest whose cloud-init has finished (programs/ferry/guest/guest_boot.c). Prints what the user should know.
# The host adds mount_shares.sh, and replaces its list_shares() with one that doesn't depend on the guest's kernel.
FAILED=3
ASK_AGAIN=4 # the guest is about to reboot or to power off, or has just rebooted
NOT_MOUNTED=5
state=/run/ferry-shares # as in mount_shares.sh
result=/run/cloud-init/result.json
reported=/var/lib/cloud/instance/ferry-errors-reported

# A folder may be missing because its mount failed or was hidden by a later one, because the kernel can't read SMBIOS tables,
# or because 0.4.0 created the machine.
mount_if_missing() { # TAG PATH
    mkdir -p $state
    earlier=$(sed -n "s/^$1 //p" $state/failed)
    sed -i "/^$1 /d" $state/failed
    ! is_mounted "$1" "$2" || return 0
    mount_share "$1" "$2"
    [ -z "$earlier" ] || grep -q "^$1 " $state/failed ||
        echo "warning: a shared folder is mounted now, but wasn't earlier in this boot: $earlier"
    ! hides_keys "$(resolve "$2")" || systemctl try-reload-or-restart sshd
}

# A seed from 0.4.0 may also name folders that the machine no longer has.
print_failed_mounts() {
    [ -e $state/failed ] && while read -r tag reason; do
        ! list_shares | grep -q "^$tag " || printf 'guest: %s\n' "$reason"
    done <$state/failed | grep .
}

print_hidden_files() {
    [ -s $state/hidden ] || return 0
    sort -u $state/hidden | head -n 5 | sed 's/.*/warning: a shared folder hides &, which the guest wrote before mounting the folder/'
    ! grep -qFf $state/hidden /var/lib/cloud/instance/cloud-config.txt ||
        echo "note: to write the file to the shared folder, add 'defer: true' to its write_files entry." \
            "This overwrites the file if it exists on the host"
}

check_mounts() {
    second_pass # in case ferry-identity.service is disabled or an earlier pass was killed
    [ ! -d $state ] || flock $state true # the search for hidden files inherits the lock
    [ ! -e /var/lib/cloud/instance ] || list_shares | each_share mount_if_missing
    print_hidden_files
    ! print_failed_mounts || exit $NOT_MOUNTED
}

# An ordinary user's shared folders belong to UID 1000, which the user data or the image may have assigned to another account.
warn_about_owners() {
    list_shares | while read -r _ mount_point; do
        uid=$(id -u "$FERRY_LOGIN_USER") && [ "$uid" != 0 ] && [ "$uid" != 1000 ] && [ "$(stat -c %u "$mount_point")" = 1000 ] || continue
        remedy="remove the account's 'uid:' from the user data"
        ! owner=$(id -un 1000) || remedy="recreate the machine with --user $owner"
        echo "warning: $FERRY_LOGIN_USER has UID $uid and may be unable to write to the shared folder $mount_point, which belongs to" \
            "UID 1000. To log in with that UID, $remedy"
    done
}

log_of_this_boot() {
    [ -e $result ] || return 0
    awk "/ running 'init-local' / { n = 0 } /\[(WARNING|ERROR)\]|will execute|[Cc]ondition/ { lines[n++] = \$0 }
        END { for (i = 0; i < n; i++) print lines[i] }" /var/log/cloud-init.log
}

# User data can reboot the guest before its errors are reported, and the reboot erases $result. So if this is the instance's
# second boot, print the modules that failed in its first one, which is the only boot that creates sem/consume_data.
# If the user data also disabled cloud-init, the log ends with that first boot.
errors_before_reboot() {
    [ -d /var/lib/cloud/instance ] && [ ! -e $reported ] || return 0
    logged_reboots=1 instance=''
    if [ ! -e $result ]; then
        logged_reboots=0
        read -r instance </var/lib/ferry-guest/instance-id || return 0 # a copy has its original's log
    fi
    awk -v expected=$logged_reboots -v instance="$instance/" '/ running .init-local. / { reboots++ }
        /Writing to .*\/sem\/consume_data / { reboots = 0; failed = ""; is_own = index($0, instance) }
        !reboots && sub(/.*\[WARNING\]: Running module /, "") { failed = failed "module " $1 " failed before the guest rebooted\n" }
        END { if (is_own && reboots == expected) printf "%s", failed }' /var/log/cloud-init.log
}

# cloud-init drops user data that it can't parse, render or merge, and only logs a warning. That's an error in the boot that sets up the
# accounts, but not in later boots or in clones. A YAML warning spans several lines, and the indented ones give positions and quote the
# input. It may also be about the image's own files, so it only counts if a merge then fails or, for an archive, no part is left.
dropped_user_data() {
    [ -e $result ] || return 0
    awk -v prefix="a cloud-config in the user data wasn't applied because it isn't valid YAML: " \
        -v other_prefix="part of the user data wasn't applied: " \
        -v parts="$(grep -c '^Content-Disposition:' /var/lib/cloud/instance/user-data.txt.i)" \
        -v is_archive="$(grep -c '^#cloud-config-archive' /var/lib/cloud/instance/user-data.txt)" '
        / running .init-local. / { is_first_boot = 0; failed = "" }
        /Writing to .*\/sem\/config_users.groups / { is_first_boot = 1 }
        sub(/.*\[WARNING\]: Failed loading yaml blob\. (Invalid format at )?/, "") { sub(/: "/, ": "); reason = $0; next }
        reason == "" && /\[WARNING\]: (Ignoring jinja template|Failed calling handler Jinja|Failed at merging)/ && !/empty cloud config/ {
            sub(/.*\[WARNING\]: /, "")
            failed = other_prefix $0
        }
        reason == "" { next }
        /Failed at merging in cloud config part/ || (is_archive && parts == "0") { failed = prefix reason }
        /\[(DEBUG|INFO|WARNING|ERROR)\]: / { reason = ""; next }
        /^[^ ]/ { reason = reason ", " $0; next }
        /^  in / && match($0, /line [0-9]+/) && index(reason, substr($0, RSTART, RLENGTH) " ") != 1 {
            reason = reason " on " substr($0, RSTART, RLENGTH)
        }
        END { if (is_first_boot && failed != "") print failed }' /var/log/cloud-init.log
}

# cloud-init marks a module as done before it runs it, so neither a later boot nor a copy retries one that failed or was interrupted.
# Only the log records the outcome. Instances without a UUID aren't ferry's, and `cloud-init clean` starts over.
unfinished_modules() {
    awk '/previous iid found to be NO_PREVIOUS/ { split("", unfinished) }
        match($0, /Writing to .*\/instances\/........-....-....-....-............\/sem\/config_[a-z_-]*/) {
            module = marker = substr($0, RSTART, RLENGTH)
            sub(/.*\/config_/, "", module)
            unfinished[marker] = module
        }
        / running .init-local. |finish: .*: FAIL: / { marker = "" }
        /finish: .*\/config-.*: SUCCESS: |Rebooting after upgrade/ { delete unfinished[marker] }
        END { for (marker in unfinished) print unfinished[marker] }' /var/log/cloud-init.log
}

# While a program such as unattended-upgrades delays a shutdown, only logind knows about it.
is_stopping() {
    busctl --auto-start=no --timeout=5 call org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.DBus.Properties \
        Get ss org.freedesktop.login1.Manager PreparingForShutdown | grep -q true ||
        [ "$(systemctl is-system-running)" = stopping ]
}

# logind blocks logins during the last five minutes before a reboot such as `shutdown -r +1`.
will_reboot_soon() {
    grep -qx MODE=reboot /run/systemd/shutdown/scheduled &&
        [ $(($(sed -n 's/^USEC=//p' /run/systemd/shutdown/scheduled) / 1000000 - $(date +%s))) -le 300 ]
}

# For `power_state`, a process of cloud-init stays after the result is written. That process checks the condition, and calls shutdown.
# A power-off with a delay only limits the machine's life.
will_stop() {
    log_of_this_boot | grep -Eq 'will execute: (shutdown -r|shutdown -. now|reboot|poweroff)' || return
    grep -qx cloud-init /proc/[0-9]*/comm && return
    if [ -d /run/systemd/system ]; then
        grep -qx MODE=reboot /run/systemd/shutdown/scheduled
    else
        ! log_of_this_boot | grep -Eq 'condition not met|Static Condition: False'
    fi
}

# The log has no details about a schema error, which may also be in the image's own configuration.
print_warnings() {
    [ ! -e /run/ferry-user-data-ignored ] ||
        echo "the user data wasn't applied. Check whether the image disables cloud-init or sets manual_cache_clean"
    for module in $(unfinished_modules); do
        echo "module $module failed or was interrupted in an earlier boot of this machine or its original, so setup may be" \
            "incomplete. For details, see /var/log/cloud-init.log in the guest"
    done
    # Without user data, warnings are the image's own, and would only clutter each run.
    grep -qvx -e '#cloud-config' -e '{}' /var/lib/cloud/instance/user-data.txt || return 0
    schema='Invalid cloud-config provided|failed schema validation'
    config=/var/lib/cloud/instance/cloud-config.txt
    log_of_this_boot | grep -Ev "$schema" | sed -En 's/.*\[(WARNING|ERROR)\]: //p'
    # The host can't see this name in multipart or compressed user data.
    name=$(sed -n '/^    default_user:$/,/^ \{0,4\}[^ ]/s/^        name: //p' $config)
    [ -z "$name" ] || id "$name" >/dev/null || echo "the default user '$name' wasn't created. To use that name, pass --user $name"
    if [ -s $config ] && log_of_this_boot | grep -Eq "$schema"; then
        cloud-init schema --config-file $config 2>&1 | sed -n 's/.*schema errors: /invalid user data: /p'
    fi
}

exec 2>/dev/null
[ -e $result ] || [ ! -e /run/cloud-init/status.json ] || exit $ASK_AGAIN

errors=$(sed -n '/"errors": \[$/,/^ *\]/s/^ *"\(.*\)",\{0,1\}$/\1/p' $result)
# A script that calls reboot terminates cloud-init with SIGTERM, which newer versions record as an error.
case $errors in sys.exit*) ! is_stopping || exit $ASK_AGAIN ;; esac
[ -n "$errors" ] || errors=$(errors_before_reboot; cat /run/ferry-user-data-error)
if [ -n "$errors" ]; then
    touch $reported
    printf '%s\n' "$errors" | head -n 10 | cut -c 1-300 | sed 's/^/cloud-init: error: /'
    grep -Ev '^(ci-info: |<14>|-----|ssh-|ecdsa-)' /var/log/cloud-init-output.log | tail -n 20 | cut -c 1-200 | sed 's/^/  | /'
    # A hidden file or a missing folder may be the cause.
    print_hidden_files
    print_failed_mounts
    exit $FAILED
fi

dropped_user_data | cut -c 1-300 | sed 's/^/cloud-init: error: /' | grep . && exit $FAILED

if will_stop || will_reboot_soon; then exit $ASK_AGAIN; fi
# The remaining steps can take seconds, so check for a shutdown after them.
trap '! is_stopping || exit $ASK_AGAIN' EXIT
check_mounts
warn_about_owners
print_warnings | cut -c 1-300 | awk '!seen[$0]++ && ++n <= 20 { print "warning: cloud-init: " $0 }'
