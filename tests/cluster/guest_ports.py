"""A guest on the default network, for test_networks.sh.

guest USER_WIRE HOST_PID   prints the path of the guest's network namespace, and keeps the guest running
closed ADDRESS PORT...     in that namespace: prints the ports, such as 7001 or 7001/udp, that the relay rejects
flood ADDRESS PORT FILE    in that namespace: opens silent connections until FILE exists, and fails if one gets past the relay
"""

import errno
import os
import signal
import socket
import sys
import time

sys.path.insert(0, "tests/lib")
from user_network import WAIT_SECONDS, Guest, Namespace

held = []


def is_closed(address, port):
    number, _, udp = port.partition("/")
    client = socket.socket(type=socket.SOCK_DGRAM if udp else socket.SOCK_STREAM)
    client.settimeout(WAIT_SECONDS)
    try:
        client.connect((address, int(number)))
        if udp:
            client.send(b"x")
            client.recv(1)
    except OSError as error:
        return error.errno == errno.EHOSTUNREACH
    held.append(client)
    return False


def guest(wire, host_pid):
    host = Namespace()
    host.fd = os.open(f"/proc/{host_pid}/ns/net", os.O_RDONLY)
    with Guest(host, [wire]) as running:
        print(f"/proc/{os.getpid()}/fd/{running.fd}", flush=True)
        signal.pause()


def closed(address, *ports):
    print(*(port for port in ports if is_closed(address, port)))


def flood(address, port, end):
    results = []
    while not results or not os.path.exists(end):
        results.append(is_closed(address, port))
        print(results[-1], flush=True)
        time.sleep(0.01)
    sys.exit(not all(results))


{"guest": guest, "closed": closed, "flood": flood}[sys.argv[1]](*sys.argv[2:])
