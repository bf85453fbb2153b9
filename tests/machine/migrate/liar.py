#!/usr/bin/env python3
"""liar.py TARGET-PORT LIE: stands between a migration's source and its target, and changes one message.

Prints the port where it listens, and "lied" when it has done so. Without arguments, it lists the lies.
"""

import json
import os
import socket
import struct
import sys
import threading

READY, IMAGE, ROUND, ROUND_DONE, STATE, LOADED, STARTED = 5, 6, 9, 10, 11, 12, 14
MARKS, MARKS_SEEN, DISK_DATA, DISK_ZERO, COMPARE, MISSING, SNAPSHOTS = 18, 19, 23, 24, 25, 26, 27
CHECK, SUMS = 20, 21
HELLO, NETWORK_KEY, ROLE_NETWORK = 1, 28, 3
# The messages in SNAPSHOTS frames.
END, OFFER, WANTED, FILE, DATA, ZEROS, FILE_END, STORED, LIST_END = ((SNAPSHOTS, kind) for kind in range(16, 25))
DISK_SIZE = 4 << 20


def put(at, layout, *values):
    new = struct.pack("<" + layout, *values)
    return lambda kind, data: [(kind, data[:at] + new + data[at + len(new):])]


def cut(length):
    return lambda kind, data: [(kind, data[:length])]


def instead(new_kind, layout="", *values):
    return lambda kind, data: [(new_kind, struct.pack("<" + layout, *values))]


def times(count):
    return lambda kind, data: [(kind, data)] * count


def offer(**members):
    """Changes the offer of the snapshot that the target lacks."""
    def change(kind, data):
        offered = json.loads(data[1:])
        return [(kind, data[:1] + json.dumps(offered | members).encode() if offered["name"] == "new" else data)]
    return change


# The first message of a kind that a lie changes is replaced by these frames. Each lie must end the migration.
LIES = {
    "image-offset": (IMAGE, put(1, "Q", 1 << 40)),
    "ready-short": (READY, cut(1)),
    "marks-count": (MARKS, put(0, "I", 17)),
    "marks-short": (MARKS, cut(4)),
    "seen-count": (MARKS_SEEN, put(0, "I", 0)),
    "seen-state": (MARKS_SEEN, put(4, "B", 9)),
    "seen-same": (MARKS_SEEN, put(4, "B", 1)),
    "check-disk": (CHECK, put(0, "I", 9)),
    "check-offset": (CHECK, put(8, "Q", (1 << 64) - 512)),
    "sums-wrong": (SUMS, put(4, "I", 1)),
    "sums-short": (SUMS, cut(4)),
    "compare-disk": (COMPARE, put(0, "I", 1)),
    "compare-offset": (COMPARE, put(4, "Q", DISK_SIZE)),
    "compare-short": (COMPARE, cut(-16)),
    "missing-short": (MISSING, cut(1)),
    "missing-empty": (MISSING, cut(0)),
    "data-disk": (DISK_DATA, put(0, "I", 1)),
    "data-behind-end": (DISK_DATA, put(4, "Q", DISK_SIZE)),
    "data-odd": (DISK_DATA, cut(-1)),
    "zeros-wrap": (DISK_DATA, instead(DISK_ZERO, "IQQ", 0, 4096, (1 << 64) - 4096)),
    "round-number": (ROUND, put(0, "I", 7)),
    "round-done-number": (ROUND_DONE, put(0, "I", 7)),
    "state-round": (STATE, put(0, "I", 99)),
    "started-early": (LOADED, instead(STARTED)),
    "offer-no-json": (OFFER, cut(9)),
    "offer-twice": (OFFER, times(2)),
    "offer-path": (OFFER, offer(name="../escaped")),
    "offer-taken-name": (OFFER, offer(name="old")),
    "offer-parent-path": (OFFER, offer(parent="../snapshots/old")),
    "offer-no-parent": (OFFER, offer(parent="")),
    "offer-no-id": (OFFER, offer(created_ns="x")),
    "offer-many-disks": (OFFER, offer(disks=[{"number": n} for n in range(40)])),
    "offer-disk-twice": (OFFER, offer(disks=[{"number": n, "number_now": 0} for n in range(2)])),
    "offer-more-files": (OFFER, offer(memory=True)),
    "file-huge": (FILE, put(1, "Q", 1 << 63)),
    "file-other-size": (FILE, put(1, "Q", 2 * DISK_SIZE)),
    "file-without-parent": (FILE, put(17, "B", 0)),
    "snapshot-data-changed": (DATA, put(100, "Q", 0)),
    "snapshot-data-lost": (DATA, times(0)),
    "snapshot-data-twice": (DATA, times(2)),
    "snapshot-data-behind-end": (DATA, put(1, "Q", DISK_SIZE)),
    "snapshot-zeros-wrap": (ZEROS, put(9, "Q", (1 << 64) - 4096)),
    "file-end-sum": (FILE_END, put(1, "I", 1)),
    "stored-unsent": (WANTED, put(0, "B", STORED[1])),
    "stored-is-end": (STORED, put(0, "B", END[1])),
    "list-end-is-end": (LIST_END, put(0, "B", END[1])),
    "end-is-outcome": (END, put(0, "B", 3)),
}
# These paths must have no effect.
NAMES_PATHS = (OFFER, offer(
    own_paths=True, files=[{"path": "/forged"}], description={"kernel": "/forged"},
    settings={"kernel": "/forged", "firmware_vars": "/forged"}, disks=[{"number": 0, "path": "/forged", "base": "/forged"}]))


class Liar:
    def __init__(self, victim, change):
        self.victim, self.change = victim, change
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]

    def frames_for(self, kind, data):
        frames = [(kind, data)]
        if self.victim in (kind, (kind, *data[:1])) and self.change(kind, data) != frames:
            self.victim = None
            print("lied", flush=True)
            return self.change(kind, data)
        return frames

    def pass_on(self, origin, destination):
        stream = origin.makefile("rb")
        try:
            while len(header := stream.read(8)) == 8:
                kind, length = struct.unpack("<II", header)
                for kind, data in self.frames_for(kind, stream.read(length)):
                    destination.sendall(struct.pack("<II", kind, len(data)) + data)
                # What follows belongs to the relays, and has no frames.
                if kind == NETWORK_KEY or (kind == HELLO and data[12] == ROLE_NETWORK):
                    while data := stream.read1():
                        destination.sendall(data)
        finally:
            destination.shutdown(socket.SHUT_WR)

    def serve(self, target_port):
        threading.excepthook = lambda failure: issubclass(failure.exc_type, OSError) or os.abort()
        while True:
            ends = self.listener.accept()[0], socket.create_connection(("127.0.0.1", target_port))
            for pair in ends, ends[::-1]:
                pair[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.pass_on, args=pair, daemon=True).start()


def main():
    if len(sys.argv) == 1:
        print(*LIES)
        return
    liar = Liar(*(NAMES_PATHS if sys.argv[2] == "names-paths" else LIES[sys.argv[2]]))
    print(liar.port, flush=True)
    liar.serve(int(sys.argv[1]))


if __name__ == "__main__":
    main()
