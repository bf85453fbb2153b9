#!/bin/sh
# test: soak kvm namespaces
# A tenant can't fill the members' memory by changing one large machine again and again.
security=
. tests/lib/hosts.sh

mkdir "$work/pool"
use_own_pool "$work/pool"
truncate -s 16M "$work/raw"
facts 1 --host-pool "disks=$work/pool" --listen-web 10.77.0.1:8443
"$ferry" image import "$work/raw" --name own --image-dir "$work/images1" --quiet >/dev/null
require "a host is a cluster" hosts_start 1
for tenant in acme greedy; do
    on 1 cluster tenant set $tenant >/dev/null
    on 1 cluster token create --role operator --tenant $tenant --name "of-$tenant" >"$work/$tenant"
done
require "another tenant has a machine" quiet on 1 vm create box --tenant acme --kernel /dev/null --stopped
check "a tenant has a budget of its own for the size of its changes" hub tests/cluster/lying_tenant.py budget "$work"
finish
