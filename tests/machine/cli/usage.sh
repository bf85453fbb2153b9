#!/bin/sh
# test: quick
# What ferry says to wrong usage, and what works without KVM.
. tests/lib/machine.sh

says "no command" 2 "*Usage: ferry*run*doctor*" ferry
says "unknown command" 2 "ferry: 'frobnicate' is not a command*" ferry frobnicate
says "a disk as virt-install writes it" 1 "*open disk image '*nowhere'*" ferry run --kernel x --disk path=nowhere
says "without a path" 2 "*'size=20G'*expected a path*--disk-size*" ferry run debian --disk size=20G
says "a number of CPUs as their model" 2 "*invalid CPU model '2'*use --cpus N*" ferry run --cpu 2
# Each command would take twice as long with GnuTLS, and each machine 500 KiB more.
check "GnuTLS is loaded only when it is needed" sh -c '
    LD_TRACE_LOADED_OBJECTS=1 ferry >"$1" && grep -q libuv "$1" && ! grep gnutls "$1"' - "$work/libraries"
says "help" 0 "Usage: ferry*inspect*" ferry help
says "version" 0 "ferry 0.*" ferry --version
for command in run ps inspect stats why balloon set console logs events wait stop kill pause resume reset rm doctor version; do
    says "$command --help" 0 "Usage: ferry $command*--help*" ferry $command --help
    says "help $command" 0 "Usage: ferry $command*--help*" ferry help $command
    says "$command: unknown option" 2 "ferry $command: unknown option --frobnicate*" ferry $command --frobnicate
done
says "the methods of the API are listed" 0 "*vm.pause *Pauses a machine*" ferry cluster api
says "and their parameters checked" 2 "ferry cluster api: missing required parameter \"name\"*" ferry cluster api vm.pause
says "an option for all machines" 2 "*use \`ferry stop \$(ferry ps -q)\`*" ferry stop --all
says "missing value" 2 "ferry run: option --kernel requires a value*" ferry run --kernel
says "value where none belongs" 2 "ferry run: option --detach takes no value*" ferry run --detach=yes
says "too many arguments" 2 "ferry logs: unexpected argument 'b'*" ferry logs a b
says "missing argument" 2 "ferry pause: missing argument*" ferry pause
says "options may follow arguments, also with POSIXLY_CORRECT" 0 "Usage: ferry rm *" env POSIXLY_CORRECT=1 ferry rm web --help
full_pipe() {
    /usr/bin/python3 -Sc '
import contextlib, os, subprocess, sys
reader, writer = os.pipe2(os.O_NONBLOCK)
with contextlib.suppress(BlockingIOError):
    while True:
        os.write(writer, bytes(4096))
command = subprocess.Popen(sys.argv[1:], stdout=writer)
os.close(writer)
with contextlib.suppress(subprocess.TimeoutExpired):
    command.wait(0.5)
os.set_blocking(reader, True)
print(open(reader, "rb").read().lstrip(bytes(1)).decode())
sys.exit(command.wait())' "$@"
}
says "output waits for a full pipe that doesn't block" 0 "Usage: ferry *" full_pipe ferry --help
says "a disk's ID isn't taken for a part of a file's name" 2 "*diskN,OPTION*" ferry set web --disk disk0=a.img,size=1M
says "options may be shortened" 2 "ferry run: invalid size '3x' for --memory*" ferry run --mem 3x
says "ambiguous beginning" 2 "ferry run: option --on is ambiguous*" ferry run --on exit

says "no kernel" 2 "ferry run: nothing to boot*" ferry run --name web
says "neither a file nor an image" 1 "ferry run: file './nowhere' not found*" ferry run ./nowhere
says "bad name" 2 "ferry run: invalid machine name 'Web!'*" ferry run --name 'Web!' --kernel x
says "which is explained in words" 2 "*expected 1 to 40 lowercase letters*" ferry run --name 'Web!' --kernel x
says "QEMU's single dash" 2 "ferry run: unknown option -name; did you mean --name?*" ferry run -name web
says "docker's -it without an image" 2 "ferry run: -i and -t only apply to*image*" ferry run -it "$GUEST"
says "an image that is mistyped" 1 "*did you mean 'debian'?*" ferry run debain
says "Docker's default tag" 1 "*did you mean 'ubuntu'?*" ferry run ubuntu:latest
says "a version alone" 1 "*did you mean 'ubuntu:24.04'?*" ferry run 24.04
says "a timeout without a unit is in seconds" 1 "*machine 'nobody' not found*" ferry stop --timeout 10 nobody
says "bad size" 2 "ferry run: invalid size '12Q' for --memory*" ferry run --kernel x --memory 12Q
says "too little memory" 2 "ferry run: invalid memory size 1 MiB*" ferry run --kernel x --memory 1M
says "odd memory" 2 "ferry run: *multiple of 4096*" ferry run --kernel x --memory 16777217
says "bad CPU count" 2 "ferry run: *'65' for --cpus*1 to 64*" ferry run --kernel x --cpus 65
says "bad choice" 2 "ferry run: invalid value 'x' for --on-reboot: expected one of restart, exit*" ferry run --kernel x --on-reboot x
says "bad choice of four" 2 "ferry run: invalid value 'x' for --on-panic: expected one of crash, reset, pause, ignore*" ferry run --kernel x --on-panic x
says "bad disk option" 2 "ferry run: invalid option 'rw' for --disk*" ferry run --kernel x --disk a,rw
says "network that isn't known" 2 "ferry run: invalid network 'bridge=br0' for --net: expected user,*" ferry run --kernel x --net bridge=br0
says "missing kernel" 1 "ferry run: *kernel '*/nowhere': No such file or directory" ferry run --kernel nowhere
says "missing kernel, detached" 1 "ferry run: *kernel '*/nowhere': No such file*" ferry run --detach --kernel nowhere
says "missing disk" 1 "ferry run: *nodisk*No such file*size=*" ferry run --kernel "$GUEST" --disk nodisk
printf 'QFI\373\0\0\0\3' >"$work/header.img"
truncate -s 512 "$work/header.img"
says "a disk image that isn't raw" 2 "ferry run: refusing to guess the format of '*/header.img' because *qcow2 header*format=qcow2*" \
    ferry run --kernel nowhere --disk "$work/header.img"
says "unless the user says so" 1 "ferry run: *kernel '*/nowhere'*" ferry run --kernel nowhere --disk "$work/header.img,format=raw"
echo "# A text" >"$work/README.md"
says "a text is nothing that runs" 2 "ferry run: '*/README.md' isn't a disk image, installer or kernel*" \
    ferry run "$work/README.md"
python3 -m zipfile -c "$work/disk.zip" "$work/README.md"
says "nor is it a disk" 2 "ferry run: '*/README.md' doesn't look like a disk*" ferry run --kernel nowhere --disk "$work/README.md"
says "nor is an archive" 2 "ferry run: '*/disk.zip' is an archive*not a disk image*" ferry run --kernel nowhere --disk "$work/disk.zip"
# A partition table that counts in sectors of 4096 bytes: the protective entry of its MBR, and the header of its GPT.
truncate -s 1M "$work/4k.img"
printf '\0\0\2\0\356\377\377\377\1\0\0\0\377' | dd of="$work/4k.img" bs=1 seek=446 conv=notrunc 2>/dev/null
printf '\125\252' | dd of="$work/4k.img" bs=1 seek=510 conv=notrunc 2>/dev/null
printf 'EFI PART\0\0\1\0%012d\1%047d\2\0\0\0\0\0\0\0\200\0\0\0\200\0\0\0' 0 0 | tr 0 '\0' |
    dd of="$work/4k.img" bs=4096 seek=1 conv=notrunc 2>/dev/null
says "the guest gets the sectors of the partition table" 0 "*\"sector_size\": 4096*" \
    ferry vm create web --disk "$work/4k.img" --dry-run
says "unless the user chooses others" 0 "*\"sector_size\": 512*" ferry vm create web --disk "$work/4k.img,sector=512" --dry-run
echo "{\"disks\": [{\"path\": \"$work/header.img\"}]}" >"$work/known.json"
says "or it is the disk of a known machine" 1 "ferry run: *kernel '*/nowhere'*" ferry run --kernel nowhere --config "$work/known.json"
# The beginning of a Linux kernel.
{ head -c 514 /dev/zero && printf HdrS; } >"$work/linux"
says "Linux without a console" 1 "note: without console=ttyS0 in --append, Linux output won't appear*" \
    ferry run --kernel "$work/linux" --append quiet
says "missing kernel with --debug-exit" 2 "ferry run: *kernel '*" ferry run --debug-exit --kernel nowhere
check "failed starts leave no machine" [ -z "$(ls "$FERRY_RUNTIME_DIR")" ]

echo '{"kernel": "/k", "cpuz": 1}' >"$work/unknown.json"
echo '{"kernel": ' >"$work/broken.json"
says "config: unknown key is named" 2 "*unknown.json: unknown key 'cpuz'*" ferry run --config "$work/unknown.json"
says "config: broken JSON" 2 "*broken.json, line*" ferry run --config "$work/broken.json"
says "config: missing file" 2 "*none.json*No such file*" ferry run --config "$work/none.json"

says "help of a group of commands" 0 "*ferry vm COMMAND*create*" ferry help vm
says "a group without a command" 2 "Usage: ferry cluster COMMAND*" ferry cluster
says "a command that a group hasn't" 2 "ferry: 'vm nonsense' is not a command*" ferry vm nonsense
says "no ferryd" 1 "ferry vm ls: ferryd isn't running on this host *" ferry vm ls
says "a choice that has no default" 2 "*invalid value 'boss' for --role: expected one of viewer, operator, admin*" \
    ferry cluster token create --role boss
says "options come from the table of methods" 0 "*--ttl TIME*--read-only *--tenant TENANT*--out DIR*" \
    ferry cluster client-certificate --help
says "and so do their limits" 2 "*--ttl: duration '4000d' is too long*" ferry cluster token create --role admin --ttl 4000d
says "and which ones are needed" 2 "*--role * is required*" ferry cluster token create
says "a method for users of a host has no --cluster" 2 "*unknown option --cluster*" ferry cluster release --cluster x
says "a name that isn't UTF-8" 2 "*isn't valid UTF-8*" ferry cluster tenant show "$(printf '\377')"
check "a cluster's machine takes the --restart of ferry run" sh -c \
    '[ "$(ferry vm create m --kernel /x --restart no --dry-run | jq -r .restart)" = never ]'
says "a tenant's machine" 1 "*invalid name 'acme/m'*'m'*--tenant acme" \
    ferry vm create acme/m --kernel /x
says "a relative path for all hosts" 1 "*invalid path 'x'*absolute path*" ferry vm create m --kernel x
says "ps of nothing" 0 "NAME *" ferry ps -a
check "ps as JSON" sh -c '[ "$(ferry ps --format json | jq -c .)" = "[]" ]'
for command in pause resume reset stop kill inspect stats events console logs wait rm; do
    says "$command: no such machine" 1 "ferry $command: machine 'nobody' not found*" ferry $command nobody
done
says "rm without names" 2 "ferry rm: specify either machine names or --all*" ferry rm
says "bad time" 2 "ferry stop: invalid duration '5x' for --timeout*" ferry stop --timeout 5x x

# ---- what is printed, and where ----
says "help of help" 0 "Usage: ferry*inspect*" ferry help --help
for command in "ps" "ps --format json" "version" "run --help" "doctor --format json"; do
    # shellcheck disable=SC2086,SC2016
    says "$command to a full disk" 1 "ferry: cannot write output: *" \
        sh -c 'ferry "$@" >/dev/full' - $command
done
# shellcheck disable=SC2016
says "to a closed output" 1 "ferry: cannot write output: Bad file descriptor" sh -c 'ferry ps >&-'

# ---- addresses ----
says "receive: a port that is none" 2 "*port 0 to 65535*" ferry receive --listen tcp://127.0.0.1:65536
says "store: a port that is none" 1 "*127.0.0.1:65536*" ferry cluster store get a --store 127.0.0.1:65536

# ---- ferryd ----
says "ferryd --version" 0 "ferryd 0.*" ferryd --version
says "ferryd --help" 0 "Usage: ferryd*--version*" ferryd --help
says "ferryd: nothing said" 2 "ferryd: --data DIR is required*--help*" ferryd
says "ferryd: unknown option" 2 "ferryd: unknown option --nonsense (see \`ferryd --help\`)" ferryd --nonsense
says "ferryd: a missing value" 2 "ferryd: option --data requires a value*" ferryd --data
says "ferryd: an argument" 2 "ferryd: unexpected argument 'x'*" ferryd x
says "ferryd: a wrong value" 2 "ferryd: --segment: size '1' is out of range (8 MiB*" ferryd --segment 1
says "ferryd: wrong timeouts" 2 "ferryd: *'5' for --election: expected a range*" ferryd --election 5
says "ferryd: a store without memory" 2 "ferryd: --memory: size '0' is out of range*" ferryd --memory 0
says "ferryd: a wrong pool" 2 "ferryd: invalid pool 'x' for --host-pool: expected NAME=*" ferryd --host-pool x
# ferryd refuses to wait for `ferry cluster init` or `join` where neither could ever succeed.
# ferryd_refuses NAME PATTERN DATA PEER CLIENT [OPTION]...
ferryd_refuses() {
    refuses=$1 pattern=$2 data=$3 peer=$4 client=$5
    shift 5
    says "ferryd: $refuses" 1 "$pattern" timeout 60 ferryd --data "$data" --name a --listen-peer "$peer" \
        --listen-client "$client" "$@"
}
ferryd_refuses "no port to listen at" "ferryd: invalid address 'foo'*" "$work/d" foo 127.0.0.1:7001
ferryd_refuses "too large a port" "ferryd: invalid address '127.0.0.1:65536'*" "$work/d" 127.0.0.1:7000 127.0.0.1:65536
ferryd_refuses "no address for monitors" "ferryd: invalid address 'foo' for --metrics*" "$work/d" 127.0.0.1:7000 127.0.0.1:7001 --metrics foo
ferryd_refuses "data in a file" "ferryd: the --data path '*/unknown.json' is not a directory" "$work/unknown.json" 127.0.0.1:7000 127.0.0.1:7001
ferryd_refuses "data nowhere" "ferryd: cannot create directory '/proc/x': *" /proc/x 127.0.0.1:7000 127.0.0.1:7001
ferryd_refuses "certificates that aren't there" "ferryd: cannot * TLS *none.pem*" "$work/d" 127.0.0.1:7000 127.0.0.1:7001 \
    --tls-cert none.pem --tls-key none.pem --tls-ca none.pem

mkdir "$work/open" && chmod 777 "$work/open"
says "open runtime directory" 1 "ferry ps: runtime directory '*/open' is writable by other users*" \
    ferry ps --runtime-dir "$work/open"
long=$work/$(printf 'x%.0s' 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 \
    31 32 33 34 35 36 37 38 39 40 41 42 43 44 45 46 47 48 49 50 51 52 53 54 55 56 57 58 59 60 61 62 63 64 65 \
    66 67 68 69 70 71 72 73 74 75 76 77 78 79 80)
says "long runtime directory" 1 "ferry run: *shorter runtime directory*" \
    ferry run --name web --kernel "$GUEST" --runtime-dir "$long"

# The manual page knows every command and option.
missing=
sed 's/\\-/-/g' docs/man/ferry.1 >"$work/manual"
for command in $(ferry help --all | sed -n 's/^  \([a-z][a-z-]*\) .*/\1/p'); do
    grep -Eq "^\.SS (.*\| )?$command\b" "$work/manual" || missing="$missing $command"
    for option in $(ferry help --all "$command" | grep -oE '^ +(-., )?--[a-z-]+' | grep -oE -- '--[a-z-]+'); do
        grep -q -- "$option" "$work/manual" || missing="$missing $command:$option"
    done
done
[ -z "$missing" ] && ok "ferry(1) has all of it" || not_ok "ferry(1) has all of it" "$missing"
missing=
sed 's/\\-/-/g' docs/man/ferryd.1 >"$work/manual"
for option in $(ferryd --help | grep -oE -- '--[a-z-]+'); do
    grep -q -- "$option" "$work/manual" || missing="$missing $option"
done
[ -z "$missing" ] && ok "ferryd(1) has all of it" || not_ok "ferryd(1) has all of it" "$missing"

# shellcheck disable=SC2016 # the inner shell's
check "doctor names missing programs" sh -c 'PATH=$(dirname "$(command -v ferry)") ferry doctor >"$1"
    grep -q "qemu-img isn.t installed.*apt-get install qemu-utils" "$1"' - "$work/doctor"

# without_kvm COMMAND...: in a mount namespace whose /dev has no kvm.
without_kvm() {
    [ -e /dev/kvm ] || { "$@"; return; }
    mkdir -p "$work/dev"
    # shellcheck disable=SC2016 # the inner shell's
    unshare --map-root-user --mount sh -c 'mount -t tmpfs dev "$0" || exit
        for node in null zero full urandom; do : >"$0/$node" && mount --bind "/dev/$node" "$0/$node" || exit; done
        mount --rbind "$0" /dev && exec "$@"' "$work/dev" "$@"
}
if without_kvm true 2>/dev/null; then
    says "doctor without KVM" 1 "*bad * kvm * to run machines*result * can't run standard guests*make shell*without-kvm)" without_kvm ferry doctor
    # shellcheck disable=SC2016
    check "doctor without KVM as JSON" sh -c \
        'echo "$1" | jq -e ".kvm_usable == false and .ring0_native == null and (.findings | length > 3)"' - \
        "$(without_kvm ferry doctor --format json)"
    says "run without KVM" 1 "ferry run: /dev/kvm isn't available*make shell*" without_kvm ferry run --name web --kernel "$GUEST"
    says "receive without KVM" 1 "ferry receive: */dev/kvm isn't available*make shell*" \
        without_kvm timeout 60 ferry receive --listen tcp://127.0.0.1:0 --token auto
    says "cpu-model without KVM" 1 "*/dev/kvm isn't available*make shell*" without_kvm ferry cpu-model
else
    skip "doctor without KVM" "this host has /dev/kvm, and no mount namespace without it can be made"
    skip "run without KVM" "this host has /dev/kvm, and no mount namespace without it can be made"
fi
finish
