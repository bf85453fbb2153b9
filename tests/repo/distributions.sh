#!/bin/sh
# test[bookworm]: soak alone limit=5400 -- bookworm run test demo lint deb
# test[trixie]: soak alone limit=5400 -- trixie run test demo lint deb
# test[sid]: soak alone limit=3600 -- sid setup-features all
# distributions.sh SUITE GOAL...: makes these goals in a fresh root of another release of Debian, without a warning.
TMPDIR=/var/tmp # /tmp may be in memory
. tests/lib/test.sh
[ "$(id -u)" = 0 ] || skip_all "Debian $1" "needs root"
suite=$1 system=$work/system
shift

# The system becomes the root of its mount namespace, because the kernel refuses user namespaces in a plain chroot.
inside() {
    unshare --mount sh -ec 'mount --bind "$0" "$0" && cd "$0"
        for folder in dev proc sys; do mount --rbind /$folder $folder; done
        mount --move . / && exec chroot . "$@"' "$system" \
        env -i -C /src HOME=/root PATH=/usr/sbin:/usr/bin WERROR=1 ${http_proxy:+"http_proxy=$http_proxy"} \
        NODE_EXTRA_CA_CERTS=/etc/ssl/host-certificates.crt "$@" </dev/null
}
# The system reaches the network as this host does, including through a proxy with its own certificate authority.
copy_checkout() {
    mkdir "$system/src" && git ls-files -z | tar -c --null -T - | tar -x --no-same-owner -C "$system/src" &&
        tr -d - </proc/sys/kernel/random/uuid >"$system/etc/machine-id" &&
        install -D -m 644 /etc/ssl/certs/ca-certificates.crt "$system/etc/ssl/host-certificates.crt" &&
        cp /etc/hosts "$system/etc" && inside sh -c 'git init -q && git add -A'
}

# sid's lists expire within a week, and the mirror may be a snapshot. Their signature is still checked.
require "a root of $suite" unshare --mount mmdebstrap --variant=minbase --include=make,git --dpkgopt=force-unsafe-io \
    "$suite" "$system" "deb [check-valid-until=no] $(scripts/debian-mirror "$suite") $suite main"
require "with this checkout" copy_checkout
for goal in "$@"; do
    check "make $goal" inside make "-j$(nproc)" "$goal"
done
finish
