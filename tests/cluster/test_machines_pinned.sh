#!/bin/sh
# test: check kvm namespaces leases
# Undeclared files pin a machine to its host, but migrations and drains still try to move it.
# At $own, host 2 has a directory of its own, which is $own.2 from outside. Both hosts share $work without declaring it.
security=
. tests/lib/hosts.sh

own=$work/own
mkdir -p "$own" "$own.2/boot" "$own.2/isos" "$work/declared" "$work/ssd"
cp "$guest" "$own.2/boot/kernel"
head -c 65536 /dev/urandom | tee "$own.2/isos/a.iso" >"$own.2/isos/b.iso"
truncate -s 2M "$own.2/isos/base" && head -c 5000 /dev/urandom >>"$own.2/isos/base"
mkdir -p "$work/near1" "$work/near2/imports"
facts 1 --host-pool "declared=$work/declared" --host-pool "near=$work/near1,local"
facts 2 --host-pool "declared=$work/declared" --host-pool "near=$work/near2,local" --host-pool "ssd=$work/ssd,local"
require "a cluster starts" hosts_start 1
members=2
network_add 2
host_boot 2 --role learner --join "$(on 1 cluster token --quiet)@$(member_address 1)"
require "with two hosts" await hosts_alive 2
nsenter --target "$(cat "$work/init2")" --mount --pid mount --no-mtab --bind "$own.2" "$own"

create() { # NAME KERNEL OPTION...
    name=$1 kernel=$2
    shift 2
    quiet on 1 vm create "$name" --wait --kernel "$kernel" --append test=idle --memory 32M --host h2 "$@" &&
        quiet on 1 set "$name" --any-host
}
runs_on() { machine_runs_with "$1" ".host == \"$2\" and .deadline == $3"; }
restart_ferryd() { ferryd_kill "$1" && ferryd_start "$1"; }

# ---- a file disappears from a pool ----
reports() { kill -HUP "$(ferryd_pid 2)" && sleep 0.5 && on 1 cluster status 2>&1 | grep "$1"; }
reports_iso() { reports "tidied.iso' no longer exists"; }
for pool in shared ssd; do
    cp "$own.2/isos/a.iso" "$work/$pool/tidied.iso"
    truncate -s 1M "$work/$pool/tidied.base"
    require "a machine has an ISO in the pool '$pool'" create tidied "$guest" --disk $pool:tidied.iso,ro \
        --disk $pool:tidied.ov,base=$pool:tidied.base
    mv "$work/$pool/tidied.iso" "$work/$pool/old.iso"
    check "the status reports that it's missing" await reports_iso
    mv "$work/$pool/old.iso" "$work/$pool/tidied.iso"
    check "until it's back" await not reports "might not restart"
    echo other >"$work/$pool/tidied.base"
    check "it also reports a replaced base image" await reports "tidied.ov' has a backing file that may have changed"
    quiet on 1 rm --force --yes tidied
done

# ---- published ports ----
protection_is() { on 1 info "$1" --format json | jq -r .protection | grep "$2"; }
require "a machine publishes a port" create web "$guest" --net user,tcp=8080:80
check "and is protected" await protection_is web ^protected
quiet on 1 vm create rival --wait --kernel "$guest" --append test=idle --memory 32M --net user,tcp=8080:80
check "until a machine on the other host publishes it too" await protection_is web "same port"
says "which also prevents a migration" 1 "*port 8080 is in use*" on 1 migrate web h1
require "a machine listens on its host's address" create listener "$guest" --net user,tcp=10.77.0.2/8081:80
check "which pins it" protection_is listener "'10.77.0.2' is a host-specific address"
quiet on 1 rm --force --yes web rival listener

# ---- migrations and drains ----
require "a machine has an undeclared kernel and ISO" create booted "$own/boot/kernel" --disk "$own/isos/a.iso,ro"
require "one has a shared disk and such an ISO" create stopped "$guest" --disk shared:1M --disk "$own/isos/b.iso,ro"
require "one has an undeclared disk that both hosts reach" create common "$guest" --disk "$work/common.img,size=1M"
require "one has a shared disk with an undeclared base image, and the first one's ISO" create based "$guest" \
    --disk "shared:based.img,base=$own/isos/base" --disk "$own/isos/a.iso,ro"
check "a pinned machine has no deadline" await runs_on booted h2 false
quiet on 1 kill stopped
define() { quiet on 2 vm create "$@" --stopped --append test=idle --memory 32M; }
require "one has never run" define fresh --kernel "$own/boot/kernel" --disk shared:1M
require "and one has no files yet" define blank --kernel "$guest" --disk "$own/blank.img,size=1M"
check "a drain moves all of them" on 1 cluster drain h2 --wait
check "and copies the read-only files" diff -r "$own" "$own.2"
on 1 cluster undrain h2 >/dev/null
check "a stopped machine migrates back to its files" on 1 migrate stopped h2 --offline
says "it has no logs there yet" 1 "*no logs on host 'h2'*" on 1 logs stopped
says "and its location is reported" 1 "*stopped on host 'h2'*" on 1 migrate stopped --status
check "it starts there" eval 'quiet on 1 start stopped && await runs_on stopped h2 false'
echo old >>"$own.2/boot/kernel"
says "a different kernel on the target is an error" 1 "*boot/kernel' differs*move the destination's copy*" on 1 migrate booted h2
rm "$own.2/boot/kernel"
cp "$own/isos/base" "$own.2/isos/a.iso"
says "and so is a different ISO" 1 "*a.iso' has different contents*ferry set --remove*" on 1 migrate booted h2
check "which isn't overwritten" cmp "$own/isos/base" "$own.2/isos/a.iso"
cp "$own/isos/a.iso" "$own.2/isos/a.iso"
update_kernel() { cat "$1/boot/kernel" "$own/isos/b.iso" >"$1/next" && mv "$1/next" "$1/boot/kernel"; }
update_kernel "$own"
says "an updated kernel doesn't revert to the target's old one" 1 "*kernel' differs*destination*" on 1 migrate booted h2
update_kernel "$own.2"
check "the machine migrates once both hosts have the update" on 1 migrate booted h2
update_kernel "$own.2" && rm "$own/boot/kernel"
check "or if the target has no kernel" on 1 migrate booted h1
check "in which case it receives the new one" cmp "$own/boot/kernel" "$own.2/boot/kernel"
quiet on 1 kill booted common stopped based

nsenter --target "$(cat "$work/init2")" --mount --pid mount --no-mtab --bind "$own.2/boot" /boot
mkdir "$work/boot1" && nsenter --target "$(cat "$work/init1")" --mount --pid mount --no-mtab --bind "$work/boot1" /boot
require "a machine boots its host's kernel" create system /boot/kernel
says "which a migration doesn't copy" 1 "*/boot/kernel*" on 1 migrate system h1
check "because the target's boot loader would find it" test ! -e "$work/boot1/kernel"
require "another one has an ISO there" create tools "$guest" --disk /boot/kernel,ro
says "which isn't copied either" 1 "*/boot/kernel' is missing*" on 1 migrate tools h1
quiet on 1 rm --force --yes system tools

head -c 8M /dev/urandom >"$own.2/large.iso"
require "two machines have the same ISO" eval 'create slow "$guest" --disk "$own/large.iso,ro" &&
    create fast "$guest" --disk "$own/large.iso,ro" --disk near:imports/data.img,size=1M'
quiet on 1 migrate slow h1 --bandwidth 64K --no-wait
is_copying() { on 2 migrate slow --status | grep "read-only files"; }
require "the target is receiving it for one of them" await is_copying
check "but not under its final name" test ! -e "$own/large.iso"
quiet on 1 migrate slow --cancel
check "the other migrates, with a disk in a subdirectory of a local pool" on 1 migrate fast h1
check "and only the complete ISO remains" cmp "$own"/large.iso* "$own.2/large.iso"
quiet on 1 kill slow
rm "$work"/near2/imports/data.img*
require "another machine has a disk with the same name" create twin "$guest" --disk near:imports/data.img,size=1M
quiet on 1 kill twin
says "the error doesn't advise renaming it" 1 "*belongs to another machine*a different host*" on 1 migrate fast h2
on 1 rm --force --yes slow fast twin >/dev/null 2>&1

require "a machine has a disk that only its host reaches" create alone "$guest" --disk "$own/alone.img,size=1M"
cp -a "$own.2"/alone.img* "$own"
says "it doesn't migrate to a copy, and the error proposes a pool" 1 "*host-pool = own*=$own*" on 1 migrate alone h1
quiet on 1 kill alone
cp -a "$own.2"/alone.img* "$own"
says "nor does it while it's stopped" 1 "*host-pool = own*=$own*" on 1 migrate alone h1 --offline
if [ -e /usr/share/OVMF/OVMF_CODE_4M.fd ]; then # an offline migration doesn't run the firmware
    require "another machine runs" create uefi "$guest" --disk shared:1M
    quiet on 1 kill uefi
    use_variables() { # FILE
        quiet on 2 cluster api vm.set name=uefi "revision=$(machine_field uefi revision)" "next=$(jq -n --arg file "$1" \
            '{kernel: null, append: null, firmware: "uefi", firmware_vars: $file, memory: 134217728, force: true}')"
    }
    use_variables "$own/vars"
    says "a pinned variable store isn't copied" 1 "*must be on storage shared*" on 1 migrate uefi h1 --offline
    use_variables "$work/vars"
    check "but one that both hosts reach migrates" await quiet on 1 migrate uefi h1 --offline
fi

# ---- a disk has another name on one host ----
ln -s "$work/declared" "$own.2/link"
require "a machine uses a pool through a link" create linked "$guest" --disk "$own/link/linked.img,size=1M"
quiet on 1 kill linked
says "the other host recognizes the disk" 0 "*unknown*linked *declared:linked.img*" on 1 disk ls
check "and doesn't delete it" refuses "'linked' is using" on 1 disk rm declared:linked.img --host h1
quiet on 1 set linked --remove disk0 && quiet on 2 set blank --disk "$own/link/linked.img,ro"
check "not even if a machine only reads it" refuses "'blank' is using" on 1 disk rm declared:linked.img --host h1
quiet on 1 vm create gold --wait --kernel "$guest" --append test=idle --memory 32M --host h1 --disk declared:1M && quiet on 1 kill gold
volume=$(basename "$work"/declared/gold-????????)
require "the machine reads another machine's volume through a link" quiet on 2 set blank --disk "$own/link/$volume,ro"
check "which outlasts its owner" eval 'quiet on 1 rm --yes gold && test -e "$work/declared/$volume"'
quiet on 1 rm --yes blank fresh
check "until no machine uses it" on 1 disk rm declared:linked.img --host h1

# ---- lost protection ----
require "a machine has a plain path in a pool" create guarded "$guest" --disk "$work/declared/guarded.img,size=1M"
check "so it has a deadline" await runs_on guarded h2 true
facts 2
restart_ferryd 2
check "without the pool, the status reports the loss" await status_warns "guarded.*can no longer fail over"
facts 2 --host-pool "declared=$work/declared"
restart_ferryd 2
check "the pool restores the deadline" await runs_on guarded h2 true
quiet on 1 kill guarded

# ---- the loss of the host ----
power_off 2
check "the host isn't removed with a machine's only disk" await refuses "host 'h2'.*'alone'.*local disks" on 1 cluster remove h2
quiet on 1 cluster declare-dead h2 --yes
require "until it's declared dead" on 1 cluster remove h2
check "the stopped machine is stuck" await status_warns "'alone' is stuck: only the lost host 'h2' had"
check "one in a shared pool still starts" on 1 start guarded
cp -a "$own.2"/alone.img* "$own"
for name in stopped alone; do
    check "'$name' starts on the host that an operator chooses" eval "quiet on 1 set $name --host h1 && on 1 start $name"
done

check "no machine ran twice" check_traces
finish
