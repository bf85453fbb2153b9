#!/bin/sh
# test: check kvm
# Migrates machines to hosts that are reached by SSH. Each "host" is a runtime directory, with an sshd of its own.
. tests/lib/migration.sh

if ! sshd=$(scripts/debian-package openssh-server 2>/dev/null)/usr/sbin/sshd; then
    skip_all "migration by SSH" "needs openssh-server's files"
fi

# ---- the hosts ----
at_exit 'kill $servers'
servers='' root=$([ "$(id -u)" = 0 ] || echo --map-root-user)
mkdir "$work/bin"
for key in user_key host_key; do
    ssh-keygen -q -t ed25519 -N '' -f "$work/$key"
done
printf 'all-hosts %s\n' "$(cat "$work/host_key.pub")" >"$work/known_hosts"
# The user of its unprivileged part is none of this host.
{
    cat /etc/passwd
    echo sshd:x:64123:65534::/run/sshd:/usr/sbin/nologin
} >"$work/passwd"
free_port() { python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'; }
# serve NAME KEY ALLOWED ENVIRONMENT: an sshd with this host key, at $port. It passes the stand-in for KVM on.
serve() {
    port=$(free_port)
    printf '%s\n' "ListenAddress 127.0.0.1:$port" "HostKey $2" "AuthorizedKeysFile $3" "SetEnv $4 \"LD_PRELOAD=$LD_PRELOAD\"" \
        "StrictModes no" "PidFile none" "DisableForwarding yes" >"$work/sshd.$1"
    # shellcheck disable=SC2016 # for the inner shell
    unshare --mount $root sh -c 'mount --bind "$1/passwd" /etc/passwd && mount -t tmpfs none /run &&
        mkdir -m 755 /run/sshd && exec "$2" -D -e -f "$3"' - "$work" "$sshd" "$work/sshd.$1" 2>"$work/sshd.$1.log" &
    servers="$servers $!"
    await grep -q listening "$work/sshd.$1.log"
}
# Another one of host b prints more than it needs to, and keeps what the source sends.
mkdir "$work/loud"
cat >"$work/loud/ferry" <<EOF
#!/bin/sh
head -c 1M /dev/zero | tr '\\0' x >&2
tee "$work/request" | FERRY_RUNTIME_DIR=$work/b $(command -v ferry) "\$@"
EOF
chmod +x "$work/loud/ferry"
# A host's sshd starts ferry in its runtime directory.
for host in a b loud bare; do
    path=$PATH
    [ $host = loud ] && path=$work/loud:$PATH
    [ $host = bare ] && path=/usr/bin:/bin
    serve $host "$work/host_key" "$work/user_key.pub" "FERRY_RUNTIME_DIR=$work/$host PATH=$path"
    printf '%s\n' "Host host-$host" "    Port $port" >>"$work/ssh_config"
done
# From a network namespace of its own, only ssh reaches host b. That entry also has settings for other kinds of logins.
socat "UNIX-LISTEN:$work/wall,fork" "TCP:127.0.0.1:$(awk '/host-b/ { getline; print $2 }' "$work/ssh_config")" &
servers="$servers $!"
cat >>"$work/ssh_config" <<EOF
Host walled
    ProxyCommand socat - UNIX-CONNECT:$work/wall
    RequestTTY force
    RemoteCommand tmux
    RemoteForward 9000 localhost:9000
    ExitOnForwardFailure yes
    SessionType none
    StdinNull yes
    ForkAfterAuthentication yes
Host stranger
    User no-such-user
    Port $port
Host *
    HostName 127.0.0.1
    HostKeyAlias all-hosts
    IdentityFile $work/user_key
    IdentitiesOnly yes
    UserKnownHostsFile $work/known_hosts
EOF
printf '#!/bin/sh\nexec %s -F %s "$@"\n' "$(command -v ssh)" "$work/ssh_config" >"$work/bin/ssh"
chmod +x "$work/bin/ssh"
PATH=$work/bin:$PATH

requests() { grep -c 'blk loop requests=' "$work/$1/$2/console.log"; }
more_requests() { [ "$(requests "$1" "$2")" -gt "$requests_before" ]; }
works_on() { # HOST [NAME]: it continues to compare each block with what it has written last, on whichever host
    requests_before=$(requests "$1" "${2:-web}")
    await more_requests "$1" "${2:-web}" && ! grep 'result=fail\|error' "$work/$1/${2:-web}/console.log"
}
receives() { # HOST: whether a process waits for a machine there
    for pid in $(pgrep -x ferry); do
        tr '\0' ' ' 2>/dev/null <"/proc/$pid/cmdline" | grep -q 'receive --stdio' &&
            tr '\0' '\n' 2>/dev/null <"/proc/$pid/environ" | grep -qx "FERRY_RUNTIME_DIR=$work/$1" && return
    done
    return 1
}
nothing_receives() { ! receives "$1"; }

# ---- migrations ----
at a run web "blk mode=loop size=4M seconds=0" --disk "$work/disk,size=64M" >/dev/null
check "the guest writes" works_on a
says "a machine migrates with its disk to a host that has only ferry and a login" 0 "*web migrated to host-b: *" \
    at a ferry migrate web host-b --disks copy
printf '%s\n' "$says_output" >"$work/said"
check "it says which disks are copied" grep -q '^disk0 (64 MiB) will be copied' "$work/said"
check "it runs on there when ssh has ended" works_on b
says "ferry ps says where it went" 0 "*migrated to host-b*" at a ferry ps -a
check "it comes back, without a command that waits" at b ferry migrate web host-a --disks copy --detach
check "and works on" works_on a

# ---- what each side keeps of the other ----
mkdir "$work/measured"
cat >"$work/measured/ssh" <<EOF
#!/bin/sh
$work/bin/ssh "\$@"
stat -L -c %s /proc/self/fd/2 >"$work/printed"
EOF
chmod +x "$work/measured/ssh"
in_memory() { # FIELD: how often a line of it is in the memory of the machine on host b
    jq -r ".$1" "$work/request" | sed -n 2p | tr -d '\n' |
        build/tests/machine/migrate/find_in_memory "$(at b ferry ps --format json | jq '.[] | select(.name == "web").pid')" -
}
check "it migrates to a host that prints much" env PATH="$work/measured:$PATH" FERRY_RUNTIME_DIR="$work/a" \
    ferry migrate web host-loud --disks copy
check "little of that is kept" eval 'await [ -s "$work/printed" ] && [ "$(cat "$work/printed")" -le 65536 ]'
check "the machine has its certificate" [ "$(in_memory certificate)" -gt 0 ]
check "but not the key" [ "$(in_memory key)" = 0 ]
check "it comes back" at b ferry migrate web host-a --disks copy

# ---- failures: the machine keeps running, and nothing is left on the other host ----
says "a host without ferry" 1 "*ferry not found on 'host-bare'*" at a ferry migrate web host-bare
says "a login that is refused" 1 "*log in to 'stranger' over SSH. *Permission denied*)\". To check*ssh stranger true*" \
    at a ferry migrate web stranger
says "an option instead of a host" 1 "*invalid SSH host '-oProxyCommand=x'*" at a ferry migrate web -- -oProxyCommand=x
check "the machine goes on" works_on a
at a run both idle >/dev/null
at b run both idle >/dev/null
says "a host that has such a machine" 1 "*machine 'both' already exists*" at a ferry migrate both host-b
check "no process is left there" await nothing_receives b
check "the machine goes on" is_at a both running

says "without a way for the data, they go through SSH" 0 "*tunneled over SSH*web migrated to walled: *" \
    env FERRY_RUNTIME_DIR="$work/a" unshare -n ferry migrate web walled --disks copy
check "the machine works on there" works_on b

# ---- a stopped machine ----
says "a running machine doesn't migrate offline" 1 "*'web' is running*--offline*" at b ferry migrate web host-a --offline
at b ferry kill web >/dev/null
says "a stopped one does only that" 1 "*'web' isn't running*--offline*" at b ferry migrate web host-a
disk_of() { at "$1" ferry inspect web | jq -r '.disks[0].path'; }
state_of() { at "$1" ferry ps -a --format json | jq -r '.[] | select(.name == "web") | .state + " " + .reason'; }
cp "$(disk_of b)" "$work/before"
says "it migrates" 0 "*web migrated to host-a: *" at b ferry migrate web host-a --offline --disks copy
check "its guest hasn't run on the old host" [ ! -s "$work/b/web/console.log" ]
check "nor on the new one, where it is stopped" [ "$(state_of a)" = "ended " ]
check "its disk is there" cmp "$work/before" "$(disk_of a)"
says "ferry ps says where it went" 0 "*migrated to host-a*" at b ferry ps -a
says "the old copy doesn't start" 1 "*was migrated to*" at b ferry start web
check "it starts on its new host" at a ferry start web
check "and works on" works_on a

if [ -e /usr/share/OVMF/OVMF_CODE_4M.fd ]; then
    truncate -s 1M "$work/empty"
    at a ferry run --name uefi --detach --force --firmware uefi --memory 128M --disk "$work/empty" \
        --firmware-vars "$work/variables" >/dev/null
    at a ferry kill uefi >/dev/null
    printf kept | dd of="$work/variables" bs=1 seek=400000 conv=notrunc 2>/dev/null
    check "a machine with UEFI migrates" at a ferry migrate uefi host-b --offline --disks copy
    check "it keeps its variables" cmp "$work/variables" "$work/b/.machines/uefi/uefi-variables"
fi

at a ferry kill web >/dev/null
cp "$(disk_of a)" "$work/before"
serve dying "$work/host_key" "$work/user_key.pub" \
    "FERRY_RUNTIME_DIR=$work/b PATH=$DEFECTS:$PATH FERRY_FAILURE_POINT=target-before-loaded:kill"
printf '%s\n' "Host dying" "    Port $port" >>"$work/ssh_config"
check "the target dies" eval '! at a ferry migrate web dying --offline --disks copy'
check "the machine is still stopped" [ "$(state_of a)" = "ended killed" ]
check "and has its disk" cmp "$work/before" "$(disk_of a)"
check "the source dies" eval '! PATH=$DEFECTS:$PATH FERRY_FAILURE_POINT=source-frozen:kill \
    at a ferry migrate web host-b --offline --disks copy'
check "the target ends" await nothing_receives b
says "the other host's old copy doesn't start" 1 "*was migrated to*" at b ferry start web
says "the machine may be there" 1 "*host 'host-b'*may be running*" at a ferry start web
check "its disk is as it was" cmp "$work/before" "$(disk_of a)"
check "it starts again" at a ferry start --force web
check "and works on" works_on a

# ---- a machine from an image ----
# Its kernel is the test guest, and an sshd of this host stands in for the guest's.
export FERRY_IMAGE_DIR="$work/images"
head -c 20M /dev/urandom >"$work/raw"
printf '\125\252' | dd of="$work/raw" bs=1 seek=510 conv=notrunc 2>/dev/null # a boot sector
ferry image import -q "$work/raw" --name small >/dev/null
at a ferry run small --name shop --kernel "$GUEST" --append "test=blk mode=loop size=4M seconds=0" --memory 32M \
    --user "$(id -un)" --restart unless-stopped --detach --no-wait >/dev/null
check "a machine from an image works" works_on a shop
says "it migrates" 0 "*shop migrated to host-b: *" at a ferry migrate shop host-b --disks copy
check "and works on" works_on b shop
files=$work/b/.machines/shop
bsdtar -xOf "$files/disk15-ro" meta-data | jq -r '."public-keys"[]' >"$work/allowed"
(umask 077 && bsdtar -xOf "$files/disk15-ro" vendor-data | tail -n +2 |
    jq -r '.[0].content | fromjson | .ssh_keys.ed25519_private' >"$work/guest_key")
serve guest "$work/guest_key" "$work/allowed" GUEST=shop
old=$(at b ferry ssh-config shop | sed -n 's/ *Port //p')
sed -i "s/\b$old\b/$port/" "$files/description.json" "$work/b/.run-shop"
says "ps still shows its image" 0 "*shop * small *" at b ferry ps
# shellcheck disable=SC2016 # for the guest
says "ferry ssh knows it there" 0 "*shop" at b ferry ssh shop 'echo $GUEST'
kill "${servers##* }" # the port is the machine's again
wait "${servers##* }" 2>/dev/null
check "it stops there" at b ferry kill shop
check "and starts again" at b ferry start shop
check "and works on from its disk" works_on b shop
says "it comes back to its old files" 0 "*shop migrated to host-a: *" at b ferry migrate shop host-a --disks copy
check "and works on there" works_on a shop
check "what hasn't changed wasn't sent" [ "$(sent b shop)" -lt 16 ]
port=$(at a ferry inspect shop | jq -r '.. | strings' | sed -n 's/.*127.0.0.1.\([0-9]*\):22.*/\1/p')
says "ferry ssh has its port" 0 "*Port $port*" at a ferry ssh-config shop
at a ferry kill shop >/dev/null
check "it also migrates when it is stopped" at a ferry migrate shop host-b --offline --disks copy
check "with its keys" cmp "$work/a/.machines/shop/ssh_key" "$files/ssh_key"
check "and starts there" at b ferry start shop
check "and works on" works_on b shop
finish
