#!/bin/sh
# test: check kvm
# The guest agent: commands in a guest, its addresses, frozen file systems, its clock.
. tests/lib/machine.sh

agents=
stop_agents() {
    # shellcheck disable=SC2086 # one word a process
    [ -z "$agents" ] || kill $agents 2>/dev/null
}
at_exit stop_agents

# The test guest passes on what comes through the agent's port, and a program on this host is the agent.
agent_for() {
    python3 tests/machine/cli/fake_agent.py "$FERRY_RUNTIME_DIR/$1/console.sock" "$work/$1.log" >"$work/$1.err" 2>&1 &
    agents="$agents $!"
    await heard "$1" connected
}
heard() { grep -q "^$2 *$" "$work/$1.log"; }
unheard() { ! heard "$1" "$2"; }

check "a machine with a port for an agent" run web agent --agent on
await sh -c 'ferry logs web | grep -q "agent ready"'
agent_for web
check "has an agent" await ferry exec web true
says "exec prints what the command prints" 0 "one two" ferry exec web -- echo one two
says "its options are its own" 0 "one" ferry exec web printf %s one
says "its status is the command's" 7 "problem" ferry exec web sh -c 'echo problem >&2; exit 7'
says "or has its signal" 137 "" ferry exec web sh -c 'kill -9 $$'
says "a command that isn't there" 127 "ferry exec: *No such file*" ferry exec web nosuch
says "standard input" 0 "5" sh -c 'printf hello | ferry exec -i web wc -c'
says "no standard input without -i" 0 "0" sh -c 'printf hello | ferry exec web wc -c'
says "a large output" 0 "20000" sh -c 'ferry exec web head -c 20000 /dev/zero | wc -c'
says "a terminal gets no control characters" 0 "*ab*" \
    script -qec "ferry exec web printf 'a\\033[6nb'" /dev/null
says "a command is missing" 2 "*missing argument*" ferry exec web

# Each client gets its own answers.
crowd() {
    clients=
    for i in 1 2 3 4 5 6 7 8; do
        ferry exec web echo "client $i" >"$work/client$i" 2>&1 &
        clients="$clients $!"
    done
    # shellcheck disable=SC2086 # one word a process
    wait $clients
    for i in 1 2 3 4 5 6 7 8; do
        grep -qx "client $i" "$work/client$i" || { cat "$work/client$i" && return 1; }
    done
}
check "eight clients at once" crowd

says "ps shows its address" 0 "NAME*ADDRESS*web *10.9.8.7*" ferry ps
check "JSON has all that others can use" sh -c \
    'ferry ps --format json | jq -e ".[0].addresses == [\"10.9.8.7\", \"2001:db8::7\"]"'

# ---- frozen file systems ----
says "a snapshot, without a warning" 0 "$work/snap: *written (disks not included)" ferry snapshot web "$work/snap"
check "freezes the file systems" heard web guest-fsfreeze-freeze
check "and thaws them" heard web guest-fsfreeze-thaw
: >"$work/web.log"
says "--freeze off" 0 "*written (disks not included)" ferry snapshot web "$work/snap2" --freeze off
check "leaves them alone" unheard web guest-fsfreeze-freeze
says "a snapshot that fails" 1 "*" ferry snapshot web /nonexistent/snap
check "thaws them too" heard web guest-fsfreeze-thaw
: >"$work/web.log"
says "a named snapshot" 0 "named" ferry snapshot web named
check "freezes them, too" heard web guest-fsfreeze-freeze
check "and thaws them" heard web guest-fsfreeze-thaw
: >"$work/web.log"
says "a named one with --freeze off" 0 "unfrozen" ferry snapshot web unfrozen --freeze off
check "leaves them alone" unheard web guest-fsfreeze-freeze
# The agent doesn't answer, so the snapshot waits where it wants to freeze them.
kill -STOP "${agents##* }"
ferry snapshot web late --freeze on >"$work/late" 2>&1 &
has_memory() { [ "$(du -k "$FERRY_RUNTIME_DIR/.machines/web/snapshots/.partial/state" | cut -f1)" -gt 100 ]; }
check "most is copied before they are frozen" await has_memory
kill -KILL $!
kill -CONT "${agents##* }"
check "a command that is killed then leaves the machine free" await ferry snapshot web late --freeze on
: >"$work/web.log"
killed() { # ends by SIGKILL while the file systems are frozen
    ferry exec web sleep 0 || return 1
    mkfifo "$work/fifo"
    python3 - "$FERRY_RUNTIME_DIR/web/control.sock" <<'END'
import array, json, os, signal, socket, sys
control, (ours, its) = socket.socket(socket.AF_UNIX), socket.socketpair()
control.connect(sys.argv[1])
request = {"id": 1, "method": "agent.connect", "fds": 1, "params": {"socket": {"fd": 0}, "thaw": True}}
control.sendmsg([json.dumps(request).encode() + b"\n"],
                [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [its.fileno()]))])
answers = control.makefile("rb")
answers.readline()
assert b"result" in answers.readline()
ours.sendall(b'{"execute": "guest-fsfreeze-freeze"}\n')
ours.recv(1)
os.kill(os.getpid(), signal.SIGKILL)
END
    [ $? = 137 ]
}
check "a client is killed after the freeze" killed
check "the machine thaws them" await heard web guest-fsfreeze-thaw

# ---- restored ----
ferry kill web >/dev/null
: >"$work/web.log"
check "the snapshot is restored" ferry restore "$work/snap" web --detach
check "its file systems are thawed" await sh -c 'ferry logs web | grep -a guest-fsfreeze-thaw'
check "then its clock is set" await sh -c 'ferry logs web | grep -a "guest-set-time.*: $(date +%s | cut -c 1-7)"'
agent_for web
check "and has its agent" await ferry exec web true

# ---- hostile guests ----
for kind in text number deep wrong other; do
    says "an answer that is wrong: $kind" 125 "ferry exec: *" ferry exec web "@$kind"
done
says "an error message without control characters" 125 "*rejected guest-exec: ?\]0;evil? ??31m*" ferry exec web @escape
check "none of them harms the next client" ferry exec web true

# ---- no agent ----
run plain idle >/dev/null
says "a machine without a port" 125 "ferry exec: the machine has no guest agent port*--agent on" \
    ferry exec plain true
run bare idle --agent on >/dev/null
says "a guest without an agent" 125 "ferry exec: the guest agent isn't running*install qemu-guest-agent*" \
    ferry exec bare true
says "its snapshot needs none" 0 "*written (disks not included)" ferry snapshot bare "$work/snap3"
says "unless it is asked for" 1 "ferry snapshot: cannot freeze the file systems: *guest agent isn't running*" \
    ferry snapshot bare "$work/snap4" --freeze on
says "a named one needs none" 0 "first" ferry snapshot bare first
says "unless it is asked for" 1 "ferry snapshot: cannot freeze the file systems: *guest agent isn't running*" ferry snapshot bare second --freeze on
says "and then there is no such snapshot" 0 "first" sh -c 'ferry snapshot ls bare --format json | jq -r ".[].name"'
ferry pause web >/dev/null
says "a paused machine" 125 "*the guest agent is unavailable while the machine is paused*" ferry exec web true
says "a machine that isn't there" 125 "ferry exec: machine 'nobody' not found*" ferry exec nobody true
finish
