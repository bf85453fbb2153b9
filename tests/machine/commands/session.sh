#!/bin/sh
# test: check kvm network debian cpu
# In a Debian with systemd, a command has the environment, the limits and the session of an SSH command.
. tests/lib/machine.sh
. tests/lib/debian_guest.sh
start_debian_guests
cat >"$work/user-data" <<'END'
#!/bin/sh
printf '%s\n' 'PATH="/usr/bin:/snap/bin"' http_proxy=http://proxy.example:3128 >/etc/environment
echo LANG=C.UTF-8 >/etc/default/locale
printf '%s\n' 'anna soft nofile 777' 'root soft nofile 888' >/etc/security/limits.d/test.conf
mkdir -p /snap/bin && ln -s /usr/bin/true /snap/bin/program
END
says "a machine starts, and ferry logs in" 0 "web*" ferry run $debian_image --name web --user anna -d --user-data "$work/user-data"
passing || finish
says "the guest can't change this computer's settings" 1 "" ferry exec web test -w /proc/sys/vm/swappiness

facts='env | grep -E "^(PATH|LANG|http_proxy|HOME|SHELL|USER|LOGNAME|XDG_RUNTIME_DIR)=" | sort
    id; pwd; umask; cat /proc/self/limits /proc/self/oom_score_adj; ls /proc/self/fd; systemctl --user is-active default.target
    sed "s/session-.*scope/session/" /proc/self/cgroup'
ferry ssh web -- "$facts" >"$work/ssh" </dev/null
ferry exec -u anna web -- sh -c "$facts" >"$work/exec" 2>&1 </dev/null
check "ssh has the guest's settings" grep -qz 'LANG=C.UTF-8.*http_proxy=.* 777 .*active.*/session' "$work/ssh"
check "and exec has the same" diff "$work/ssh" "$work/exec"
says "root, too" 0 "888*/user-0.slice/session-*.scope" ferry exec web sh -c 'ulimit -n; cat /proc/self/cgroup'
# needrestart looks at the parents of processes, too.
says "no ancestor of a command belongs to a service" 0 "" ferry exec web sh -c \
    'p=$$; while [ $p != 1 ]; do grep service /proc/$p/cgroup; p=$(($(ps -o ppid= $p))); done'
says "the command is found in the session's PATH" 0 "" ferry exec web program
says "-e wins" 0 "C?/tmp" ferry exec -e LANG=C -w /tmp web sh -c 'echo $LANG; pwd'
says "a chosen group is the only one" 0 "daemon?777" ferry exec -u anna:1 web sh -c 'id -Gn; ulimit -n'
says "a system account needs no shell" 0 nobody ferry exec -u nobody web id -un
says "and a number no account" 0 4711 ferry exec -u 4711 web id -u
says "a terminal belongs to the user" 0 "anna*" ferry exec -t -u anna web sh -c 'stat -c %U "$(tty)"'
says "a signal" 143 "" ferry exec web sh -c 'kill $$'
says "a command starts in the background" 0 "" ferry exec -d web sh -c 'until [ -e go ]; do sleep 0.1; done; echo; touch done'
says "and outlives its session" 0 "" ferry exec --timeout 2m web sh -c 'touch go; until [ -e done ]; do sleep 0.1; done'
says "the end of a session is reported" 125 "*login session was terminated in the guest" \
    ferry exec web sh -c 'loginctl terminate-session $XDG_SESSION_ID; sleep 1000'
says "a broken PAM doesn't prevent repairs" 0 "warning: *without a login session*su: *" sh -c '
    ferry exec web sed -i "1i session required pam_deny.so" /etc/pam.d/su && ferry exec web sed -i 1d /etc/pam.d/su'

# ---- the kernel's events ----
# The container has no log of the kernel, so the command writes the records to a pipe in its place.
require "there is a log" ferry exec web sh -c 'mkfifo -m 666 /dev/kmsg'
cat >"$work/records" <<'END'
6,1,1000000,-;eth0: link up
12,2,1000000,-;WARNING: a program's own line
4,3,2000000,-;WARNING: CPU: 0 PID: 7 at driver.c:1 probe+0x0/0x10
 SUBSYSTEM=pci
4,4,2000001,-;Call Trace:
4,5,2000002,-;---[ end trace 0000000000000000 ]---
4,6,2000003,-;unrelated
1,7,3000000,-;BUG: kernel NULL pointer dereference, address: 0000000000000000
4,8,3000001,-;Oops: 0002 [#1] PREEMPT SMP
4,9,9000000,-;much later
4,10,9500000,-;general protection fault, maybe for address 0x1: 0000 [#2] SMP
3,11,9500001,-;Memory cgroup out of memory: Killed process 9 (dd) total-vm:80000kB
END
printf '4,12,9600000,-;BUG: \033]0;title\007\n' >>"$work/records"
says "each event is named" 0 "warning: *(warning):?  | WARNING: CPU*(oops)*(oops)*(out-of-memory)*| BUG: [?]]0;title[?]" \
    ferry exec -u anna --in "$work/records" --report "$work/report" web sh -c 'cat records >/dev/kmsg'
says "and reported with its lines" 0 "warning 3?oops 2?oops 1?out-of-memory 1?oops 1" \
    jq -r '.kernel_events[] | "\(.kind) \(.lines | length)"' "$work/report"
says "a flood is counted" 0 "* 900 more guest kernel events not shown" ferry exec web sh -c 'seq -f "4,1,1,-;WARNING: %g" 1000 >log; dd if=log of=/dev/kmsg bs=64K status=none'
ferry exec web rm /dev/kmsg # systemd would wait for a reader

# ---- signals ----
ferry exec --timeout 2m web pkill -f '^/usr/local/sbin/ferry-guest anna' >/dev/null 2>&1
says "ferry-guest returns after SIGTERM" 0 "" ferry exec --timeout 2m web true
# The server needs longer than su waits.
cat >"$work/server" <<'END'
import pathlib, signal, sys, time
def end(*_):
    time.sleep(3)
    print("saving", flush=True)
    pathlib.Path(sys.argv[1] + ".saved").touch()
    sys.exit()
signal.signal(signal.SIGTERM, end)
pathlib.Path(sys.argv[1] + ".runs").touch()
time.sleep(1000)
END
require "a server runs" ferry run $debian_image --name job --user root --net none --no-cache -d --in "$work/server" python3 server first
check "and a second one" ferry exec -d job python3 server second
await test -e "$work/guests/job/root/first.runs" -a -e "$work/guests/job/root/second.runs"
ferry exec --timeout 2m job poweroff >/dev/null 2>&1
ferry wait --timeout 2m job >/dev/null 2>&1
check "both finish their work in a shutdown" ls "$work/guests/job/root/first.saved" "$work/guests/job/root/second.saved"
says "and the log has the last line" 0 "saving*" ferry logs job

# ---- timeouts ----
# end_with SIGNAL FILE [SCRIPT]: ends a command whose grandchild has a session of its own, and locks /root/FILE.
end_with() {
    ferry exec --timeout 1h web sh -c "(setsid flock $2 sh -c 'echo >$2; exec sleep 1000' &); ${3:-}sleep 1000" 2>/dev/null &
    await test -s "$work/guests/web/root/$2"
    kill "-$1" $!
    wait $!
}
end_with ALRM timed # SIGALRM is the timeout
check "a timeout also ends other process groups" ferry exec web flock -n timed true
end_with ALRM stubborn 'trap "" TERM; '
check "even if the command ignores its signal" ferry exec web flock -w 100 stubborn true
# end_sudo USER FILE [SCRIPT]: the same for a child that only root can kill.
end_sudo() {
    ferry exec --timeout 1h -u "$1" web sh -c "${3:-}sudo flock /root/$2 sh -c 'trap \"\" TERM; echo >/root/$2; exec sleep 1000'" 2>/dev/null &
    await test -s "$work/guests/web/root/$2"
    kill -ALRM $!
    wait $!
}
end_sudo anna sudo
check "a timeout ends the children of sudo" ferry exec web flock -n sudo true
end_sudo anna stubborn_sudo 'exec '
check "and a sudo that outlasts the signal" ferry exec web flock -w 100 stubborn_sudo true
end_sudo anna:4711 plain_sudo # a group without an entry gets no session
check "also without a login session" ferry exec web flock -n plain_sudo true
says "whose command can't become root" 0 "Uid:?1000?1000?1000?1000" ferry exec -u anna:4711 web grep Uid /proc/self/status
end_with TERM daemon
says "a signal leaves them" 1 "" ferry exec web flock -n daemon true

# ---- without cloud-init ----
has_rebooted() { ferry exec --timeout 10s web test ! -e /run/old; }
ferry exec --timeout 2m web sh -c 'touch /run/old /etc/cloud/cloud-init.disabled; systemctl reboot' >/dev/null 2>&1
check "ferry-guest starts after cloud-init was switched off" await has_rebooted
says "and the guest is ready" 0 "web: ready" ferry wait --ready --timeout 2m web
finish
