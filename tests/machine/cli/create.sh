#!/bin/sh
# test: quick kvm
# `ferry create` saves a machine without starting it, and never takes another machine's name.
. tests/lib/machine.sh
create() { ferry create --kernel "$GUEST" --append test=idle --memory 32M "$@"; }
truncate -s 1M "$work/raw" && printf '\125\252' | dd of="$work/raw" bs=1 seek=510 conv=notrunc status=none
ferry image import -q "$work/raw" --name tiny >/dev/null

says "a missing kernel is rejected" 1 "*nowhere*No such file*" ferry create --kernel nowhere
says "so is a disk that can't be created" 1 "*nowhere*" create tiny --disk "$work/new,size=1M" --disk "$work/nowhere/new,size=1M"
says "these failures leave no machine" 0 "" ferry ps -aq
check "and no disk" [ ! -e "$work/new" ]
says "options that need a running machine are rejected" 2 "*--detach*" create --detach
says "including -i and -t" 2 "*-i*" create -it

says "an image-based machine is created" 0 "*web" create tiny --name web --disk-size 1M --restart always
says "its name is taken for create" 1 "*machine 'web' already exists*" create --name web
says "and for run" 1 "*machine 'web' already exists*" ferry run "$GUEST" --name web --detach
says "a name is generated" 0 vm create --disk "$work/new,size=1M"
says "and so is a second one" 0 vm-2 create --rm
check "set works before the first start" ferry set web --memory 48M
check "so does snapshot" ferry snapshot web fresh
check "and clone" ferry clone web --name copy --no-start
check "and stop" ferry stop web
says "a host boot starts none of them" 0 "" ferry start --at-boot
check "they start" ferry start web vm vm-2 copy
says "with an SSH login" 0 "*Host web.ferry*Port *" ferry ssh-config web
ferry kill web vm vm-2 >/dev/null
says "now the restart policy applies" 0 web ferry start --at-boot

for _ in 1 2 3; do
    create --name race &
    ferry run "$GUEST" --name race --detach --append test=hello --memory 32M &
done >"$work/winners" 2>/dev/null
wait
says "only one of several concurrent commands takes a name" 0 race cat "$work/winners"
says "create warns if the machine couldn't start" 0 "warning: *node 63 doesn't exist*" ferry create "$GUEST" --name far --memory 32M --numa-node 63
says "ps shows a stopped machine's size" 0 "*far *stopped* 1  32 MiB*" ferry ps -a
check "and its UUID" sh -c 'ferry info far --format json | jq -e .uuid'
says "a name in the command's place gets a hint" 0 "*note: 'shop' *--name*" create --disk-size 1M tiny shop
says "a new NIC may need setup in the guest" 0 "*note: cloud-init only*" ferry set copy --net user
ferry pause copy >/dev/null
says "starting a paused machine points to resume" 0 "*ferry resume copy*" ferry start copy
require "a change of network is pending" ferry set copy --net net0=socket="$work/wire",listen --remove net1 --force
says "which doesn't affect SSH yet" 0 "* Port *" ferry ssh-config copy
says "removing the login's NIC gets a warning" 0 "*warning: *ferry ssh*" ferry set copy --remove net0 --force
check "and ssh-config omits its port" sh -c 'ferry ssh-config copy | grep User && ! ferry ssh-config copy | grep " Port "'
ferry inspect vm >"$work/vm.json"
says "a copied configuration's disks get a warning" 0 "*also attached to 'vm'*ferry clone vm*" ferry create --config "$work/vm.json" --name twin
says "as they do with set" 0 "*ferry clone vm*" ferry set far --disk "$work/new"
says "and with run" 0 "*ferry clone vm*" run third idle --disk "$work/new"
finish
