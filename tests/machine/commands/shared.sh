#!/bin/sh
# test: quick kvm
# Neither a machine's start nor a copy follows the links that a guest makes in a shared folder.
# The container has that folder as /root, as Linux would after mounting it.
. tests/lib/machine.sh
. tests/lib/guest_program.sh
start_guest_programs
mkdir "$work/private" && echo secret >"$work/private/key" && ln -s "$guest_home" "$work/own" && cd "$guest_home" || exit
echo '{"kernel": "/no/kernel"}' >older && mkdir retired && cp older retired
once="ferry run $command_image --rm --share $guest_home:/root"
is_untouched() { [ "$(ls -A "$work/private")" = key ] && [ "$(cat "$work/private/key")" = secret ]; }

check "a build may make its directory again" $once --out "$work/own/build/dist/:/tmp/dist" sh -c 'echo honest >/tmp/dist/a; rm -r build'
says "and its results arrive, through the user's own link" 0 honest cat build/dist/a
says "a link in place of the target is refused" 125 "*dist' is a symbolic link in a shared folder*" \
    $once --out dist/:/tmp/dist --report build/run.json \
    sh -c ": >/tmp/dist/a; rm -r dist build; ln -s $work/private dist; ln -s $work/private build; ln -s $work/private/key input"
invariant "nothing outside has changed" is_untouched
for option in "--in input" "--in dist/key" "--in $work/own/dist/key" "--out dist/a" "--out input" "--out dist/new/" "--report dist/a" \
    "--disk input" "--disk dist/key,size=1M" "--disk dist/../private/key,ro" "--initrd input" "--share dist:/srv"; do
    says "the next run refuses ${option#*/own/}" 125 "*symbolic link in a shared folder*" $once $option true
done
says "it reads no variables through a link" 2 "*symbolic link in a shared folder*" $once --env-file input true
says "nor does it read a description through a link" 2 "*symbolic link in a shared folder*" ferry run --config input
says "a cluster's backup goes through none" 1 "*symbolic link in a shared folder*" ferry cluster backup dist/key
says "nor does a machine's backup" 1 "*symbolic link in a shared folder*" ferry backup ls --from dist/repository
says "nor does a password come through one" 1 "*symbolic link in a shared folder*" ferry backup ls --from "$work/none" --password-file input
says "nor an SSH key" 2 "*symbolic link in a shared folder*" ferry run tiny --ssh-key input
says "nor etcd's password" 1 "*symbolic link in a shared folder*" \
    ferry cluster init --store etcd://127.0.0.1:1/ferry --store-user ferry --store-password input
says "and a benchmark writes through none" 125 "*symbolic link in a shared folder*" ferry bench tiny --export-csv input -- true
echo "{\"shares\": [{\"path\": \"$guest_home\"}]}" >description
says "a guest can't choose its next description" 2 "*guest*could edit it*" ferry run --config description
echo {} >description
says "nor can a guest that is gone" 2 "*guest*could edit it*" ferry run --config description
says "but a file from before the sharing is read" 1 "*/no/kernel*" ferry run --config older
mv retired current
says "unless a guest has moved it" 2 "*guest*could edit it*" ferry run --config current/older
says "libvirt's socket follows no link" 1 "*symbolic link in a shared folder*" timeout 20 ferry libvirt serve --socket dist/socket
if [ "$(stat -c %W .)" != 0 ]; then
    mv "$guest_home" "$work/renamed"
    says "the folder is known after a rename" 2 "*symbolic link in a shared folder*" ferry run --config "$work/renamed/input"
    mv "$work/renamed" "$guest_home"
fi
echo HOME >variables
says "nor variables of the host, also for another machine" 125 "*shared folder*-e NAME*" ferry run $command_image --rm --env-file variables true
echo WORD=plain >variables
says "but it can set some" 0 plain $once --env-file variables printenv WORD
says "a socket can't be in the folder" 125 "*socket*inside a shared folder*" $once --vsock cid=3,socket=vsock true
says "nor that of a disk's server" 125 "*socket*inside a shared folder*" $once --disk "nbd+unix:///?socket=$PWD/server" true
idle="ferry run $root/$GUEST -d --append test=idle --memory 32M"
ln -s "$work/private/key" vsock_1
for option in "--vsock cid=3,socket=vsock" "--net socket=input" "--disk nbd+unix:///?socket=$PWD/input"; do
    says "${option%% *} of another machine follows no link to a socket" 1 "*symbolic link in a shared folder*" $idle $option
done
require "but a former folder may have a socket" $idle --name peer --net socket=link,listen
for copy in "peer:* dist" "peer:in* ." ". peer:/tmp"; do
    says "scp gets no link of an earlier guest: $copy" 1 "*scp*symbolic link in a shared folder*" timeout 20 ferry cp $copy
done
says "a folder with a socket can't be shared" 125 "*alongside machine 'peer': *socket*inside a shared folder*" $once true
ferry rm --force peer >/dev/null

truncate -s 1M data.img
require "a machine has a disk in the folder" ferry run "$OLDPWD/$GUEST" --name own -d --append test=idle --memory 32M --share . --disk data.img
ferry kill own >/dev/null && ferry snapshot own before >/dev/null && ferry start own >/dev/null
check "a restore replaces that disk while the guest runs" ferry restore own before --yes
ferry kill own >/dev/null 2>&1
says "a disk doesn't move through a link" 1 "*dist' is a symbolic link in a shared folder*" ferry disk move own/disk0 dist/moved
ln -sf "$work/private/key" data.img
for command in "start own" "snapshot own one" "disk export own/disk0 $work/copy"; do
    # shellcheck disable=SC2086 # several words
    says "${command%% own*} refuses a link in its place" 1 "*path contains a symbolic link*" ferry $command
done
says "nor is a file enlarged through one" 1 "*symbolic link in a shared folder*" ferry set own --remove disk0 --disk input,size=2M

require "a machine shares the folder" ferry run $command_image --name web -d --no-wait --share "$guest_home:/root"
says "exec doesn't read through a link" 125 "*symbolic link in a shared folder*" ferry exec --in input web true
echo {} >description
says "its guest can't choose the description of another machine" 2 "*guest*could edit it*" ferry run --config description
says "a screen's socket follows no link" 1 "*symbolic link in a shared folder*" ferry screen web --socket dist/socket
says "and isn't where the guest could make one" 1 "*socket*inside a shared folder*" ferry screen web --socket socket
says "nor is that of another machine" 1 "*alongside machine '*': *socket*" $idle --net socket=socket
require "a machine has no folder" $idle --name peer
says "scp stays out of another machine's folder" 1 "*overlaps a shared folder*" timeout 20 ferry cp 'peer:*.log' .
says "nor is a new card's socket there" 1 "*alongside machine '*': *socket*" ferry set peer --net socket=socket
ferry rm --force peer >/dev/null
mkdir late
says "nor write through one" 125 "*symbolic link in a shared folder*" \
    ferry exec --out late/key:/etc/passwd web sh -c "rmdir late; ln -s $work/private late"
says "nor does cp" 1 "*symbolic link in a shared folder*" ferry cp web:/etc/passwd dist
says "in either direction" 1 "*symbolic link in a shared folder*" ferry cp input web:/tmp/
says "a new disk is checked, too" 1 "*symbolic link in a shared folder*" ferry set web --disk input,ro
for target in dist "$guest_home/.."; do
    says "scp, which follows links, is kept out of ${target#"$guest_home"/}" 1 "*overlaps a shared folder*" ferry cp 'web:*' "$target"
done
says "a path can't leave the folder through a link" 1 "*symbolic link in a shared folder*" ferry cp web:/etc/passwd dist/../../passwd
check "but otherwise it can" ferry cp web:/etc/passwd ../passwd
check "so the file arrives beside the folder" test -f ../passwd
invariant "still nothing outside has changed" is_untouched
finish
