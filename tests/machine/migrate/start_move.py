#!/usr/bin/env python3
"""start_move.py SOCKET PARAMETERS: migrate.start at a machine's control socket, with a connector as in base/net/connector.h;
prints the answer. For parameters that `ferry migrate` has no option for. The connector runs on in the background until
the migration ends."""

import json
import os
import socket
import struct
import sys

REQUEST, ANSWER = struct.Struct("=IIQ"), struct.Struct("=Ii")


def serve(machine, host):
    while request := machine.recv(REQUEST.size):
        number, port, _ = REQUEST.unpack(request)
        try:
            with socket.create_connection((host, port), timeout=10) as connection:
                connection.setblocking(True)
                socket.send_fds(machine, [ANSWER.pack(number, 0)], [connection.fileno()])
        except OSError as error:
            machine.send(ANSWER.pack(number, -error.errno))


def main():
    parameters = json.loads(sys.argv[2])
    own, machines = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    parameters["connector"] = {"fd": 0}
    request = {"id": 1, "method": "migrate.start", "params": parameters, "fds": 1}
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as control:
        control.settimeout(60)
        control.connect(sys.argv[1])
        socket.send_fds(control, [json.dumps(request).encode() + b"\n"], [machines.fileno()])
        machines.close()
        lines = control.makefile("r", encoding="utf-8")
        lines.readline()  # hello
        print(lines.readline(), end="", flush=True)
    if os.fork() == 0:
        null = os.open("/dev/null", os.O_RDWR)
        for fd in range(3):  # whoever reads the answer also waits for its end
            os.dup2(null, fd)
        serve(own, parameters["to"].removeprefix("tcp://").rpartition(":")[0].strip("[]"))


main()
