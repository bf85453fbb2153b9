#!/bin/sh
# Runs in the guest of a new machine (host/guest/guest_login.h). Prints why the user can't log in, and then fails.
#
#   LOGIN_KEY, PUBLIC_HOST_KEY   empty: the machine can't be reached by SSH
#   FERRY_LOGIN_USER             set by ferry-guest
user=$FERRY_LOGIN_USER
PATH=$PATH:/usr/sbin:/sbin

fail() { echo "$*" && exit 1; }

check_account() {
    entry=$(grep "^$user:" /etc/passwd || getent passwd "$user") ||
        fail "cloud-init hasn't created this account. See /var/log/cloud-init.log in the guest"
    IFS=: read -r _ _ uid _ _ home shell <<END
$entry
END
    case $shell in
    */nologin | */false | */sync) fail "this is a system account of the image. Choose another name with --user" ;;
    esac
    [ -x "${shell:-/bin/sh}" ] || fail "the image lacks this user's shell, $shell"
    [ -d "$home" ] || fail "the home directory $home is missing"
    mountpoint -q "$home" || [ "$(stat -Lc %u "$home")" = "$uid" ] ||
        fail "the home directory $home belongs to $(stat -Lc %U "$home")"
}

sshd_has() { printf '%s\n' "$settings" | grep -qix "$1"; }

check_ssh() {
    command -v sshd >/dev/null || return 0 # another server, or only the console
    settings=$(sshd -T -C "user=$user,host=localhost,addr=127.0.0.1")
    ! sshd_has 'pubkeyauthentication no' || fail "the SSH server accepts no keys"
    [ "$uid" != 0 ] || ! sshd_has 'permitrootlogin no' || fail "the SSH server refuses root. Choose another name with --user"
    ! sshd_has 'usepam no' || ! grep -q "^$user:!" /etc/shadow || fail "the account is locked, so the SSH server refuses its keys"
    # The keys may also be in a place that only sshd knows.
    if [ -z "$settings" ] || sshd_has 'authorizedkeysfile \(%h/\)\{0,1\}\.ssh/authorized_keys\( .*\)\{0,1\}'; then
        grep -qs "^$LOGIN_KEY" "$home/.ssh/authorized_keys" || fail "ferry's key is not in $home/.ssh/authorized_keys"
    fi
    grep -qsF "$PUBLIC_HOST_KEY" /etc/ssh/ssh_host_ed25519_key.pub ||
        fail "the guest hasn't got ferry's host key, so ssh won't trust it. User data must not set ssh_keys"
}

find_problem() {
    check_account
    [ -z "$LOGIN_KEY" ] || check_ssh
}

[ -d /run/cloud-init ] || exit 0 # this guest starts ferry-guest by itself, and has its own users

# A good login needn't wait for the rest of cloud-init. A problem may go away until cloud-init's end.
tries=120
while [ ! -e /run/cloud-init/result.json ] && [ $((tries -= 1)) -gt 0 ]; do
    (find_problem) >/dev/null 2>&1 && exit
    sleep 1
done
find_problem 2>/dev/null
