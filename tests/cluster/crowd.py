#!/usr/bin/env python3
"""Many connections at once to a ferryd, without a certificate or with that of a host.

    crowd.py HOST:PORT COUNT [--tls [--host DIRECTORY]] [--frame BYTES] [--head TEXT [--body BYTES]] [--from ADDRESS]... [--endless]

Each sends the header of a frame of BYTES and all of it but the end; or the head of an HTTP request (lines of TEXT), and
then BYTES of its body; or nothing. They come from the addresses in turn. Prints "ready", and keeps the connections until
standard input ends. With --endless, new silent ones replace the oldest all the time.
"""
import argparse
import itertools
import resource
import select
import socket
import ssl
import struct
import sys

parser = argparse.ArgumentParser()
parser.add_argument("address")
parser.add_argument("count", type=int)
parser.add_argument("--tls", action="store_true")
parser.add_argument("--host")
parser.add_argument("--frame", type=int, default=0)
parser.add_argument("--head")
parser.add_argument("--body", type=int, default=0)
parser.add_argument("--from", dest="sources", action="append", default=[])
parser.add_argument("--endless", action="store_true")
args = parser.parse_args()

hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname = False
context.verify_mode = ssl.CERT_NONE
if args.host:
    context.load_cert_chain(f"{args.host}/host.pem", f"{args.host}/host.key")
host, port = args.address.rsplit(":", 1)
head = args.head.replace("\n", "\r\n").encode() + b"\r\n\r\n" if args.head else b""
kept = []


def begin(source):
    try:
        stream = socket.create_connection((host, int(port)), 30, (source, 0))
        kept.append(stream)
        if args.tls:
            stream = kept[-1] = context.wrap_socket(stream)
        if args.frame:
            stream.sendall(struct.pack("<IIHH", args.frame, 0, 1, 16) + bytes(args.frame - 1))
        if head:
            stream.sendall(head + b" " * args.body)
    except OSError:
        pass  # it was turned away, which is what is tested


sources = itertools.cycle(args.sources or [""])
for _ in range(args.count):
    begin(next(sources))
print("ready", flush=True)
while args.endless and not select.select([sys.stdin], [], [], 0)[0]:
    for _ in range(100):  # without waiting for any
        stream = socket.socket()
        stream.setblocking(False)
        stream.connect_ex((host, int(port)))
        kept.append(stream)
    for stream in kept[:-args.count]:
        stream.close()
    del kept[:-args.count]
sys.stdin.read()
