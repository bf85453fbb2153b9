#!/bin/sh
# test: soak lab limit=1200
# Linux uses `--net user` as its users do: for large transfers, for apt, and as a server for OpenSSH and curl. Runs itself in the lab.
files=build/user_net
megabytes=200

if [ "$1" != inside ]; then
    # The guest gets Dropbear and this computer's apt, with their libraries.
    set -e
    rm -rf $files
    mkdir -p $files/root/extra $files/root/root/.ssh
    cp "$(scripts/debian-package dropbear-bin)"/usr/*bin/* "$(scripts/debian-package libtomcrypt1)"/usr/lib/*/*.so.1 \
        "$(scripts/debian-package libtommath1)"/usr/lib/*/*.so.1 /usr/bin/apt-get /usr/lib/apt/methods/http \
        /usr/lib/apt/methods/store $files/root/extra
    for library in $(cd $files/root/extra && LD_LIBRARY_PATH=. ldd dropbear apt-get http | grep -o '[[:space:]]/[^ ]*' | sort -u); do
        cp "$library" $files/root/extra
    done
    mkdir $files/root/lib64
    ln -s /extra/ld-linux-x86-64.so.2 $files/root/lib64
    cp --parents /usr/share/dpkg/*table $files/root
    ssh-keygen -q -t ed25519 -N '' -f $files/key
    cp $files/key.pub $files/root/root/.ssh/authorized_keys
    LD_LIBRARY_PATH=$files/root/extra $files/root/extra/dropbearkey -t ed25519 -f $files/root/extra/key >/dev/null 2>&1
    chmod -R go-w $files/root
    (cd $files/root && find . | cpio --create --format=newc --owner=0:0 --quiet) >$files/extra.cpio
    exec scripts/lab --cpus 1 --memory 2G --timeout 1150 --file $files/extra.cpio --file $files/key --file /etc/passwd \
        --file "$(command -v ssh)" --file "$(command -v curl)" --file "$(command -v dnsmasq || echo /usr/sbin/dnsmasq)" -- "$0" inside
fi

ssh=$(command -v ssh) # the hosts get a stand-in for it
. tests/lib/separate_hosts.sh
require "the host has a network" separate_hosts_start
cat $files/extra.cpio build/linux/initramfs.cpio.gz >"$work/initrd"
cp $files/key "$work/key" && chmod 600 "$work/key"

# The router is the mirror, and the host's DNS server.
mkdir "$work/mirror"
head -c 1048576 /dev/urandom >"$work/block"
for _ in $(seq $megabytes); do cat "$work/block"; done >"$work/mirror/large"
for number in $(seq 2000); do
    printf 'Package: example%s\nVersion: 1\nArchitecture: all\nFilename: example.deb\nSize: 1\n\n' "$number"
done >"$work/mirror/Packages"
printf 'Date: Thu, 01 Jan 2015 00:00:00 UTC\nSHA256:\n %s %s Packages\n' "$(sha256sum <"$work/mirror/Packages" | cut -c 1-64)" \
    "$(wc -c <"$work/mirror/Packages")" >"$work/mirror/Release"
hub busybox httpd -f -p 80 -h "$work/mirror" &
hub dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --address=/mirror.example/10.9.0.254 --local=/example/ 2>/dev/null &
hub socat -u TCP-LISTEN:9000 "CREATE:$work/uploaded" &
upload=$!
echo "nameserver 10.9.0.254" >/etc/resolv.conf

cat >"$work/script" <<'END'
ip link set eth0 mtu 65520
chmod 700 /root
mkdir -p /www /etc/apt/apt.conf.d /var/lib/apt/lists/partial /var/cache/apt/archives/partial /var/lib/dpkg
touch /var/lib/dpkg/status
echo "nameserver 169.254.0.53" >/etc/resolv.conf
echo "deb [trusted=yes] http://mirror.example/ ./" >/etc/apt/sources.list
echo 'Dir::Bin::Methods "/extra"; APT::System "Debian dpkg interface"; APT::Architectures "amd64"; APT::Sandbox::User "root";' >/etc/apt/apt.conf
echo "served by the guest" >/www/index.html
httpd -h /www
LD_LIBRARY_PATH=/extra /extra/dropbear -F -E -r /extra/key
END
require "Linux starts" on 1 run build/linux/vmlinuz --name web --detach --initrd "$work/initrd" --memory 640M -p 8080:80 -p 2222:22 \
    --append "console=ttyS0 quiet nokaslr mitigations=off cryptomgr.notests ferry.ip=dhcp ferry.mode=cmd64=$(base64 "$work/script" | tr -d '\n')"
at_exit 'passing || tail -n 15 "$work"/1/web/*log | sed "s/^/# /"'
require "with an SSH server" await grep -q "Not backgrounding" "$work/1/web/console.log"

guest() { # COMMAND
    hub "$ssh" -n -F /dev/null -i "$work/key" -p 2222 -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null \
        -o LogLevel=ERROR -o KexAlgorithms=curve25519-sha256 root@10.9.0.1 "$1"
}
says "OpenSSH logs in, and the guest sees its address" 0 "10.9.0.254 *" guest 'echo $SSH_CLIENT'
says "curl gets a page" 0 "served by the guest" hub curl -sS http://10.9.0.1:8080/
says "also at the host's ::1" 0 "served by the guest" nsenter --net="/run/netns/$net-1" curl -sS "http://[::1]:8080/"
check "apt-get update works" guest 'LD_LIBRARY_PATH=/extra /extra/apt-get update --error-on=any'
says "and has the list of packages" 0 "$(md5sum <"$work/mirror/Packages")" guest 'cat /var/lib/apt/lists/*Packages | md5sum'
check "the guest downloads $megabytes MiB" guest 'wget -q -O /large http://10.9.0.254/large'
check "and uploads them" guest 'nc 10.9.0.254 9000 -e dd if=/large bs=65536 status=none'
passing && wait $upload
invariant "no byte differs" cmp "$work/mirror/large" "$work/uploaded"
finish
