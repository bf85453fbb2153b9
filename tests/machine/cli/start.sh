#!/bin/sh
# test: quick kvm
# A machine with a name keeps its description until `ferry rm`, and never starts again while it may run on another host.
. tests/lib/machine.sh

start() { ferry run --name "$1" --detach --kernel "$GUEST" --append test=idle --memory 32M; }

says "a machine with a name" 0 web start web
says "starting a running machine changes nothing" 0 "web" ferry start web
check "it is stopped" ferry kill web
says "a stopped machine has a description" 0 '*"memory": 33554432*' ferry inspect web
uuid=$(ferry inspect web | jq -r .uuid)
says "its name can't be reused" 1 "*machine 'web' already exists*ferry rm web*" start web
says "it starts again" 0 web ferry start web
check "it is the same machine" [ "$(ferry inspect web | jq -r .uuid)" = "$uuid" ]
says "a running machine stays" 1 "*'web' is running. Stop it first*" ferry rm web
ferry kill web >/dev/null

# After a reboot of the host, the runtime directory is empty.
check "its process has ended again" await sh -c '! ferry ps --format json | grep -q web'
rm -r "$FERRY_RUNTIME_DIR/web"
says "ps -a shows it after a reboot" 0 "*web*stopped*" ferry ps -a
says "it starts after a reboot" 0 web ferry start web

flock "$work/lock" ferry receive --listen tcp://127.0.0.1:0 --insecure --runtime-dir "$work/other" --detach >"$work/receive" 2>&1
check "a receiver in the background doesn't keep its caller's lock" flock --nonblock "$work/lock" true
target=$(grep -o 'tcp://[0-9.:]*' "$work/receive" | head -1)
check "it migrates" ferry migrate web "$target"
says "it does not start here as well" 1 "*'web' was migrated to tcp://*" ferry start web
says "a refused start keeps the logs" 0 "*migrated*" ferry logs --vmm web
rm -r "$FERRY_RUNTIME_DIR/web"
says "nor after a reboot" 1 "*'web' was migrated to tcp://*" ferry start web
ferry kill web --runtime-dir "$work/other" >/dev/null
says "with --force it does" 0 web ferry start --force web

# The machine's process dies in the middle of a migration.
ferry kill web >/dev/null
printf 'migrating\n' >"$FERRY_RUNTIME_DIR/.machines/web/migration"
says "a machine that may run elsewhere does not start" 1 "*another host*may be running*" ferry start web

# The same machine from its own description is still the same one.
ferry inspect web >"$work/web.json"
says "nor does it with its description" 1 "*machine 'web' already exists*" ferry run --config "$work/web.json" --detach
says "which stays" 0 '*"memory": 33554432*' ferry inspect web

mv "$FERRY_RUNTIME_DIR/.machines/web" "$FERRY_RUNTIME_DIR/.machines/copy"
says "nor under another name" 1 "*wrong machine name ('web')*" ferry start --force copy
mv "$FERRY_RUNTIME_DIR/.machines/copy" "$FERRY_RUNTIME_DIR/.machines/web"

# Away and back.
says "a machine that travels" 0 there start there
ferry receive --listen tcp://127.0.0.1:0 --insecure --runtime-dir "$work/other" --detach >"$work/receive" 2>&1
check "it leaves" ferry migrate there "$(grep -o 'tcp://[0-9.:]*' "$work/receive" | head -1)"
says "it does not start at home now" 1 "*'there' was migrated to tcp://*" ferry start there
place=$(grep -o 'tcp://[0-9.:]*' "$work/receive" | head -1)
check "the receiver's port is free again" ferry receive --listen "$place" --insecure --detach
check "it comes back" ferry migrate there "$place" --runtime-dir "$work/other"
ferry kill there >/dev/null
says "then it starts at home again" 0 there ferry start there
ferry kill there >/dev/null
check "it is removed" ferry rm there

check "rm removes it" ferry rm web
says "then it is gone" 1 "*machine 'web' not found*" ferry start web
check "and leaves nothing" [ -z "$(ls "$FERRY_RUNTIME_DIR/.machines")" ]

# What an interrupted `ferry run IMAGE` leaves.
mkdir "$FERRY_RUNTIME_DIR/.machines/half"
touch "$FERRY_RUNTIME_DIR/.machines/half/ssh_key"
check "rm removes a machine without a description" ferry rm half
check "with all its files" [ ! -e "$FERRY_RUNTIME_DIR/.machines/half" ]

mkdir "$work/mine" && touch "$work/mine/file" "$work/mine/description.json"
ln -s "$work/mine" "$FERRY_RUNTIME_DIR/.machines/link"
says "rm refuses a link to a directory with other files" 1 "*wasn't created by ferry*" ferry rm link
check "and removes no files there" [ -e "$work/mine/file" ]
rm "$FERRY_RUNTIME_DIR/.machines/link"

check "a machine with a new disk" ferry run --name disk --detach --kernel "$GUEST" --append test=idle --memory 32M \
    --disk "$work/new.img,size=1M"
check "which stays as it is with the next start" [ -z "$(ferry inspect disk 2>&1 >/dev/null)" ]
ferry kill disk >/dev/null
mv "$work/new.img" "$work/away.img"
says "it does not start without its disk" 1 "*new.img*No such file*" ferry start disk
check "and gets no empty one" [ ! -e "$work/new.img" ]
mv "$work/away.img" "$work/new.img"
check "it starts with it" ferry start disk
ferry kill disk >/dev/null
check "and it is removed" ferry rm disk

start own >/dev/null
ferry kill own >/dev/null
touch "$FERRY_RUNTIME_DIR/.machines/own/disk"
says "a new machine replaces none with a disk" 1 "*machine 'own' already exists*" start own
ferry run --name user --detach --kernel "$GUEST" --append test=idle --memory 32M \
    --disk "$FERRY_RUNTIME_DIR/.machines/own/disk,size=1M" >/dev/null
says "it stays while its disk is in use" 1 "*'user' depends on '*own/disk'*" ferry rm own
ferry kill user >/dev/null
check "and is removed" ferry rm user
check "ferry rm does" ferry rm own --yes

# Two runtime directories with the same data directory, as with and without XDG_RUNTIME_DIR.
FERRY_DATA_DIR=$work/data
export FERRY_DATA_DIR
start both >/dev/null
says "a machine runs only once" 1 "*running under a different --runtime-dir*" ferry start both --runtime-dir "$work/other"
says "nor is it removed there" 1 "*running under a different --runtime-dir*" ferry rm both --runtime-dir "$work/other"
says "or replaced" 1 "*running under a different --runtime-dir*" \
    ferry run --name both --detach --kernel "$GUEST" --append test=idle --runtime-dir "$work/other"
says "it has kept its description" 0 '*"name": "both"*' cat "$work/data/machines/both/description.json"
ferry kill both >/dev/null
unset FERRY_DATA_DIR

says "a start that fails" 1 "*No such file*" ferry run --name bad --kernel nowhere --detach
check "leaves no description" [ -z "$(ls "$FERRY_RUNTIME_DIR/.machines")" ]
finish
