#!/bin/sh
# test: check kvm network
# New repositories and their passwords; backups by REST and by SFTP.
. tests/lib/backup.sh
random_disk "$work/disk"
require "a machine runs" run web idle --disk "$work/disk"
unset LD_PRELOAD
serve() { # PORT COMMAND...
    local port="$1"
    shift
    "$@" >"$work/server.log" 2>&1 &
    at_exit "kill $!"
    await socat -u /dev/null "TCP:127.0.0.1:$port"
}

# ---- REST ----
secret='s3cret/@ word' rest=rest:http://127.0.0.1:8000/repository
serve 8000 rclone serve restic --addr 127.0.0.1:8000 --user anna --pass "$secret" "$work"
says "a login in the location is refused" 1 "*must not contain credentials*" ferry backup web --to rest:http://anna:s3cret@host/
check "and not repeated" [ "$says_output" = "${says_output#*s3cret}" ]
says "so is a remote that could run a command" 1 "*invalid repository*a directory*" ferry backup web --to rclone::sftp,ssh=sh:x
says "S3 needs a key" 1 "*Set AWS_ACCESS_KEY_ID*" ferry backup web --to s3:http://127.0.0.1:1/bucket
says "a server wants a login" 1 "*RESTIC_REST_USERNAME*" ferry backup web --to $rest
check "a backup by REST" env RESTIC_REST_USERNAME=anna RESTIC_REST_PASSWORD="$secret" ferry backup web --to $rest
check "has the disk" restic_has "$work/disk"
check "the host keeps the login and the password" env -u RESTIC_PASSWORD \
    strace -f -s 999 -e trace=execve -o "$work/programs" --seccomp-bpf ferry backup web --to $rest --keep 1
check "restic has run" grep forget "$work/programs"
check "no program has a secret in its arguments" not grep -e s3cret -e "$RESTIC_PASSWORD" "$work/programs"
check "the backup is read by REST" ferry backup verify web --from $rest/

# ---- SFTP ----
for key in host user; do ssh-keygen -q -t ed25519 -N '' -f "$work/$key"; done
serve 2222 rclone serve sftp --addr 127.0.0.1:2222 --key "$work/host" --authorized-keys "$work/user.pub" --dir-cache-time 0 "$work"
printf 'Host nas\nHostName 127.0.0.1\nPort 2222\nIdentityFile %s\nUserKnownHostsFile %s\n' "$work/user" "$work/known" >"$work/ssh_config"
mkdir "$work/bin"
printf '#!/bin/sh\nexec %s -F %s "$@"\n' "$(command -v ssh)" "$work/ssh_config" >"$work/bin/ssh"
chmod +x "$work/bin/ssh"
PATH=$work/bin:$PATH
says "an unknown SSH server is refused" 1 "*isn't in known_hosts*" ferry backup web --to sftp:nas:repository
echo "[127.0.0.1]:2222 $(cat "$work/host.pub")" >"$work/known"
scribble "$work/disk" 0
check "a backup by SFTP follows the SSH configuration" ferry backup web --to sftp:anna@nas:repository --full --keep 1
check "and has the disk" restic_has "$work/disk"
check "it is read by SFTP" ferry backup verify web --from sftp://anna@nas:2222/repository
ssh-keygen -q -t ecdsa -N '' -f "$work/old"
sed -i "s|^IdentityFile|HostKeyAlias storage\nIdentityFile $work/old\n&|" "$work/ssh_config"
echo "storage $(cat "$work/host.pub")" >"$work/known"
check "rclone gets the key that the server accepts, and a host key by its alias" ferry backup ls --from sftp:nas:repository
ssh-agent -D -a "$work/agent" >/dev/null &
at_exit "kill $!"
await env SSH_AUTH_SOCK="$work/agent" ssh-add -q "$work/user"
rm "$work/user"
says "ssh says why it can't log in" 1 "*Permission denied*" ferry backup ls --from sftp:nas:repository
check "the agent's key is used, although a file has another" env SSH_AUTH_SOCK="$work/agent" ferry backup ls --from sftp:nas:repository
mkdir "$work/flood"
cat >"$work/flood/ssh" <<END
#!/bin/sh
[ "\$1" != -G ] || exec "$work/bin/ssh" "\$@"
head -c 3M /dev/zero >&2
stat -L -c %s /proc/self/fd/2 >"$work/flood/size"
END
chmod +x "$work/flood/ssh"
says "a server floods ssh's errors" 1 "*" env PATH="$work/flood:$PATH" ferry backup ls --from sftp:nas:repository
check "the host keeps only a part of them in memory" [ "$(cat "$work/flood/size")" -le 1048576 ]
check "no rclone is left" not pgrep --ns $$ --nslist net -f 'rclone serve restic --addr='

# ---- a new repository ----
unset RESTIC_PASSWORD
says "a mistyped name" 1 "*machine 'wbe' not found*" ferry backup wbe --to "$work/new"
check "creates no repository" [ ! -e "$work/new" ]
says "the first backup does" 0 "*password is stored in*another computer*completed*" ferry backup web --to "$work/new"
password=$(echo "$says_output" | sed -n 's/^  //p')
check "only the user can read the password" [ "$(stat -c %a "$password")" = 600 ]
elsewhere() { ferry backup ls --from "$work/new" --runtime-dir "$work/elsewhere" "$@"; }
says "another host needs it" 1 "*no password*--password-file*" elsewhere
says "and opens the repository with it" 0 "*web*" elsewhere --password-file "$password"
printf '\357\273\277%s\r\n' "$(cat "$password")" >"$work/notepad"
says "also if an editor of Windows has saved it" 0 "*web*" elsewhere --password-file "$work/notepad"
echo wrong >"$work/wrong"
says "a wrong password fails even where the right one is kept" 1 "*wrong password*" \
    ferry backup web --to $rest --password-file "$work/wrong"
check "and doesn't replace that" ferry backup ls --from $rest
mv "$work/new" "$work/unmounted" && mkdir "$work/new"
says "an empty mount point gets no new repository" 1 "*is missing*storage is mounted*" ferry backup web --to "$work/./new/"
finish
