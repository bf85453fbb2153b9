#!/bin/sh
# test: check kvm network
# restic and rclone reach only the repository, whatever the storage holds or answers.
. tests/lib/backup.sh
random_disk "$work/disk"
require "a machine runs" run web idle --disk "$work/disk"
unset LD_PRELOAD
echo private >"$work/marker" && chmod 600 "$work/marker"
landlock=$(/usr/bin/python3 -c 'import ctypes; print(ctypes.CDLL(None).syscall(444, 0, 0, 1))')

# ---- a directory to which others can write ----
require "a first backup" ferry backup web --to "$repository"
mkdir -p "$repository/data/00"
ln -s "$work/marker" "$repository/data/00/$(printf %064d 1)"
ln "$work/marker" "$repository/data/00/$(printf %064d 2)"
chmod 750 "$repository" && chmod 440 "$repository/config"
scribble "$work/disk" 0
check "old backups are pruned beside links" ferry backup web --to "$repository" --full --keep 1
check "which are removed" not ls "$repository"/data/00/00000*
says "and whose target stays private" 0 600 stat -c %a "$work/marker"
ln -s "$work/marker" "$repository/data/00/$(printf %064d 3)"
check "restic also works without namespaces and landlock" strace -f --seccomp-bpf -o /dev/null -e trace=unshare,landlock_create_ruleset \
    -e inject=unshare,landlock_create_ruleset:error=ENOSYS ferry backup prune --from "$repository"
says "and the filter alone protects the file" 0 600 stat -c %a "$work/marker"
check "the backup is intact" restic_has "$work/disk"

# ---- programs that an attacker has taken over ----
# attack PROGRAM LOCATION CODE: the program is this Python code, whose exception ferry reports.
mkdir "$work/bin"
attack() {
    rm -f "$work"/bin/*
    printf '#!/usr/bin/python3 -S\nimport mmap, os, resource, socket, sys\ntry: %s\nexcept OSError as e: sys.exit("refused")\nsys.exit("done")\n' \
        "$3" >"$work/bin/$1"
    chmod +x "$work/bin/$1"
    PATH=$work/bin:$PATH AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b ferry backup prune --from "$2"
}
restic_cannot() { says "restic can't $1" 1 '*reported: refused' attack restic "$repository" "$2"; }
says "restic can write to the repository" 1 '*reported: done' attack restic "$repository" 'open("new", "w")'
restic_cannot "read other files" "open('$work/marker')"
restic_cannot "change them" "os.chmod('$work/marker', 0o400)"
ln -s config "$repository/link"
restic_cannot "follow a link" 'open("link")'
restic_cannot "change owners" 'os.chown("new", os.getuid(), -1)'
restic_cannot "make a program for others" 'os.chmod("new", 0o4755)'
restic_cannot "use the network" 'socket.socket()'
restic_cannot "start processes" 'os.fork()'
restic_cannot "take much memory for a small repository" 'mmap.mmap(-1, 1500 << 20, mmap.MAP_PRIVATE)'
says "it gets more for the blobs that ferry has verified" 1 '*reported: done' attack restic "$repository" \
    'resource.getrlimit(resource.RLIMIT_DATA)[1] > 1 << 30 or sys.exit("fatal error: runtime: out of memory")'
s3=s3:http://127.0.0.1:8000/bucket
says "rclone can use the network" 1 '*"done"' attack rclone $s3 'socket.socket()'
says "but no Unix socket" 1 '*"refused"' attack rclone $s3 'socket.socket(socket.AF_UNIX)'
[ "$landlock" -lt 1 ] || says "and writes no file" 1 '*"refused"' attack rclone $s3 "open('$work/marker', 'a')"
[ "$landlock" -lt 1 ] || says "nor does it read the user's" 1 '*"refused"' attack rclone $s3 "open('$work/marker')"

# ---- a server that redirects ----
ip address add 192.0.2.1/32 dev lo
cat >"$work/server.py" <<'END'
import http.server, json, os, sys, threading
class Server(http.server.BaseHTTPRequestHandler):
    def do_HEAD(self):
        if "ferry" in self.headers["User-Agent"]:  # only restic is redirected
            path = os.path.join(sys.argv[2], self.path.split("/", 2)[2])
            body = b""
            if self.command == "POST":
                open(path, "wb").write(self.rfile.read(int(self.headers["Content-Length"])))
            elif self.command == "DELETE":
                os.unlink(path)
            elif os.path.isdir(path):
                body = json.dumps([name for _, _, names in os.walk(path) for name in names]).encode()
            else:
                body = open(path, "rb").read()
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + body)
            return
        if self.path == "/elsewhere":
            open(sys.argv[1], "w").close()
        self.send_response(404 if self.path == "/elsewhere" else 307)
        self.send_header("Location", f"http://{self.path.split('/')[1].replace('-', ':')}/elsewhere")
        self.end_headers()
    do_GET = do_POST = do_DELETE = do_HEAD
threading.Thread(target=http.server.HTTPServer(("", 8001), Server).serve_forever).start()
http.server.HTTPServer(("", 8000), Server).serve_forever()
END
/usr/bin/python3 "$work/server.py" "$work/followed" "$repository" 2>/dev/null &
at_exit "kill $!"
await socat -u /dev/null TCP:127.0.0.1:8000
says "restic follows no server to another host" 1 "*redirect*doesn't follow*" ferry backup prune --from rest:http://127.0.0.1:8000/192.0.2.1-8000
[ "$landlock" -lt 4 ] || says "nor to another port of this one" 1 "*8001*permission denied*" ferry backup prune --from rest:http://127.0.0.1:8000/127.0.0.1-8001
check "nothing has arrived there" [ ! -e "$work/followed" ]
finish
