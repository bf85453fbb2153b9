#!/bin/sh
# test[12]: soak kvm -- bookworm
# test[13]: soak kvm -- trixie
# first_boot.sh SUITE: the real cloud-init of this Debian reads ferry's seeds, and the real sshd lets the user in.
. tests/lib/machine.sh
[ "$(id -u)" = 0 ] || skip_all "first boots" "needs root"
cloud_init=$(scripts/debian-package cloud-init --from "$1") || exit
sshd=$(scripts/debian-package openssh-server)/usr/sbin/sshd || exit
truncate -s 1M "$work/blank"
ferry image import -q "$work/blank" --name blank >/dev/null
mkdir "$work/shared"

# boot BEFORE AFTER [OPTION]...: runs these two scripts in the guest, around cloud-init. The options are those of `ferry run`.
# If $as_clone is set, a clone of the machine boots instead.
boot() {
    boot_dir=$(mktemp -d "$work/boot.XXXXXX")
    printf '%s\n' "$1" >"$boot_dir/before"
    printf '%s\n' "$2" >"$boot_dir/after"
    shift 2
    ferry run blank --name web --kernel "$GUEST" --append test=idle --memory 32M --disk-size 1M --net none --agent off \
        --detach --no-wait "$@" >/dev/null || return
    ferry kill web >/dev/null
    if [ -n "${as_clone:-}" ]; then
        { ferry clone web --name copy --no-start && ferry rm --yes web && ferry rename copy web; } >/dev/null 2>&1 || return
    fi
    cp -a "$FERRY_RUNTIME_DIR/.machines/web" "$boot_dir/machine"
    tests/lib/smbios_shares web >"$boot_dir/smbios"
    ferry rm --yes web >/dev/null 2>&1
    mkdir "$boot_dir/seed"
    bsdtar -C "$boot_dir/seed" -xf "$boot_dir/machine/seed.iso"
    LD_PRELOAD='' unshare --mount --net --uts --pid --fork --kill-child tests/machine/cli/first_boot_guest "$boot_dir" "$cloud_init" "$sshd"
}
works='login touch file && login id -un'
without_pam='sed -i "s/UsePAM yes/UsePAM no/" /etc/ssh/sshd_config'

says "a user logs in, and the account stays locked" 0 'anna?anna:!*' boot : "$works && grep ^anna: /etc/shadow" --user anna
says "without PAM, the account has no password" 0 'anna?anna:[*]:*' boot "$without_pam" "$works && grep ^anna: /etc/shadow" --user anna
says "root, too" 0 root boot "$without_pam; usermod -p '*' root" "$works" --user root
says "but a locked password stays locked" 255 "*Permission denied*" boot "$without_pam; usermod -p '!hash' root" "$works" --user root
says "a user who is named like a group" 0 admin boot 'groupadd -f admin' "$works" --user admin
says "an image whose user has no groups" 0 anna boot 'sed -i "/^ *groups:/d" /etc/cloud/cloud.cfg' "$works" --user anna
printf '#cloud-config\nuser: deploy\n' >"$work/deploy"
says "the user of the user data" 0 deploy boot : "$works" --user-data "$work/deploy"
says "a shared folder below the home directory" 0 "anna?-t virtiofs * /home/anna/src/ferry?anna?anna" boot : \
    "$works"' && timeout 60 sh -c "until [ -s mounts ]; do sleep 0.1; done" && cat mounts && stat -c %U /home/anna/.profile /home/anna/src' \
    --user anna --share "$work/shared:/home/anna/src/ferry"

as_clone=yes
printf '#cloud-config\nwrite_files: [{path: /etc/runs, content: "ü€"}]\n' | gzip >"$work/packed"
says "a clone of an unbooted machine applies the user data" 0 "anna?ü€" boot : "$works && cat /etc/runs" --user anna --user-data "$work/packed"
ran_without_vendor_data='old=/var/lib/cloud/instances/old; mkdir -p $old/sem; touch $old/sem/config_write_files
    cp /var/lib/cloud/seed/nocloud/vendor-data $old/vendor-data.txt; echo "vendor_data: {enabled: false}" >/etc/cloud/cloud.cfg.d/own.cfg'
check "but a clone doesn't repeat it, even without vendor data" boot "$ran_without_vendor_data" \
    'grep write_files /var/lib/cloud/instance/cloud-config.txt && test ! -e /etc/runs' --user-data "$work/packed"
finish
