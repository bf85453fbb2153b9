#!/bin/sh
# test: check kvm namespaces
# A tenant lies in each member of each method. No file, port or limit of the host changes, and nothing of other
# tenants. The rules about records hold for each method that writes one.
security=
. tests/lib/hosts.sh

mkdir "$work/pool"
use_own_pool "$work/pool"
truncate -s 16M "$work/raw"
facts 1 --host-pool "disks=$work/pool" --listen-web 10.77.0.1:8443
"$ferry" image import "$work/raw" --name own --image-dir "$work/images1" --quiet >/dev/null
require "a host is a cluster" hosts_start 1
for tenant in acme zeta; do
    on 1 cluster tenant set $tenant --machines 100 --cpus 0 >/dev/null
    on 1 cluster token create --role admin --tenant $tenant --name "of-$tenant" >"$work/$tenant"
done
on 1 cluster token create --role admin --name root >"$work/root"
require "an operator makes a machine with limits" quiet on 1 vm create box --tenant acme --kernel "$guest" --memory 32M \
    --net user,bps=1M,allow=192.0.2.0/24 --stopped
touch "$work/confidential"
require "and one for another tenant" quiet on 1 vm create other --tenant zeta --kernel "$work/confidential" --stopped
has_image() { on 1 cluster api image.copies --format json | grep -q '"h1"'; }
require "the cluster knows the image" await has_image

of_host() {
    ip netns exec "$net-1" ss -Hltn | awk '{print $4}' | sort
    find "$work/pool" "$work/root" -type f -exec cksum {} +
}
attack() { hub tests/cluster/lying_tenant.py "$1" "$work"; }
before=$(of_host)
check "no member of a description changes what the operator has set" attack members
check "nor does any parameter of any method" attack methods
check "the host has the same files and ports" test "$(of_host)" = "$before"
check "a tenant has a budget for the rate of its changes" attack rate
check "a machine's record gives no image's name other contents" attack image_names

on 1 cluster tenant set zeta --cpus 1 --label license:sql=0 >/dev/null
require "a machine without a licence is started" quiet on 1 vm start --no-wait zeta/other
check "it doesn't get one by its rules" refuses "license:sql quota of 0" \
    on 1 cluster api vm.rules name=zeta/other 'placement={"labels": ["license:sql"]}'
finish
