#!/bin/sh
# test: check kvm
# Users log in to machines from images. An SSH server of this host stands in for the guest's: it has the host
# key from the seed, and lets in whom the seed names.
. tests/lib/image.sh
if ! sshd=$(scripts/debian-package openssh-server 2>/dev/null)/usr/sbin/sshd; then
    skip_all "logging in" "needs openssh-server's files"
fi
user=$(id -un)
disk "$work/disk.qcow2" 1
ferry image import -q "$work/disk.qcow2" --name small >/dev/null
create() { # NAME TEST [OPTION]...: the test guest, with the image's disk
    create_name=$1 create_test=$2
    shift 2
    ferry run small --name "$create_name" --kernel "$GUEST" --append "test=$create_test" --memory 64M "$@"
}
# ---- a start that fails ----
says "a machine that ends before a login" 1 "*| *result=pass*stopped before it was ready for login*" \
    create brief hello --detach
says "a system that waits for repairs" 1 "*You are in emergency mode*failed to boot*emergency shell*" \
    create broken 'input ready="You are in emergency mode."' --detach
ferry kill broken >/dev/null
# Without `env`, commands in the background ignore Ctrl-C.
env --default-signal=INT ferry run small --name waits --kernel "$GUEST" --append test=idle --memory 64M --detach \
    >"$work/waits" 2>&1 &
waits=$!
await grep -q "^waits: " "$work/waits"
kill -INT $waits
wait $waits 2>/dev/null
check "Ctrl-C ends the wait" grep -q "The machine is still running in the background" "$work/waits"
says "and not the machine" 0 "*waits*running*" ferry ps
ferry kill waits >/dev/null
printf 'packages: [nginx]\n' >"$work/wrong"
says "user data of an unknown kind" 2 "*'#cloud-config'*" create web hello --user-data "$work/wrong"
says "a user that can't be" 2 "*invalid user name*" create web hello --user 'a b'
says "options for images" 2 "*require an image*" ferry run "$GUEST" --user anna

# ---- a host without a network ----
# shellcheck disable=SC2016 # for the inner shell
alone='ip link set lo up && ferry run small --name alone --kernel "$0" --append test=idle --memory 64M --detach --no-wait &&
    ferry kill alone'
root=$([ "$(id -u)" = 0 ] || echo --map-root-user)
if unshare $root --net true 2>/dev/null; then
    says "a machine starts without a network" 0 "*alone*killed*" unshare $root --net sh -c "$alone" "$GUEST"
else
    skip "a machine starts without a network" "no network namespace can be made"
fi

# ---- ports ----
python3 -c 'import socket, time
s = socket.create_server(("127.0.0.1", 0)); print(s.getsockname()[1], flush=True); time.sleep(600)' >"$work/taken" &
taker=$!
at_exit 'kill $taker $server'
await test -s "$work/taken"
says "a port in use is reported at once" 1 "*TCP port $(cat "$work/taken") is already in use on the host*" \
    ferry run debian:12 -p "$(cat "$work/taken"):80"

# ---- the machine ----
printf '#cloud-config\npackages: nginx\n' >"$work/user-data"
check "a machine runs" create web idle --detach --no-wait --user "$user" --user-data "$work/user-data"
web=$FERRY_RUNTIME_DIR/.machines/web
# Its own port is in use, but by itself.
old=$(ferry ssh-config web | grep Port)
says "starting a running machine changes nothing" 0 "web" ferry start web
check "and keeps its port" [ "$(ferry ssh-config web | grep Port)" = "$old" ]
# What an interrupted `ferry run` has left of a machine with the first name.
mkdir "$FERRY_RUNTIME_DIR/.machines/vm"
says "a name is chosen that is free" 0 "*vm-2*" \
    ferry run small --kernel "$GUEST" --append test=idle --memory 64M --detach --no-wait
ferry kill vm-2 >/dev/null
seed() { bsdtar -xOf "$web/seed.iso" "$1"; }
says "the user's file is in the seed" 0 "$(cat "$work/user-data")" seed user-data

# serve KEY: an SSH server with this host key. Its user for the unprivileged part is none of this host.
serve() {
    cat /etc/passwd - >"$work/passwd" <<END
sshd:x:64123:65534::/run/sshd:/usr/sbin/nologin
END
    options="-f /dev/null -o ListenAddress=127.0.0.1 -o StrictModes=no -o PidFile=none -o Subsystem=sftp\ internal-sftp"
    # shellcheck disable=SC2016 # for the inner shell
    # shellcheck disable=SC2046 # no option for root
    unshare --mount $([ "$(id -u)" = 0 ] || echo --map-root-user) sh -c '
        mount --bind "$1/passwd" /etc/passwd && mount -t tmpfs none /run && mkdir -m 755 /run/sshd || exit
        eval "exec $2 -D -e -p $3 -h $4 -o AuthorizedKeysFile=$1/allowed $5"' - \
        "$work" "$sshd" "$port" "$1" "$options" 2>>"$work/sshd.log" &
    server=$!
    await grep -q "listening" "$work/sshd.log"
}
seed meta-data | jq -r '."public-keys"[]' >"$work/allowed"
(umask 077 && seed vendor-data | tail -n +2 | jq -r '.[0].content | fromjson | .ssh_keys.ed25519_private' >"$work/host")
# The relay has the machine's own port. The server gets another one, and the machine's files name it.
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
old=$(ferry ssh-config web | sed -n 's/ *Port //p')
sed -i "s/\b$old\b/$port/" "$web/description.json" "$FERRY_RUNTIME_DIR/.run-web"

serve "$work/host"
# While a server on a busy host hasn't answered, ferry says so on standard error.
printed() { "$@" 2>/dev/null; }
says "a command" 0 "a  b" printed ferry ssh web echo "'a  b'"
says "a command after --" 0 "x" printed ferry ssh web -- echo x
says "its options are its own" 0 "*web*" ferry ssh web ls -d --format=commas "$web"
says "its exit status" 7 "" printed ferry ssh web exit 7
mkdir "$work/site" && echo hello >"$work/site/a file"
check "copy a directory to the machine" ferry cp "$work/site" "web:$work/there"
says "copy a file from it" 0 "hello" printed sh -c 'ferry cp "web:$1/there/a file" "$1/back" >/dev/null && cat "$1/back"' - "$work"
says "two machines" 2 "*target*must be a guest path*" ferry cp web:/a web:/b
says "two files of this host" 2 "*target*must be a guest path*" ferry cp ./web:a /b
ferry ssh-config >"$work/ssh"
printf '%s\n' 'Host *' 'ProxyJump 127.0.0.1:1' 'ControlPath /shared' >>"$work/ssh"
says "machines don't share a control connection" 1 "" sh -c 'ssh -TGF "$0" web.ferry | grep /shared' "$work/ssh"
says "plain ssh" 0 "hello" printed ssh -F "$work/ssh" web.ferry echo hello
mkdir "$work/both"
check "scp copies several sources" ferry cp "$work/back" "$work/site" "web:$work/both"
says "into the target directory" 0 "back?site" ls "$work/both"
printf '%s\n' 'Host web.ferry' '    Port 1' "    User $user" '    IdentityFile "/moved/ssh_key"' '    IdentitiesOnly yes' \
    '    UserKnownHostsFile "/moved/known_hosts"' >"$web/ssh_config"
check "the paths that 0.4.0 stored are ignored" ferry ssh web true

# ---- forwarding ----
says "-L and -R lead to the server and back" 0 "SSH-*" printed ferry ssh -L "$work/local:127.0.0.1:$port" web -R "$work/remote:$work/local" \
    "socat -u UNIX:$work/remote,readbytes=7 -"
says "ssh receives -D" 255 "*Bad dynamic forwarding*" ferry ssh -fvND none web

# ---- the user's keys ----
export HOME="$work/home" SSH_AUTH_SOCK="$work/agent"
mkdir -p "$HOME/.ssh"
ssh-agent -D -a "$SSH_AUTH_SOCK" >/dev/null &
at_exit "kill $!"
await sh -c 'ssh-add -l | grep -q "no identities"'
for i in 1 2 3 4 5 6 7; do ssh-keygen -q -t ed25519 -N '' -f "$work/key$i" && ssh-add -q "$work/key$i"; done
says "ferry's key precedes a full agent, which isn't forwarded" 1 "" printed ferry ssh web printenv SSH_AUTH_SOCK
check "it does for plain ssh too" ssh -F "$work/ssh" -oBatchMode=yes web.ferry true
says "-A forwards the agent" 0 "*ED25519*" ferry ssh -A web ssh-add -l
cp "$work/key2.pub" "$work/allowed"
says "the agent's keys come next" 0 "input" printed sh -c 'echo input | ferry ssh web cat'
cp "$work/key7.pub" "$work/allowed"
check "-i chooses a key that ssh would offer too late" ferry ssh -i "$work/key7" web true
says "and needs an existing file" 1 "*cannot read the SSH key 't'*" ferry ssh -it web
ssh-keygen -q -t ed25519 -N '' -f "$HOME/.ssh/id_ed25519"
cp "$HOME/.ssh/id_ed25519.pub" "$work/allowed"
check "a full agent doesn't hide a key file" ferry ssh web true
cp "$work/key2.pub" "$work/allowed"
unset SSH_AUTH_SOCK
cp -p "$work"/key2* "$HOME/.ssh"
check "and so do the keys in ~/.ssh" ferry ssh web true

kill $server
ssh-keygen -q -t ed25519 -N '' -f "$work/other"
: >"$work/sshd.log"
serve "$work/other"
says "a server with another host key" 255 "*HOST IDENTIFICATION HAS CHANGED*" ferry ssh web true
ferry kill web >/dev/null
says "a machine that has ended" 1 "*isn't running*ferry start web" ferry ssh web
says "a machine that isn't there" 1 "*cannot log in to 'other': machine not found*" ferry ssh other
finish
