#!/bin/sh
# test: check kvm namespaces
# `ferry vm ssh` and `ferry vm cp`: to a machine on any host, from a host and from a client that is none. An SSH server on
# the machine's host stands in for the guest's.
security=
. tests/lib/hosts.sh
sshd=$("$root/scripts/debian-package" openssh-server 2>/dev/null)/usr/sbin/sshd || skip_all "logging in" "needs openssh-server's files"

check "two hosts form a cluster" hosts_start 2 1
# A login must not lead to the port that the description names: another service of the host could have it.
on 1 vm create web --kernel "$guest" --append test=idle --memory 64M --net user,tcp=127.0.0.1/5432:22 --host h2 --wait >/dev/null || exit 1
on 1 cluster client-certificate alice --out "$work/alice" >/dev/null
on 1 cluster client-certificate bob --out "$work/bob" --read-only >/dev/null

# Whoever logs in is the user of the test, with a key in an agent.
user=$(id -un)
eval "$(ssh-agent)" >/dev/null
at_exit 'pkill -P "$server"; kill "$server" "$SSH_AGENT_PID"'
ssh-keygen -q -t ed25519 -N '' -f "$work/key"
ssh-add -q "$work/key"
ssh-keygen -q -t ed25519 -N '' -f "$work/host_key"
cp "$work/key.pub" "$work/allowed"
export FERRY_DATA_DIR="$work/ferry"
cat /etc/passwd - >"$work/passwd" <<END
sshd:x:64123:65534::/run/sshd:/usr/sbin/nologin
END

ssh_port() { # HOST: the port that is published there
    "$ferry" inspect "$(machine_field web uuid)" --runtime-dir "$work/run$1" 2>/dev/null |
        jq -r '.nets[0].forward[1]' | sed -n 's,.*/\([0-9]*\):22$,\1,p'
}
# The server takes the port as soon as the machine's relay is gone.
start_server() { # HOST
    # shellcheck disable=SC2016 # for the inner shell
    ip netns exec "$net-$1" unshare --mount sh -c '
        mount --bind "$1/passwd" /etc/passwd && mount -t tmpfs none /run && mkdir -m 755 /run/sshd || exit
        until "$2" -D -e -p "$3" -h "$1/host_key" -f /dev/null -o ListenAddress=127.0.0.1 -o StrictModes=no \
            -o PidFile=none -o "AuthorizedKeysFile=$1/allowed" -o "Subsystem=sftp internal-sftp"; do
            sleep 0.01
        done' - "$work" "$sshd" "$port" 2>>"$work/sshd.log" &
    server=$!
}
serve() { # HOST
    port=$(ssh_port "$1")
    start_server "$1"
    relay=$(ip netns exec "$net-$1" ss -ltnpH "sport = :$port" | sed -n 's/.*pid=\([0-9]*\).*/\1/p')
    kill -KILL "$relay"
    check "a server takes its place" await grep -q "listening" "$work/sshd.log"
}
copy() { # SOURCE TARGET
    "$ferry" vm cp --runtime-dir "$work/run1" --user "$user" "$@" >/dev/null
}
prints() { # WORDS COMMAND...
    words=$1
    shift
    [ "$("$@" 2>"$work/output")" = "$words" ] || { sed 's/^/# /' "$work/output" && return 1; }
}
log_in() { # COMMAND...
    FERRY_RUNTIME_DIR=$work/run1 "$ferry" vm ssh --user "$user" web "$@"
}

has_ssh_port() { [ -n "$(ssh_port "$1")" ]; }
check "its host forwards a port to its SSH server" await has_ssh_port 2
serve 2
check "a command runs in a machine on another host" prints "one two" log_in echo one two
check "with its exit status" test "$(log_in exit 7 2>/dev/null; echo $?)" = 7
mkdir "$work/site" && echo hello >"$work/site/a file"
check "a directory is copied to it" copy "$work/site" "web:$work/there"
check "and a file from it" copy "web:$work/there/a file" "$work/back"
check "as it was" cmp "$work/site/a file" "$work/back"
by_client() { # CLIENT COMMAND...
    client=$1
    shift
    FERRY_CLUSTER=$work/$client hub "$ferry" vm ssh --user "$user" web "$@"
}
check "a client that is no host logs in" prints "three" by_client alice echo three
check "but not one that may only read" refuses "read-only certificate" by_client bob true
ssh-keygen -q -t ed25519 -N '' -f "$work/other"
known=$work/ferry/ssh/cluster_known_hosts
awk 'NR == FNR { name = $1; next } { print name, $1, $2 }' "$known" "$work/other.pub" >"$work/known" && mv "$work/known" "$known"
check "another server than at the first login isn't trusted" refuses "HOST IDENTIFICATION HAS CHANGED" log_in true
passing || sed 's/^/# /' "$work/sshd.log"
on 1 vm stop web --wait >/dev/null
check "a machine that is stopped says how to start it" refuses "ferry vm start web" log_in true
check "an unknown one is unknown" refuses "machine 'other' not found" "$ferry" vm ssh --runtime-dir "$work/run1" other
finish
