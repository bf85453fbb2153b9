#!/bin/sh
# test: quick kvm namespaces
# With ferry's program in the guest: the identities of clones, and the cache of booted images.
. tests/lib/machine.sh
. tests/lib/guest_program.sh
export HOME="$work"
start_guest_programs "$FERRY_RUNTIME_DIR"
machines=$FERRY_RUNTIME_DIR/.machines

# ---- clones ----
# shellcheck disable=SC2086 # several words
require "a machine runs" ferry run $command_image --name web --detach --no-wait
require "with ferry's program" ferry wait --ready web
says "its clones need no warning" 0 "web-1?web-2" ferry clone web -n 2
for name in web-1 web-2; do
    says "$name has its host name" 0 $name ferry exec $name -- uname -n
    says "its machine ID" 0 "$(ferry inspect $name | jq -r .uuid | tr -d -)" ferry exec $name -- cat /etc/machine-id
    check "under which the original's journal continues" \
        ferry exec -w /run/log/journal $name -- sh -c 'test 0123 -ef "$(cat /etc/machine-id)"'
    key=$(cut -d " " -f 1-3 "$machines/$name/ssh_host_key.pub")
    says "and the host key that ferry ssh expects" 0 "$key" ferry exec $name -- cat /etc/ssh/ssh_host_ed25519_key.pub
    says "which is on no other seed" 0 "$machines/$name/seed.iso" grep -lF "$key" "$machines"/*/seed.iso
done
ferry kill web web-1 web-2 >/dev/null && ferry rm web web-1 web-2 2>/dev/null

# ---- the cache ----
cp "$GUEST" "$work/kernel"
# shellcheck disable=SC2086
job() { ferry run $command_image --kernel "$work/kernel" "$@"; }
# Prints how a machine with these options has started. Only one that continues has an earlier console.
start_of() {
    job --name job "$@" -- true || return
    if [ -e "$FERRY_RUNTIME_DIR/job/console.earlier" ]; then echo cached; else echo booted; fi
    ferry rm job 2>/dev/null
}
says "--no-cache boots" 0 booted start_of --no-cache
says "and keeps nothing" 0 0 templates length
says "the first run boots" 0 booted start_of
says "the second one doesn't" 0 cached start_of
says "a cached run has its own name, and the command's status" 3 other job --name other --rm -- sh -c 'uname -n; exit 3'
check "and --rm removes it" await not test -e "$machines/other"
says "all have used one template" 0 "cache tiny" templates '.[] | "\(.kind) \(.source)"'
says "--no-cache doesn't use it" 0 booted start_of --no-cache
says "nor does other hardware" 0 booted start_of --cpus 2
cp -p "$work/kernel" "$work/same" && cp -p "$work/same" "$work/kernel"
says "nor a kernel that was written again with the same time" 0 booted start_of
mkdir "$work/.ssh" && ssh-keygen -q -t ed25519 -N '' -f "$work/.ssh/id"
says "nor a user with a new key" 0 booted start_of
echo '#cloud-config' >"$work/user-data"
says "nor user data" 0 booted start_of --user-data "$work/user-data"
says "which isn't cached" 0 4 templates length

# The guests share /root, so the file counts how often the script has run.
setup='echo set up >&2; echo once >>count'
says "--setup runs before the command" 0 "set up?once" job --rm --setup "$setup" cat count
says "and not again" 0 "once" job --rm --setup "$setup" cat count
says "a failed script is the end" 125 "*--setup 'exit 4' failed with exit status 4" job --rm --setup 'exit 4' echo never
says "and isn't cached" 0 5 templates length
job --rm --name touched --setup ': >waits; until [ -e go ]; do sleep 0.05; done' true 2>"$work/errors" &
await test -e "$guest_home/waits"
ferry exec touched touch go
check "a machine that another command has touched runs its command" wait $!
says "but isn't cached" 0 "*failed to cache*another command accessed 'touched'*" cat "$work/errors"
says "so there is no new template" 0 5 templates length
job --rm --name watched --balloon --setup ': >watched; until [ -e seen ]; do sleep 0.05; done' true 2>"$work/errors" &
await test -e "$guest_home/watched"
for command in ps "ps --all" "info watched" "inspect watched" "port watched" "stats watched" "why watched" "logs watched" "disk ls"; do
    # shellcheck disable=SC2086 # several arguments
    ferry $command >/dev/null 2>&1
done
touch "$guest_home/seen"
check "a machine that other commands only look at runs its command" wait $!
check "and is cached" not grep "failed to cache" "$work/errors"
says "the script gets the variables" 0 "one" job --rm -e N=one --setup 'echo $N >n' cat n
says "so other values repeat it" 0 "two" job --rm -e N=two --setup 'echo $N >n' cat n

FERRY_TEMPLATE_CACHE=$(templates '.[0].stored_bytes * 1.5 | floor')
export FERRY_TEMPLATE_CACHE
says "with a limit for one template" 0 cached start_of
says "the others are deleted" 0 1 templates length
says "and the last used one stays" 0 cached start_of
FERRY_TEMPLATE_CACHE=much
says "a wrong limit" 125 "*FERRY_TEMPLATE_CACHE*invalid size*" start_of
check "the cache doesn't keep its image" ferry image rm tiny
finish
