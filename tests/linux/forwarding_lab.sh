#!/bin/sh
# test: soak lab limit=900
# Linux keeps an SSH login, a download and an upload while it migrates between hosts that share nothing: to a second host, to a
# third one, and back. Runs itself in the lab.
files=build/forwarding

if [ "$1" != inside ]; then
    # Dropbear with its libraries, for the guest and for the client.
    set -e
    rm -rf $files
    mkdir -p $files/root/ssh
    cp "$(scripts/debian-package dropbear-bin)"/usr/*bin/* "$(scripts/debian-package libtomcrypt1)"/usr/lib/*/*.so.1 \
        "$(scripts/debian-package libtommath1)"/usr/lib/*/*.so.1 $files/root/ssh
    for library in $(LD_LIBRARY_PATH=$files/root/ssh ldd $files/root/ssh/dropbear | grep -o '[[:space:]]/[^ ]*'); do
        cp "$library" $files/root/ssh
    done
    mkdir -p $files/root/root/.ssh
    LD_LIBRARY_PATH=$files/root/ssh $files/root/ssh/dropbearkey -t ed25519 -f $files/root/ssh/key 2>/dev/null |
        grep ^ssh- >$files/root/root/.ssh/authorized_keys
    chmod -R go-w $files/root
    (cd $files/root && find . | cpio --create --format=newc --owner=0:0 --quiet) >$files/ssh.cpio
    exec scripts/lab --cpus 1 --timeout 850 --file $files/ssh.cpio -- "$0" inside
fi

. tests/lib/separate_hosts.sh
require "three hosts have a network" separate_hosts_start
cat $files/ssh.cpio build/linux/initramfs.cpio.gz >"$work/initrd"
(cd "$work" && cpio -id) <$files/ssh.cpio 2>/dev/null

# The guest serves the download at a published port, and fetches the upload by a connection of its own.
cat >"$work/script" <<'END'
ip link set eth0 mtu 65520
chmod 700 /root
cat >/tmp/download <<'INNER'
read -r request
until [ -e /tmp/end ]; do head -c 150000 /dev/urandom; sleep 2; done | tee /tmp/down
INNER
nc -l -p 80 -e sh /tmp/download &
/ssh/ld-linux-x86-64.so.2 --library-path /ssh /ssh/dropbear -F -E -r /ssh/key
END
cat >"$work/upload" <<END
read -r request || exit
until [ -e $work/end ]; do head -c 150000 /dev/urandom || exit; sleep 2; done | tee $work/up
END
hub socat -t 850 TCP-LISTEN:9000,fork "EXEC:sh $work/upload" &
# shellcheck disable=SC2016 # for socat's shell
hub socat TCP-LISTEN:9001,fork 'SYSTEM:echo $SOCAT_PEERADDR' &
require "Linux starts" on 1 run build/linux/vmlinuz --name web --detach --initrd "$work/initrd" --memory 160M -p 8080:80 -p 2222:22 \
    --append "console=ttyS0 quiet nokaslr mitigations=off cryptomgr.notests ferry.ip=dhcp ferry.mode=cmd64=$(base64 "$work/script" | tr -d '\n')"
at_exit 'passing || tail -n 15 "$work"/?/web/*log "$work/login" | sed "s/^/# /"'
require "with an SSH server" await grep -q "Not backgrounding" "$work/1/web/console.log"

log_in() { hub "$work/ssh/ld-linux-x86-64.so.2" --library-path "$work/ssh" "$work/ssh/dbclient" -y -y -i "$work/ssh/key" -p 2222 "$@"; }
mkfifo "$work/commands"
log_in root@10.9.0.1 sh <"$work/commands" >"$work/login" 2>&1 &
exec 7>"$work/commands"
number=0
# prints TEXT COMMAND: in the one login.
prints() {
    number=$((number + 1))
    echo "echo \"$number: \$($2)\"" >&7
    await grep -q "^$number: " "$work/login" && grep -qxF "$number: $1" "$work/login"
}
require "a user logs in" prints Linux uname
echo get | hub socat -t 850 - TCP:10.9.0.1:8080,shut-none >"$work/down" &
download=$!
size_of() { wc -c <"$work/$1"; }
exceeds() { [ "$(size_of down)" -gt "$1" ]; }
require "a download begins" await test -s "$work/down"
connect() { echo "rm -f $2; nc 10.9.0.254 $1 -e sh -c '$3 >$2'"; } # PORT FILE COMMAND
echo "{ $(connect 9000 /tmp/up 'echo get; cat'); touch /tmp/uploaded; } &" >&7
require "an upload begins" prints "" "until [ -s /tmp/up ]; do sleep 1; done"

# The migrations have no TLS, which is slow in the lab. The relays' links always have it.
from=1
for to in 2 3 1; do
    on $to receive --listen tcp://10.9.0.$to:7000 --token secret --net net0=user,tcp=8080:80,tcp=2222:22 >"$work/heard$to" 2>&1 &
    await grep -q listening "$work/heard$to"
    require "the machine migrates to host $to" on $from migrate web tcp://10.9.0.$to:7000 --token secret --downtime 3s
    on $from migrate web --status | sed 's/^/# /'
    require "the login goes on, and new connections leave from there" prints 10.9.0.$to \
        "$(connect 9001 /tmp/peer 'head -n 1'); cat /tmp/peer"
    require "the download goes on" await exceeds $(($(size_of down) + 150000))
    require "and so does the upload" prints "" "until [ \$(stat -c %s /tmp/up) -gt $(size_of up) ]; do sleep 1; done"
    from=$to
done

touch "$work/end"
require "both end" prints "" "touch /tmp/end; until [ -e /tmp/uploaded ]; do sleep 1; done"
wait $download
for file in down up; do
    invariant "no byte of the ${file}load differs" prints "$(md5sum <"$work/$file")" "md5sum </tmp/$file"
    echo "# $(size_of $file) bytes"
done
finish
