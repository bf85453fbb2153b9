"""The network of the lab's hosts."""

import socket


class Switch:
    """An Ethernet switch between the hosts, where they are more than two."""

    def __init__(self):
        self.ports = []
        self.learned = {}

    def port(self):
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
        ours.setblocking(False)
        self.ports.append(ours)
        return ours, theirs

    def forward(self, port):
        for _ in range(256):
            try:
                frame = port.recv(1 << 17)
            except OSError:
                return
            if len(frame) < 14:
                continue
            self.learned[frame[6:12]] = port
            target = None if frame[0] & 1 else self.learned.get(frame[0:6])
            for other in [target] if target else self.ports:
                if other is not port:
                    try:
                        other.send(frame)
                    except OSError:
                        pass  # a full or closed port drops frames, as switches do
