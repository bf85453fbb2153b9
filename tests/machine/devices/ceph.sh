#!/bin/sh
# test: none
# ceph.sh start|stop DIRECTORY [ADDRESS]: a Ceph cluster of one monitor, one OSD in memory and one
# manager, at this address (127.0.0.1). Everything it has is in DIRECTORY. A client finds it with
# CEPH_CONF=DIRECTORY/ceph.conf. `start` makes the pool 'test' and the user client.ferry, which has
# the rights that docs/guide/disks.md names.
#
# Debian's packages: ceph-mon ceph-osd ceph-mgr ceph-common.
set -e
dir=$(realpath -m "$2") address=${3:-127.0.0.1}
CEPH_CONF=$dir/ceph.conf
export CEPH_CONF

free_port() {
    python3 -c 'import socket; s = socket.socket(); s.bind(("'"$address"'", 0)); print(s.getsockname()[1])'
}

start() {
    mkdir -p "$dir/mon" "$dir/osd" "$dir/mgr"
    fsid=$(cat /proc/sys/kernel/random/uuid)
    mon=$address:$(free_port)
    cat >"$CEPH_CONF" <<END
[global]
fsid = $fsid
mon_host = v2:$mon/0
public_addr = $address
cluster_addr = $address
keyring = $dir/\$name.keyring
run_dir = $dir
admin_socket = $dir/\$name.\$pid.asok
log_file = $dir/\$name.log
pid_file = $dir/\$name.pid
ms_bind_msgr1 = false
osd_pool_default_size = 1
osd_pool_default_min_size = 1
osd_crush_chooseleaf_type = 0
mon_allow_pool_size_one = true
mon_warn_on_pool_no_redundancy = false
[mon]
mon_data = $dir/mon
mon_initial_members = a
mon_data_avail_crit = 1
[mgr]
mgr_data = $dir/mgr
mgr_module_path = $dir/mgr
[osd]
osd_data = $dir/osd
osd_objectstore = memstore
memstore_device_bytes = 4294967296
osd_class_default_list = *
osd_class_load_list = *
[client]
log_file = /dev/null
admin_socket =
END
    ceph-authtool --create-keyring "$dir/mon.keyring" --gen-key -n mon. --cap mon 'allow *' >/dev/null
    ceph-authtool --create-keyring "$dir/client.admin.keyring" --gen-key -n client.admin \
        --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *' >/dev/null
    ceph-authtool "$dir/mon.keyring" --import-keyring "$dir/client.admin.keyring" >/dev/null
    monmaptool --create --fsid "$fsid" --addv a "[v2:$mon]" "$dir/monmap" >/dev/null
    ceph-mon --mkfs -i a --monmap "$dir/monmap" --keyring "$dir/mon.keyring"
    cp "$dir/mon.keyring" "$dir/mon.a.keyring"
    ceph-mon -i a
    ceph auth get-or-create mgr.x mon 'allow profile mgr' osd 'allow *' >"$dir/mgr.x.keyring" 2>/dev/null
    ceph-mgr -i x
    osd=$(cat /proc/sys/kernel/random/uuid)
    ceph osd new "$osd" >/dev/null
    ceph auth get-or-create osd.0 mon 'allow profile osd' mgr 'allow profile osd' osd 'allow *' \
        >"$dir/osd.0.keyring" 2>/dev/null
    ceph-osd -i 0 --mkfs --osd-uuid "$osd" 2>/dev/null
    ceph-osd -i 0 2>/dev/null
    ceph osd pool create test 8 >/dev/null 2>&1
    rbd pool init test
    ceph auth get-or-create client.ferry mon 'profile rbd' osd 'profile rbd pool=test' \
        >"$dir/client.ferry.keyring" 2>/dev/null
}

stop() {
    for file in "$dir"/*.pid; do
        [ -s "$file" ] || continue
        pid=$(cat "$file")
        kill -9 "$pid" 2>/dev/null || continue # it is no longer needed
        while kill -0 "$pid" 2>/dev/null; do sleep 0.05; done
    done
}

case $1 in
start | stop) "$1" ;;
*) sed -n 's/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
esac
