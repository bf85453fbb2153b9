#!/bin/sh
# test: quick kvm
# The guest agent during a migration: a request that is under way ends with an error, and the next one works.
. tests/lib/migration.sh

agent_for() { # HOST
    python3 tests/machine/cli/fake_agent.py "$work/$1/web/console.sock" "$work/$1.log" >"$work/$1.err" 2>&1 &
    echo $! >>"$work/agents"
    await grep -q connected "$work/$1.log"
}
stop_agents() {
    # shellcheck disable=SC2046 # one word a process
    kill $(cat "$work/agents") 2>/dev/null
}
at_exit stop_agents

at a run web agent --agent on >/dev/null
await grep -q "agent ready" "$work/a/web/console.log"
agent_for a
check "a command runs" await at a ferry exec web true
# The agent answers when the command has exited, which is after the migration.
: >"$work/a.log"
at a ferry exec web sleep 20 >"$work/exec" 2>&1 &
client=$!
await grep -q guest-exec "$work/a.log"
migrate() {
    receive b
    at a ferry migrate web "$place" --downtime 3s
}
check "the machine migrates meanwhile" migrate
wait $client
status=$?
check "the client ends with an error" [ $status = 125 ]
check "that says why" grep -q "lost the connection to the guest agent.*migrated" "$work/exec"
check "and where the machine went" grep -q "migrated to $place" "$work/exec"
agent_for b
check "at the target the agent answers" await at b ferry exec web true
finish
