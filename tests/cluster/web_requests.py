#!/usr/bin/env python3
"""Requests to a web server that no client would send: web_requests.py ADDRESS:PORT CA [TOKEN] [--seed N]

Each is a right request with a few changes: parts are left out, repeated, swapped or replaced. Fails if the server
doesn't answer a right one afterwards."""
import argparse
import random
import socket
import ssl
import sys

PARTS = [b"GET", b"POST", b"PATCH", b"DELETE", b"HEAD", b"OPTIONS", b" ", b"/", b"/v1/machines", b"/v1/machines/web",
         b"/v1/hosts", b"/v1/session", b"/v1/events", b"/openapi.json", b"/index.html", b"/start", b"?limit=", b"&after=",
         b"%00", b"%2e%2e", b"%", b"HTTP/1.1", b"HTTP/1.0", b"HTTP/9.9", b"\r\n", b"\r\n\r\n", b"\n", b"\r", b"\0", b"\xff",
         b"Host: h1", b"Content-Length: 2", b"Content-Length: -1", b"Content-Length: 99999999999999999999",
         b"Transfer-Encoding: chunked", b"0\r\n\r\n", b"ffffffffffffffff\r\n", b"Authorization: Bearer ", b"Cookie: __Host-ferry=",
         b"If-Match: \"1\"", b"If-None-Match: ", b"Idempotency-Key: a", b"Accept-Encoding: gzip;q=", b"Connection: Upgrade",
         b"Upgrade: websocket", b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==", b"Sec-WebSocket-Version: 13",
         b"Expect: 100-continue", b"Range: bytes=0-", b"{}", b"{\"name\":", b"[[[[[[[[", b"\"\\ud800\"", b"a" * 5000]
RIGHT = [[b"GET", b" ", b"/v1/machines", b" ", b"HTTP/1.1", b"\r\n", b"Host: h1", b"\r\n\r\n"],
         [b"GET", b" ", b"/index.html", b" ", b"HTTP/1.1", b"\r\n", b"Host: h1", b"\r\n\r\n"],
         [b"POST", b" ", b"/v1/machines", b" ", b"HTTP/1.1", b"\r\n", b"Host: h1", b"\r\n", b"Content-Length: 2", b"\r\n\r\n",
          b"{}"],
         [b"POST", b" ", b"/v1/session", b" ", b"HTTP/1.1", b"\r\n", b"Host: h1", b"\r\n", b"Transfer-Encoding: chunked",
          b"\r\n\r\n", b"2\r\n{}\r\n", b"0\r\n\r\n"]]


def change(parts, chance):
    parts = list(parts)
    for _ in range(chance.randint(1, 5)):
        at = chance.randrange(len(parts))
        kind = chance.randrange(4)
        if kind == 0 and len(parts) > 1:
            del parts[at]
        elif kind == 1:
            parts.insert(at, chance.choice(PARTS))
        elif kind == 2:
            parts[at] = chance.choice(PARTS)
        else:
            parts[at] = parts[at] * chance.randint(2, 3)
    return b"".join(parts)


def send(context, address, requests, limit):
    """The first bytes of the answer."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), 60) as plain, context.wrap_socket(plain, server_hostname="h1") as stream:
        stream.settimeout(limit)
        stream.sendall(requests)
        return stream.recv(65536)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("address")
    parser.add_argument("ca")
    parser.add_argument("token", nargs="?")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=300)
    args = parser.parse_args()
    chance = random.Random(args.seed)
    context = ssl.create_default_context(cafile=args.ca)
    for _ in range(args.count):
        # Some make the server wait for more. The client doesn't.
        requests = b"".join(change(chance.choice(RIGHT), chance) for _ in range(chance.randint(1, 3)))
        if args.token:
            requests = requests.replace(b"Host: h1", b"Host: h1\r\nAuthorization: Bearer " + args.token.encode())
        try:
            send(context, args.address, requests, 0.05)
        except OSError:
            pass
    answer = send(context, args.address, b"GET / HTTP/1.1\r\nHost: h1\r\n\r\n", 60)
    sys.exit(not answer.startswith(b"HTTP/1.1 200 "))


if __name__ == "__main__":
    main()
