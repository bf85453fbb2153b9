# shellcheck shell=bash disable=SC2154 # test.sh and network.sh set the variables
# Hosts that are ordinary Debian servers, with systemd, logind, sshd and an installed ferry. They are containers, and boot in
# about a second. Their root is an unprivileged user of this computer, but only root can make them.
# Source it after network.sh.
#
#   debian_hosts_prepare [PACKAGE]...   the hosts get this computer's programs, and those of these Debian packages
#   debian_host_boot HOST               host1 has the address 10.0.0.1, and so on
#   debian_host_login HOST COMMAND      runs the command in root's login by SSH
#
# The hosts reach each other by name with ssh. All of them have $work/srv as /srv, and $work/page as /page.
# This computer finds their /run and /tmp below $work/hosts/HOST.

debian_hosts_end() {
    echo 1 >"$hosts_group/cgroup.kill"
    await grep -qx 'populated 0' "$hosts_group/cgroup.events"
    find "$hosts_group" -depth -type d -exec rmdir {} +
    umount -l "$work/hosts"
}

has_user_namespace() { [ "$(readlink "/proc/$1/ns/user")" != "$(readlink /proc/self/ns/user)" ]; }

debian_hosts_prepare() {
    local groups package
    grep -q ' 4294967295$' /proc/self/uid_map || skip_all "Debian in a container" "it needs root"
    groups=$(findmnt -nft cgroup2 -o TARGET)$(sed -n 's/^0:://p' /proc/self/cgroup)
    hosts_group=${groups%/}/${work##*/}-hosts
    { [ -e "$groups/cgroup.controllers" ] && mkdir "$hosts_group"; } ||
        skip_all "Debian in a container" "it can't make a control group of version 2"
    at_exit debian_hosts_end
    # The release is this computer's own, so that the computer's programs find their libraries.
    hosts_tree=$(tests/lib/debian_container --unpack "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)") || return
    hosts_id=$(stat -c %u "$hosts_tree")
    hosts_programs=$hosts_tree/usr:/usr
    for package in "$@"; do
        hosts_programs+=:$(scripts/debian-package "$package")/usr || return
    done
    # Not every file system can hold the upper layer of an overlay.
    mkdir "$work/hosts" && mount -t tmpfs tmpfs "$work/hosts" || return
    env -u MAKEFLAGS make -s -o all install PREFIX=/usr DESTDIR="$work/hosts/ferry" || return
    mkdir -p "$work"/{srv,page}
    chown -R "$hosts_id:$hosts_id" "$work"/{hosts/ferry,srv,page}
    unshare --user sleep infinity &
    hosts_user=$!
    echo $hosts_user >"$hosts_group/cgroup.procs"
    await has_user_namespace $hosts_user
    echo "0 $hosts_id 65536" | tee "/proc/$hosts_user/uid_map" >"/proc/$hosts_user/gid_map"
}

debian_host_directory() { install -d -o "$hosts_id" -g "$hosts_id" "$@"; }

debian_host_overlay() { # LAYERS DIRECTORY
    local layer=$work/hosts/$host/layer${2//\//-}
    debian_host_directory "$layer"/{upper,work}
    mount -t overlay -o "lowerdir=$1,upperdir=$layer/upper,workdir=$layer/work" overlay "root$2"
}

debian_host_mount() {
    local device directory
    debian_host_directory root run "$work/$host"/{root,mnt,var/lib/ferry} && debian_host_directory -m 1777 tmp
    debian_host_overlay "$hosts_tree" /
    debian_host_overlay "$work/hosts/ferry/usr:$hosts_programs" /usr
    debian_host_overlay "$hosts_tree/etc/alternatives:/etc/alternatives" /etc/alternatives
    mount --bind "$hosts_tree/usr/lib/tmpfiles.d" root/usr/lib/tmpfiles.d # the computer's own name users that are missing here
    [ ! -e /var/lib/usbutils ] || cp -a /var/lib/usbutils root/var/lib    # virt-install reads it
    cp -a "$work/hosts/ferry/etc/ferry" root/etc
    cp -a root/root/.ssh "$work/$host/root"
    debian_host_directory root/{page,var/lib/ferry}
    mount --bind run root/run
    mount --bind tmp root/tmp
    mount --bind "$work/srv" root/srv
    mount --bind "$work/page" root/page
    for directory in root mnt var/lib/ferry; do # where disks are
        mount --bind "$work/$host/$directory" "root/$directory"
    done
    mount -t tmpfs -o "mode=755,uid=$hosts_id,gid=$hosts_id" tmpfs root/dev
    debian_host_directory root/dev/{pts,net}
    for device in /dev/{null,zero,full,random,urandom,tty,kvm,fuse,net/tun}; do
        [ -e $device ] || continue
        cp -a $device root$device
        chown "$hosts_id:$hosts_id" root$device
    done
    ln -s pts/ptmx root/dev/ptmx
}

debian_host_configure() {
    local i
    echo "$host" >root/etc/hostname
    for i in {1..9}; do echo "10.0.0.$i host$i"; done >>root/etc/hosts
    tr -d - </proc/sys/kernel/random/uuid >root/etc/machine-id
    cat /proc/sys/kernel/random/uuid >run/boot_id
    [ -z "$stand_in" ] || { cp "$stand_in" root/usr/lib/stand_in.so && echo /usr/lib/stand_in.so >root/etc/ld.so.preload; }
}

# Runs as process 1, and becomes systemd.
debian_host_init() {
    mount --rbind /mnt /mnt # pivot_root refuses a mount that comes from a more privileged namespace
    cd /mnt || exit
    # A sandbox can only mount /proc if there is one of which nothing is covered.
    mkdir run/proc
    mount -t proc proc run/proc
    mount -t proc proc proc
    mount --bind /dev/null proc/cmdline
    mount --bind run/boot_id proc/sys/kernel/random/boot_id
    mount -t sysfs -o ro sysfs sys
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    mount -t devpts -o newinstance,ptmxmode=0666,gid=5 devpts dev/pts
    pivot_root . mnt
    umount -l /mnt
    exec env -i container=other /sbin/init
}

debian_host_run() {
    set -e
    debian_host_directory "$work/hosts/$host" "$hosts_group/$host"
    chown -R "$hosts_id:$hosts_id" "$hosts_group/$host"
    echo $BASHPID >"$hosts_group/$host/cgroup.procs"
    cd "$work/hosts/$host"
    debian_host_mount
    debian_host_configure
    mount --rbind root /mnt
    exec setsid nsenter --user --target "$hosts_user" unshare --mount --pid --ipc --uts --net --cgroup --fork \
        bash -ec "$(declare -f debian_host_init); debian_host_init"
}

debian_host_has_init() { pgrep -P "$2" -x systemd >"$work/init$1"; }

debian_host_ssh() {
    hub ssh -F /dev/null -i "$hosts_tree/root/.ssh/id_ed25519" -S "$work/ssh-$1" -o UserKnownHostsFile=/dev/null \
        -o StrictHostKeyChecking=no -o LogLevel=ERROR -o KexAlgorithms=curve25519-sha256 "root@10.0.0.${1#host}" "${@:2}"
}

debian_host_boot() {
    local host=$1
    unshare --mount bash -c "$(declare -f && declare -p host work stand_in "${!hosts_@}"); debian_host_run" \
        </dev/null >"$work/$host.log" 2>&1 &
    disown
    await debian_host_has_init "$host" $! || { cat "$work/$host.log" && return 1; }
    # The container's root has to own the network namespace.
    (namespace_add() { ip netns attach "$net-$1" "$(cat "$work/init$1")"; } && hub_plug "$host" "10.0.0.${host#host}") || return
    ip -n "$net-$host" route add default via 10.0.0.254
    await debian_host_ssh "$host" -n systemctl is-active multi-user.target || return
    # All commands share one connection, which ends with the host.
    (echo $BASHPID >"$hosts_group/cgroup.procs" && debian_host_ssh "$host" -MNf </dev/null &>/dev/null)
}

debian_host_login() { debian_host_ssh "$1" -- "$2"; }
