#!/usr/bin/env python3
# test: check kvm network -- --sample 1
# test[all]: soak kvm network cpu limit=3600
"""A machine's process lies in each member of each answer and event, and each command runs against it.

The test takes the place of the machine's control socket, passes requests on to the real process, and changes the answers.
"""

import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import select
import socket
import sys
import threading

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "lib"))
# pylint: disable=wrong-import-position
import lies
import restic_repository
from model import Wrong

# A command with "?" fails also without a lie: the test guest has no agent and no SSH server, for example. One with "&" runs
# beside the others.
# These leave the machine as it is, so one machine serves for all lies.
READING = {
    "ps": ["ps --format json", "ps --wide"],
    "inspect": ["inspect web"],
    "stats": ["stats web --all", "top --once --interval 10ms", "why web --interval 10ms", "?migrate --stop-forwarding web"],
    "info": ["info web", "port web"],
    "pause": ["pause web", "resume web", "balloon web", "reset web"],
    "screen": ["screenshot web shot.png", "?screen web --socket missing/socket"],
    "access": ["?exec web true", "?ssh web true", "?cp web:a b", "?ssh-config web", "logs web", "disk ls", "?disk convert web", "?start web",
               "?type web x", "?exec -w / web true", "?wait --ready --timeout 1s web"],
}
CHANGING = {
    "snapshot": ["snapshot web one", "snapshot web two --disks-only", "disk export web/disk0 export.raw --snapshot two",
                 "restore web one --yes", "restore web two --name copy"],
    "clone": ["clone web --name copy", "disk ls", "?commit web image"],
    "backup": ["backup web --to ../repository", "backup web --to ../repository", "backup restore web --name copy"],
    "file": ["snapshot web ./state", "kill web", "restore ./state --detach --disk disk0=disk --allow-net user"],
    "dump": ["dump web vmcore"],
    "set": ["set web --memory 24M --timeout 50ms --cpu-weight 50 --disk second,size=64K"],
    "plug": ["set web --disk second,size=64K", "set web --disk disk1,iops=70", "set web --disk disk1,size=128K",
             "set web --remove disk1 --force --timeout 10ms"],
    "migrate": ["migrate web b --downtime 10s", "migrate web --status"],
    "end": ["&events web", "&console web", "&wait web", "&wait web --report report.json", "restart web --timeout 10ms", "stop web --timeout 10ms",
            "rm web --yes"],
}
# These commands call no machine of this host, or only through ferryd.
OTHERS = set("run create rename prune image receive net doctor bench cpu-model version cluster vm".split())
OTHERS.add("libvirt")  # a server, which only calls machines for its clients


class Impostor:
    """Listens in the place of the machine "web" of host a."""

    def __init__(self, hosts, has_record, options):
        hosts.must("a", f"run --name web {lies.GUEST} --disk disk,size=64K,iops=500 --net user --balloon {options}")
        self.teller, self.real = lies.Teller(), hosts.work / "files/real.sock"
        path, record = hosts.work / "a/web/control.sock", hosts.work / "a/.run-web"
        path.rename(self.real)
        self.listener = socket.create_server(str(path), family=socket.AF_UNIX)
        # Commands wait for the end of the process that has called listen() last.
        self.pid = os.fork()
        if not self.pid:
            self.listener.listen()
            os._exit(0)
        os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT)
        threading.Thread(target=self.serve, daemon=True).start()
        if has_record:
            record.write_text(json.dumps(json.loads(record.read_text()) | {"pid": self.pid}))
        else:  # as if the process had failed to write its record
            record.unlink()

    def serve(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.proxy, args=self.listener.accept()[:1], daemon=True).start()

    def proxy(self, client):
        methods, rest = {}, {}
        with client, socket.socket(socket.AF_UNIX) as machine, contextlib.suppress(OSError):
            machine.connect(str(self.real))
            while True:
                origin = select.select([client, machine], [], [])[0][0]
                data, fds, _, _ = socket.recv_fds(origin, 1 << 16, 64)
                if not data:
                    return
                *lines, rest[origin] = (rest.get(origin, b"") + data).split(b"\n")
                if origin is client:
                    methods.update((request["id"], request["method"]) for request in map(json.loads, lines))
                    # A process that has exited may have left its last event in the socket.
                    with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                        socket.send_fds(machine, [data], fds)
                else:
                    client.sendall(b"".join(self.answer(json.loads(line), methods) for line in lines))
                for fd in fds:
                    os.close(fd)

    def answer(self, message, methods):
        for key, kind in ("hello", "hello"), ("result", methods.get(message.get("id"))), ("data", message.get("event")):
            if key in message:
                message[key] = self.teller.tell(kind, message[key])
                if kind == "query" and isinstance(message[key], dict):  # members that only ferry ps may add
                    message[key] = message[key] | {"other_host": "invented", "new_name": "invented"}
        return json.dumps(message).encode() + b"\n"

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        os.waitpid(self.pid, 0)


def check_output(hosts, command, output):
    """Scripts and users pass these on to other commands."""
    if command == "inspect web" and output:
        hosts.note(json.loads(output))
    for machine in json.loads(output) if command == "ps --format json" else ():
        if "invented" in machine.values():
            raise Wrong(f"ferry ps repeats the location that the machine claims: {machine}")
        shown = {"name": machine.get("name"), "pid": machine.get("pid"), "UUID": machine.get("uuid"),
                 "in its cluster": machine.get("lease", {}).get("name")}
        hosts.note({key: value for key, value in shown.items() if value is not None})


def run_commands(hosts, commands, impostor):
    is_honest = not impostor.teller.lie
    with concurrent.futures.ThreadPoolExecutor() as background:
        waiting = [background.submit(hosts.ferry, "a", command[1:]) for command in commands if command[0] == "&"]
        for command in commands[len(waiting):]:
            must_work = is_honest and command[0] != "?"
            check_output(hosts, command, hosts.must("a", command) if must_work else hosts.ferry("a", command.lstrip("?")).stdout)
            hosts.observe()
        if waiting:  # after some lies the machine still runs, and these commands rightly wait
            impostor.teller = lies.Teller()
            hosts.ferry("a", "kill web")
        for command in waiting:
            command.result()


def scenario(name, has_record=True):
    impostor = None

    def play(hosts, teller):
        nonlocal impostor
        if impostor and name in CHANGING:
            hosts.clear()
            impostor.close()
            impostor = None
        if name == "backup" and not (hosts.work / "repository").exists():
            os.environ["RESTIC_PASSWORD"] = "password"
            restic_repository.create(hosts.work / "repository", "password")
        impostor = impostor or Impostor(hosts, has_record, "--screen" if name == "screen" else "")
        impostor.teller = teller
        try:
            run_commands(hosts, (READING | CHANGING)[name], impostor)
        finally:
            impostor.teller = lies.Teller()
    return play


def chosen_lies(hosts, name, is_sample):
    about_itself = [("query", ("name",), "victim"), ("query", ("pid",), 1), ("query", ("lease",), {"name": "victim"})]
    described = [("inspect", path, value) for path, value in hosts.config_lies()]
    if is_sample and not name.startswith("inspect"):  # each of the others needs a new machine for each lie
        described = [lie for lie in described if lie[1][-1] in ("path", "base", "forward")]
    return about_itself + described


def check_all_commands_run():
    source = (lies.ROOT / "programs/ferry/main.c").read_text()
    commands = {name.replace("_", "-") for name in re.findall(r"&command_(\w+)", source)}
    used = {command.lstrip("?&").split()[0] for group in (READING | CHANGING).values() for command in group}
    if commands != used | OTHERS:
        raise Wrong(f"add these commands to a scenario, or to OTHERS: {commands ^ (used | OTHERS)}")


check_all_commands_run()
sys.exit(lies.main({name: scenario(name) for name in READING | CHANGING} | {"inspect-without-record": scenario("inspect", False)}, chosen_lies))
