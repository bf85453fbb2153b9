"""The cases of user_traffic.sh. Arguments: user_wire, and the names of cases to run instead of the usual ones."""

import contextlib
import errno
import fcntl
import os
import re
import resource
import selectors
import signal
import socket
import struct
import sys
import tempfile
import termios
import time
import traceback
from pathlib import Path

from user_network import HOST4, HOST6, PEER4, PEER6, PUBLIC, STRANGER, WAIT_SECONDS, Guest, echo, eventually, in_background, make_host_and_lan

WIRE = [sys.argv[1]]
DNS = ("169.254.0.53", 53)
SIOCOUTQNSD = 0x894B  # the bytes that a socket hasn't sent yet
ABORT = (socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
host, lan = make_host_and_lan()
lan.serve("::", 7, echo)
lan.serve_udp(PUBLIC, 7)
results = []


def expect(name, got, wanted=True):
    results.append(got == wanted)
    print(f"ok - {name}" if got == wanted else f"not ok - {name} # got {got!r:.200}, not {wanted!r:.200}", flush=True)


def failure_of(function, *arguments):
    try:
        function(*arguments)
    except OSError as error:
        return type(error)
    return None


def ask(client, server, data=b"hello"):
    client.connect(server)
    client.send(data)
    return client.recv(65535)


def talk(connection):
    connection.sendall(b"hello")
    return connection.recv(100)


def set_resolvers(*addresses, more=""):
    Path("/etc/resolv.conf").write_text("".join(f"nameserver {address}\n" for address in addresses) + more)


def count_descriptors(process):
    return len(os.listdir(process / "fd"))


def udp_isolation():
    service, server, stranger = host.udp(port=8125), lan.udp(PUBLIC, 70), lan.udp(STRANGER, 70)
    with Guest(host, WIRE, allow="internet") as guest, Guest(host, WIRE) as other:
        own, same = guest.udp(port=8125), other.udp(port=8125)
        own.sendto(b"first", (PUBLIC, 70))
        outer = server.recvfrom(100)[1]
        expect("a guest doesn't choose its port on the host", outer[1] != 8125)
        stranger.sendto(b"request", (HOST4, 8125))
        expect("so the host's service keeps its clients", service.recv(100), b"request")
        stranger.sendto(b"private", outer)
        lan.udp(PUBLIC, 71).sendto(b"from another port", outer)
        server.sendto(b"answer", outer)
        expect("a flow takes datagrams only from its peer", own.recv(100), b"answer")
        expect("guests with the same port get their own answers",
               [ask(same, (PUBLIC, 7), b"other"), ask(own, (PUBLIC, 7), b"own")], [b"other", b"own"])
        expect("a closed UDP port refuses", failure_of(ask, guest.udp(), (PUBLIC, 99)), ConnectionRefusedError)
        expect("a large datagram passes", ask(guest.udp(), (PUBLIC, 7), bytes(60000)), bytes(60000))
        for port in range(10000, 11500):
            with guest.udp(port=port) as one:
                ask(one, (PUBLIC, 7))
        expect("a guest takes a limited number of the host's ports", count_descriptors(guest.helpers()["ferry-relay"]) < 1050)


def pings_and_missing_routes():
    def ping(guest, family, protocol, kind, address):
        with guest.entered(), socket.socket(family, socket.SOCK_DGRAM, protocol) as client:
            client.settimeout(WAIT_SECONDS)
            return ask(client, (address, 0), bytes([kind, *bytes(7)]) + b"hello")[8:]

    allow_ping = "echo 0 0 >/proc/sys/net/ipv4/ping_group_range; echo 0 2147483647 >/proc/sys/net/ipv4/ping_group_range || true"
    host.shell(allow_ping)
    with Guest(host, WIRE) as guest:
        guest.shell(allow_ping)
        eventually(lambda: "fd66" in guest.shell("ip -6 address"))
        expect("pings are answered", [ping(guest, socket.AF_INET, socket.IPPROTO_ICMP, 8, PUBLIC),
                                      ping(guest, socket.AF_INET6, socket.IPPROTO_ICMPV6, 128, PEER6)], [b"hello"] * 2)
        expect("without a route on the host, IPv6 fails without a timeout", failure_of(guest.connect, "2001:db8::1", 7), OSError)
        host.shell("ip route add unreachable 203.0.113.98")
        with guest.bound(socket.SOCK_STREAM) as client:
            expect("an unreachable host is reported as such", client.connect_ex(("203.0.113.98", 7)), errno.EHOSTUNREACH)


def published_udp():
    host.shell("ip address add 192.168.7.11/24 dev eth0")
    with Guest(host, WIRE, "udp=5300:53,udp=5301:53", "none") as guest:
        guest.serve_udp("0.0.0.0", 53)
        for name, place, own, server in (("127.0.0.1", host, "0.0.0.0", "127.0.0.1"), ("::1", host, "::", "::1"),
                                         ("the LAN", lan, "0.0.0.0", HOST4), ("a second address", lan, "0.0.0.0", "192.168.7.11")):
            expect(f"a published UDP port answers for {name}", ask(place.udp(own), (server, 5300)), b"hello")
        client = lan.udp()
        expect("and one client at two ports that lead to the same one", [ask(client, (HOST4, port)) for port in (5300, 5301, 5300)],
               [b"hello"] * 3)


def published_tcp():
    def greet(connection):
        connection.sendall(connection.getpeername()[0].encode())
        echo(connection)

    with Guest(host, WIRE, "tcp=8080:80,tcp=8081:80,tcp=8086:86,tcp=8099:99") as guest:
        guest.serve("0.0.0.0", 80, greet)
        guest.serve("::", 86, greet)
        eventually(lambda: "fd66" in guest.shell("ip -6 address"))
        expect("the guest has IPv6", talk(guest.connect(PEER6, 7)), b"hello")
        for name, place, server, seen in (("a local client", host, ("127.0.0.1", 8080), "10.0.2.2"),
                                          ("a client at ::1", host, ("::1", 8080), "10.0.2.2"),
                                          ("a client in the LAN", lan, (HOST4, 8080), PEER4),
                                          ("an IPv6 client", lan, (HOST6, 8086), PEER6),
                                          ("an IPv6 client, with only IPv4,", lan, (HOST6, 8080), "10.0.2.3")):
            expect(f"a server greets {name} and sees {seen}", place.connect(*server).recv(100).decode(), seen)
        twins = [lan.connect(HOST4, port, own_port=4000) for port in (8080, 8081)]
        expect("clients that look the same stay apart", [(one.recv(100), talk(one))[1] for one in twins], [b"hello"] * 2)
        expect("a port without a server resets its client", failure_of(lambda: lan.connect(HOST4, 8099).recv(1)), ConnectionResetError)
        burst = [lan.connect(HOST4, 8080) for _ in range(200)]
        expect("200 clients at once are served", {one.recv(100).decode() for one in burst}, {PEER4})


def ends_of_connections():
    server = lan.listen(PUBLIC, 90)
    with Guest(host, WIRE, "tcp=8080:80") as guest:
        engine = guest.helpers()["ferry-slirp"]
        idle = count_descriptors(engine)
        expect("a closed port refuses", failure_of(guest.connect, PUBLIC, 99), ConnectionRefusedError)
        with guest.connect(PUBLIC, 90) as client, server.accept()[0] as served:
            client.sendall(b"ab")
            client.send(b"c", socket.MSG_OOB)
            client.shutdown(socket.SHUT_WR)
            expect("urgent data becomes ordinary data", served.makefile("rb").read(), b"abc")
            served.sendall(b"late")
            expect("a half-closed connection goes on", client.recv(100), b"late")
        with guest.connect(PUBLIC, 90) as client, server.accept()[0] as served:
            client.setsockopt(*ABORT)
            client.close()
            expect("an aborted connection doesn't look complete", failure_of(served.recv, 1), ConnectionResetError)
        for _ in range(100):
            with guest.connect(PUBLIC, 90) as client:
                server.accept()[0].close()
                client.recv(1)
        with guest.connect(PUBLIC, 7) as last:
            talk(last)
            expect("closed connections take no place", eventually(lambda: count_descriptors(engine) == idle + 1))
        eventually(lambda: count_descriptors(engine) == idle)
        guest.shell("ip address flush dev eth0")
        with host.connect("127.0.0.1", 8080) as impatient:
            impatient.setsockopt(*ABORT)
            eventually(lambda: count_descriptors(engine) > idle)
        expect("a client that gives up leaves nothing for a guest that boots", eventually(lambda: count_descriptors(engine) == idle))


def read_to_end(connection):
    while connection.recv(1 << 20):
        pass


def count_unacknowledged(connection):
    return struct.unpack("i", fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(4)))[0]


def fill(connection):
    """Sends until the other side takes no more."""
    connection.settimeout(0.5)
    failure_of(connection.sendall, bytes(64 << 20))
    connection.settimeout(WAIT_SECONDS)


@contextlib.contextmanager
def tiny_send_buffers():
    before = host.shell("cat /proc/sys/net/ipv4/tcp_wmem")
    host.shell("echo 4096 4096 4096 >/proc/sys/net/ipv4/tcp_wmem")
    try:
        yield
    finally:
        host.shell(f"echo {before.strip()} >/proc/sys/net/ipv4/tcp_wmem")


@tiny_send_buffers()
def slow_peers():
    server = lan.listen(PUBLIC, 91)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    data = os.urandom(100000)  # more than both kernels take, and less than the engine's buffer
    with Guest(host, WIRE, mtu=1500) as guest:
        engine = guest.helpers()["ferry-slirp"]
        idle = count_descriptors(engine)
        for first in "the guest", "the peer":
            with guest.connect(PUBLIC, 91) as client, server.accept()[0] as served:
                client.sendall(data)
                for one in (client, served) if first == "the guest" else (served, client):
                    one.shutdown(socket.SHUT_WR)
                    eventually(lambda: not count_unacknowledged(one))
                talk(guest.connect(PUBLIC, 7))  # the engine has seen all frames before
                expect(f"a slow peer gets the last bytes if {first} closes first", served.makefile("rb").read() == data)
        expect("and nothing is left of these connections", eventually(lambda: count_descriptors(engine) == idle))
    with Guest(host, WIRE, mtu=1500) as guest:
        clients = {closes: (guest.connect(PUBLIC, 91), server.accept()[0]) for closes in (True, False)}
        for closes, (client, _) in clients.items():
            client.sendall(data)
            if closes:
                client.shutdown(socket.SHUT_WR)
            eventually(lambda: not count_unacknowledged(client))
        talk(guest.connect(PUBLIC, 7))
        relay, engine = (guest.helpers()[name] for name in ("ferry-relay", "ferry-slirp"))
        guest.process.stdin.close()
        eventually(lambda: not relay.exists())
        for closes, (_, served) in clients.items():
            reader = served.makefile("rb")
            expect(f"a slow peer gets them also after the machine's end, {'with' if closes else 'without'} a FIN", reader.read(len(data)) == data)
            expect("and then the right end", failure_of(read_to_end, served), None if closes else ConnectionResetError)
        expect("then the engine ends", eventually(lambda: not engine.exists()))


def broken_connections():
    server = lan.listen(PUBLIC, 92)
    with Guest(host, WIRE) as guest:
        with guest.connect(PUBLIC, 92) as client, server.accept()[0] as served:
            fill(served)
            served.setsockopt(*ABORT)
            served.close()
            client.send(b"more")
            expect("an aborted download doesn't look complete to a guest that writes", failure_of(read_to_end, client), ConnectionResetError)
        with guest.connect(PUBLIC, 92) as client, server.accept()[0] as served:
            served.shutdown(socket.SHUT_WR)
            fill(client)
            served.close()
            expect("an upload fails if its peer goes away", failure_of(client.sendall, bytes(64 << 20)) in (BrokenPipeError, ConnectionResetError))
        with guest.connect(PUBLIC, 92) as client, server.accept()[0] as served:
            expect("the host probes silent peers", "keepalive" in host.shell("ss -tnoH state established dport = :92"))
            os.kill(int(guest.helpers()["ferry-slirp"].name), signal.SIGKILL)
            expect("an upload doesn't look complete if the engine dies", failure_of(read_to_end, served), ConnectionResetError)


def clients_that_stay():
    with Guest(host, ["prlimit", "--nofile=132", *WIRE], "tcp=8080:80") as guest:
        guest.shell("echo 1 >/proc/sys/net/ipv4/tcp_fin_timeout")
        guest.serve("0.0.0.0", 80, lambda connection: connection.sendall(b"bye"))
        clients = [lan.connect(HOST4, 8080) for _ in range(120)]
        guest.process.stderr.read(200)  # the limit is reached
        expect("clients leave places for the guest's own connections", failure_of(guest.connect, PUBLIC, 7), None)
        expect("connections that the guest has forgotten free their places", clients[-1].recv(100), b"bye")


def odd_addresses():
    with Guest(host, WIRE, "udp=5300:53") as guest:
        server = guest.udp("::", 53)
        guest.shell("ip address add 172.17.0.2/32 dev lo")
        ask(guest.udp(), (PUBLIC, 7))
        ask(guest.udp("172.17.0.2"), (PUBLIC, 7))
        guest.shell("ip address del 172.17.0.2/32 dev lo")
        lan.udp().sendto(b"request", (HOST4, 5300))
        expect("a packet of a container doesn't divert published ports", server.recv(100), b"request")
        honest = lan.udp("::")
        with lan.entered(), socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
            raw.sendto(make_datagram("::ffff:127.0.0.1", HOST6, 5300, b"forged"), (HOST6, 0))
        honest.sendto(b"honest", (HOST6, 5300))
        data, client = server.recvfrom(100)
        expect("a stranger can't pose as a local client", data, b"honest")
        server.sendto(b"answer", client)
        expect("a published UDP port answers for IPv6", honest.recv(100), b"answer")
        peer = lan.udp(PUBLIC, 71)

        def seen_source():
            flow.sendto(b"hello", (PUBLIC, 71))
            return peer.recvfrom(100)[1][0]
        flow = guest.udp()
        seen_source()
        host.shell(f"ip address add 192.168.7.12/24 dev eth0; ip route add {PUBLIC} via {PEER4} src 192.168.7.12")
        expect("an unanswered UDP flow follows the host to another address", eventually(lambda: seen_source() == "192.168.7.12"))
        host.shell(f"ip route del {PUBLIC}")


def make_datagram(source, target, port, data):
    """An IPv6 packet. The length of `data` is even."""
    addresses = b"".join(socket.inet_pton(socket.AF_INET6, address) for address in (source, target))
    length = 8 + len(data)
    header = struct.pack("!3H", port, port, length)
    total = sum(word for word, in struct.iter_unpack("!H", addresses + header + data)) + length + socket.IPPROTO_UDP
    return struct.pack("!IHBB", 6 << 28, length, socket.IPPROTO_UDP, 64) + addresses + header + struct.pack("!H", 65535 - total % 65535) + data


def transfers():
    data = os.urandom(1 << 20) * 16
    for mtu in 65520, 1500:
        with Guest(host, WIRE, mtu=mtu) as guest, guest.connect(PUBLIC, 7) as client:
            in_background(client.sendall, data)
            expect(f"16 MiB go out and return with the MTU {mtu}", client.makefile("rb").read(len(data)) == data)
            received_mss = struct.unpack_from("I", client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 24), 20)[0]
            expect("in segments that fit", received_mss <= mtu - 40)
            counters = [line.split() for line in guest.shell("cat /proc/net/netstat").splitlines()[:2]]
            expect("and none is lost", dict(zip(*counters))["TCPOFOQueue"], "0")


def limit_of_connections():
    with Guest(host, ["prlimit", "--nofile=132", *WIRE]) as guest:
        clients = [guest.connect(PUBLIC, 7) for _ in range(100)]
        status = (guest.helpers()["ferry-slirp"] / "status").read_text()
        expect("a quiet connection takes less than 32 KiB", int(re.search(r"RssAnon:\s+(\d+)", status)[1]) < 100 * 32)
        expect("a connection beyond the limit is refused", failure_of(guest.connect, PUBLIC, 7), ConnectionRefusedError)
        expect("the log says why", b"TCP connection limit" in guest.process.stderr.read(200))
        clients.pop().close()
        expect("and there is space again later", eventually(lambda: not failure_of(guest.connect, PUBLIC, 7)))


@tiny_send_buffers()
def limit_in_every_state():
    def connecting():
        client = guest.bound(socket.SOCK_STREAM)
        client.setblocking(False)
        client.connect_ex(("203.0.113.99", 7))  # never responds
        return [client]

    def established():
        return [guest.connect(PUBLIC, 93), server.accept()[0]]

    def closed_by(*sides, data=b""):
        ends = established()
        ends[0].sendall(data)
        for side in sides:
            ends[side].shutdown(socket.SHUT_WR)
        return ends

    def offered():
        return [lan.connect(HOST4, 8080)]

    server = lan.listen(PUBLIC, 93)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    with Guest(host, ["prlimit", "--nofile=132", *WIRE], "tcp=8080:80", mtu=1500) as guest:
        guest.shell(f"ip route add blackhole {PEER4}")  # so that clients never receive a response
        engine = guest.helpers()["ferry-slirp"]
        idle = count_descriptors(engine)
        login = guest.connect(PUBLIC, 7)
        data = bytes(100000)  # the engine still holds some of this after both sides have closed
        orphans = [closed_by(0, 1, data=data) for _ in range(4)]
        kept = [state() for state in (offered, established, lambda: closed_by(0), lambda: closed_by(1)) for _ in range(10)]
        expect("connections count in every state", eventually(lambda: count_descriptors(engine) == idle + 45))
        kept += [connecting() for _ in range(55)]
        expect("even while they are connecting", eventually(lambda: count_descriptors(engine) == idle + 100))
        expect("at the limit, every new connection is refused",
               all(failure_of(guest.connect, PUBLIC, 7) == ConnectionRefusedError for _ in range(50)))
        expect("existing connections keep working", talk(login), b"hello")
        expect("closed connections deliver their data", all(served.makefile("rb").read() == data for _, served in orphans))
        expect("and then free their slots", eventually(lambda: not failure_of(guest.connect, PUBLIC, 7)))


def forgotten_connections():
    with Guest(host, ["prlimit", "--nofile=132", *WIRE]) as guest, lan.listen(PUBLIC, 100) as server:
        login = guest.connect(PUBLIC, 7)
        pairs = [(guest.connect(PUBLIC, 100), server.accept()[0]) for _ in range(99)]
        guest.shell(f"ip route add blackhole {PUBLIC}")  # the connections vanish silently, as they do in a reset
        for client, _ in pairs:
            client.setsockopt(*ABORT)
            client.close()
        guest.shell(f"ip route del blackhole {PUBLIC}")
        expect("at the limit, connections from before a reset are freed", eventually(lambda: not failure_of(guest.connect, PUBLIC, 7)))
        expect("but idle ones are kept", talk(login), b"hello")
        for _, served in pairs:
            served.close()


def limit_of_machine():
    def use_up(guest):
        pairs = []
        with contextlib.suppress(ConnectionRefusedError):
            while True:
                pairs.append((guest.connect(PUBLIC, 99), server.accept()[0]))
        return pairs

    with tempfile.TemporaryDirectory() as machine, lan.listen(PUBLIC, 99) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        nic = ["env", f"MACHINE_PATH={machine}", "prlimit", "--nofile=132", *WIRE]
        data = bytes(20000)  # more than the peer's buffer holds
        with Guest(host, nic, mtu=1500) as first:
            stalled = use_up(first)
            with Guest(host, nic) as second:
                expect("a machine's NICs share one connection limit", (len(stalled), len(use_up(second))), (100, 25))
            for client, _ in stalled:
                client.sendall(data)
                client.shutdown(socket.SHUT_WR)
            expect("the engine accepts the uploads", eventually(lambda: not any(count_unacknowledged(client) for client, _ in stalled)))
            first.process.stdin.close()
            first.process.wait()
            with Guest(host, nic) as restarted:
                kept = []  # the second NIC's engine may still be releasing its slots
                eventually(lambda: kept.extend(use_up(restarted)) or len(kept) >= 25)
                expect("stalled connections still count after a restart", len(kept), 25)
                expect("their data is delivered", all(served.makefile("rb").read() == data for _, served in stalled))
                expect("which frees their slots", eventually(lambda: not failure_of(restarted.connect, PUBLIC, 7)))


def socket_memory(field, selection):
    """One field of `ss -m` for each selected socket on the host, in bytes."""
    return [int(value) for value in re.findall(rf"[(,]{field}(\d+)", host.shell(f"ss -mnH {selection}"))]


def socket_buffers():
    server = lan.listen(PUBLIC, 93)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    with Guest(host, WIRE, "tcp=8080:80", mtu=1500) as guest:
        engine = guest.helpers()["ferry-slirp"]
        idle = count_descriptors(engine)
        with guest.connect(PUBLIC, 93) as client, server.accept()[0] as served:
            data = os.urandom(20000)  # more than the peer's buffer holds
            served.shutdown(socket.SHUT_WR)
            client.recv(1)
            client.sendall(data)
            client.shutdown(socket.SHUT_WR)
            eventually(lambda: not count_unacknowledged(client))
            with guest.connect(PUBLIC, 7) as later:
                talk(later)
                expect("a closed connection counts until its data is delivered", count_descriptors(engine), idle + 2)
            expect("and then closes cleanly", served.makefile("rb").read() == data)
            expect("and no longer counts", eventually(lambda: count_descriptors(engine) == idle))
        with lan.listen(PUBLIC, 94) as fast, guest.connect(PUBLIC, 94) as client, fast.accept()[0] as served:
            sender = in_background(client.sendall, bytes(4 << 20))
            served.makefile("rb").read(4 << 20)
            sender.join()
            fill(client)
            unsent = re.findall(r"notsent:(\d+)", host.shell("ss -tinH dport = :94"))
            expect("the host holds little for a peer that stops reading", sum(map(int, unsent)) < 256 << 10)
            client.setsockopt(*ABORT)
        expect("clients in a backlog have small buffers", set(socket_memory("rb", "-tl sport = :8080")), {32 << 10})
        for port in range(10000, 10300):
            with guest.udp(port=port) as one:
                ask(one, (PUBLIC, 7))
        expect("earlier UDP flows don't reduce the buffers of later ones", len(set(socket_memory("rb", "-u dport = :7"))), 1)


def read_log(guest):
    """Returns what the network has logged since the last call, without waiting."""
    log = guest.process.stderr
    with selectors.DefaultSelector() as selector:
        selector.register(log, selectors.EVENT_READ)
        return log.read(4096) if selector.select(0) else b""


def transfer(sender, receiver, data):
    in_background(sender.sendall, data)
    return receiver.makefile("rb").read(len(data)) == data


def window_updates():
    with Guest(host, WIRE) as guest, lan.listen(PUBLIC, 98) as server:
        guest.shell("ip route change default via 10.0.2.2 rto_min 100s")  # so the guest doesn't probe a closed window
        with guest.connect(PUBLIC, 98) as client, server.accept()[0] as served:
            served.settimeout(WAIT_SECONDS)
            fill(client)
            client.shutdown(socket.SHUT_WR)
            expect("a stalled upload resumes as soon as the peer reads", failure_of(read_to_end, served), None)


def tcp_info(connection, field):
    offset = {"total_retrans": 100, "data_segs_out": 156, "delivered": 192, "snd_wnd": 228}[field]
    return struct.unpack_from("I", connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, offset + 4), offset)[0]


def window_scaling():
    data = os.urandom(2 << 20)
    for mtu, scales in (65520, True), (1500, True), (65520, False):
        with Guest(host, WIRE, "tcp=8080:80", mtu=mtu) as guest, guest.listen("0.0.0.0", 80) as inner, lan.listen("::", 101) as outer:
            guest.shell(f"echo {scales:d} >/proc/sys/net/ipv4/tcp_window_scaling")
            eventually(lambda: "fd66" in guest.shell("ip -6 address"))
            pairs = {address: (guest.connect(address, 101), outer.accept()[0]) for address in (PUBLIC, PEER6)}
            pairs["a client"] = (lan.connect(HOST4, 8080), inner.accept()[0])[::-1]
            for name, (own, peer) in pairs.items():
                with own, peer:
                    transfer(own, peer, data[:1200])
                    expect(f"the window to {name} is {'scaled' if scales else 'unscaled'} with the MTU {mtu}",
                           eventually(lambda: tcp_info(own, "snd_wnd") > 65535 if scales else tcp_info(own, "snd_wnd") == 65535))
                    expect("data arrives intact in both directions", transfer(own, peer, data) and transfer(peer, own, data))
                    if name != PUBLIC:
                        continue
                    fill(peer)  # makes libslirp delay its acknowledgments, and with them its window updates
                    expect("an upload arrives intact while the download is stalled", transfer(own, peer, data))
                    fill(own)
                    expect("the engine accepts everything within its window, even if the peer doesn't read",
                           eventually(lambda: fcntl.ioctl(own, SIOCOUTQNSD, bytes(4)) == struct.pack("i", count_unacknowledged(own))))


def lossy_uploads():
    with Guest(host, WIRE, mtu=1500) as guest, lan.listen(PUBLIC, 102) as server:
        # Misaddress some segments. If the rule dropped them, TCP would know that they were never sent.
        guest.shell("""ip link set eth0 gso_max_segs 1; ip route change default via 10.0.2.2 congctl reno
            nft 'table ip loss { chain out { type filter hook postrouting priority 0;
                tcp dport 102 numgen inc mod 200 == 20 tcp sport set 1; }; }'""")
        with guest.connect(PUBLIC, 102) as client, server.accept()[0] as served:
            expect("an upload survives lost segments", transfer(client, served, os.urandom(1 << 20)))
            expect("the guest had to retransmit", tcp_info(client, "total_retrans") > 0)
            # Linux counts the SYN and every duplicate acknowledgment as a delivery, and mistakes a surplus for reordering.
            expect("no segment is acknowledged twice", tcp_info(client, "delivered") <= 1 + tcp_info(client, "data_segs_out"))


def chatty_connections():
    with Guest(host, WIRE) as guest, lan.listen(PUBLIC, 95) as server:
        pairs = [(guest.connect(PUBLIC, 95), server.accept()[0]) for _ in range(500)]
        for side in (0, 1) * 20:
            for pair in pairs:
                pair[side].send(b"x")
            for pair in pairs:
                pair[1 - side].recv(1)
        expect("small messages don't grow receive buffers", max(socket_memory("rb", "-t dport = :95")), 128 << 10)
        expect("a download works beside 500 chatty connections", transfer(*reversed(pairs[0]), bytes(4 << 20)))
        expect("and its buffer grows", max(socket_memory("rb", "-t dport = :95")) > 128 << 10)
        expect("without reaching the limit", read_log(guest), b"")


def stalled_downloads():
    def stall():
        client, served = guest.connect(PUBLIC, 96), server.accept()[0]
        in_background(served.sendall, data)
        reader = client.makefile("rb")
        reader.read(start)
        return reader, served

    data, start, downloads, log = os.urandom(1 << 20), 64 << 10, [], b""
    with Guest(host, WIRE) as guest, lan.listen(PUBLIC, 96) as server:
        guest.shell("echo 4096 65536 65536 >/proc/sys/net/ipv4/tcp_rmem")
        server.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16384)
        while b"socket buffer limit" not in log and len(downloads) < 2000:
            downloads.append(stall())
            log += read_log(guest)
        expect("stalled downloads reach the buffer limit, which is logged", b"socket buffer limit" in log)
        downloads += [stall() for _ in range(400)]
        held = sum(socket_memory("r", "-t dport = :96"))
        print(f"# {len(downloads)} downloads hold {held >> 20} MiB")
        expect("they stay within the budget", 64 << 20 < held <= (160 << 20) + len(downloads) * (32 << 10))
        expect("and can resume", all(reader.read(len(data) - start) == data[start:] for reader, _ in downloads[::100]))


def clients_that_never_read():
    with Guest(host, ["prlimit", "--nofile=132", *WIRE], "tcp=8080:80") as guest:
        guest.serve("0.0.0.0", 80, lambda connection: connection.sendall(bytes(20000)))
        clients = [lan.bound(socket.SOCK_STREAM) for _ in range(100)]
        for client in clients:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            client.connect((HOST4, 8080))
            client.shutdown(socket.SHUT_WR)
        expect("clients that never read don't block a published port", lan.connect(HOST4, 8080).recv(1), bytes(1))
        for client in clients:
            client.close()


def clients_of_an_earlier_run():
    with tempfile.TemporaryDirectory() as machine:
        nic = ["env", f"MACHINE_PATH={machine}", "prlimit", "--nofile=132", *WIRE]
        with Guest(host, nic, "tcp=8081:80", mtu=1500) as guest, guest.listen("0.0.0.0", 80) as server:
            clients = [lan.bound(socket.SOCK_STREAM) for _ in range(90)]
            for client in clients:
                client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
                client.connect((HOST4, 8081))
                with server.accept()[0] as served:
                    served.sendall(bytes(20000))
                    eventually(lambda: not count_unacknowledged(served))
            guest.process.stdin.close()
            guest.process.wait()
            with Guest(host, nic, "tcp=8082:80") as restarted:
                restarted.serve("0.0.0.0", 80, echo)
                later = [lan.connect(HOST4, 8082) for _ in range(50)]
                expect("an earlier run's stalled clients make way for new ones", {talk(client) for client in later}, {b"hello"})
            for client in clients:
                client.close()


def peer_that_never_reads():
    with Guest(host, WIRE, mtu=1500) as guest, lan.listen(PUBLIC, 97) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        engine = guest.helpers()["ferry-slirp"]
        idle = count_descriptors(engine)
        with guest.connect(PUBLIC, 97) as client, server.accept()[0] as served:
            served.shutdown(socket.SHUT_WR)
            client.sendall(bytes(50000))
            client.shutdown(socket.SHUT_WR)
            time.sleep(200)
            expect("a closed connection waits for its peer for minutes", count_descriptors(engine), idle + 1)
            time.sleep(100)
            expect("but not forever", eventually(lambda: count_descriptors(engine) == idle))
            expect("and the truncated data doesn't look complete", failure_of(read_to_end, served), ConnectionResetError)


def limit_of_ports():
    small, outside = make_host_and_lan()
    # Without timestamps, the kernel never reuses a port in TIME_WAIT.
    small.shell("""cd /proc/sys/net/ipv4; echo 40000 40074 >ip_local_port_range; echo 80,40003,40020-40029 >ip_local_reserved_ports
        echo 0 >tcp_timestamps""")
    usable = set(range(40000, 40075)) - {40003, *range(40020, 40030)}
    share = len(usable) * 3 // 8
    servers = {port: outside.listen("::", port) for port in range(80, 86)}

    def nic_of(machine):
        return Guest(small, ["env", f"MACHINE_PATH=/nonexistent/{machine}", *WIRE])

    def use_up(guest, address, port):
        """Opens and closes connections until several have been refused. Returns their host ports. A reset raises an exception."""
        ports = []
        for _ in range(share + 10):
            with contextlib.suppress(ConnectionRefusedError), guest.connect(address, port) as client:
                served, peer = servers[port].accept()
                client.shutdown(socket.SHUT_WR)
                read_to_end(served)
                served.close()
                read_to_end(client)
                ports.append(peer[1])
        return ports

    with nic_of("a") as guest:
        order = use_up(guest, PUBLIC, 80)
        own = set(order)
        expect("a guest uses three eighths of the unreserved ports, including TIME_WAIT", (len(order), own - usable), (share, set()))
        expect("the log points to named networks", len(order) == share and b"named network" in guest.process.stderr.read(200))
        again = use_up(guest, PUBLIC, 81)
        expect("another destination gets the same ports in a different order", (set(again), again != order), (own, True))
        eventually(lambda: "fd66" in guest.shell("ip -6 address"))
        expect("IPv6 has the same limit", set(use_up(guest, PEER6, 80)), own)
        server, seen = outside.udp(PUBLIC, 70), set()
        for port in range(10000, 10100):
            with guest.udp(port=port) as client:
                client.sendto(b"hello", (PUBLIC, 70))
                seen.add(server.recvfrom(100)[1][1])
        expect("UDP stays within the share without running out of ports", seen - own, set())
    with nic_of("a") as guest:
        expect("a restart or another NIC adds no ports", set(use_up(guest, PUBLIC, 82)), own)
        small.shell("echo 1 >/proc/sys/net/ipv4/tcp_timestamps")
        expect("with timestamps, closed connections don't limit new ones", len(use_up(guest, PUBLIC, 83)), share + 10)
        held = [(guest.connect(PUBLIC, 84), servers[84].accept()[0]) for _ in range(share // 2)]
        held[0][0].shutdown(socket.SHUT_WR)
        held[1][1].shutdown(socket.SHUT_WR)
        busy = {served.getpeername()[1] for _, served in held}
        expect("but open and half-closed ones keep their ports", busy & set(use_up(guest, PUBLIC, 84)), set())
        small.shell("echo 0 >/proc/sys/net/ipv4/tcp_timestamps")
    with contextlib.ExitStack() as stack:
        guests = [stack.enter_context(nic_of(machine)) for machine in "abcdef"]  # start them first, because TIME_WAIT only lasts a minute
        taken = [use_up(guest, PUBLIC, 85) for guest in guests]
        total = sum(map(len, taken))
        expect("two busy guests leave ports for a third", all(taken[:3]))
        expect("all guests together use at most three quarters", total <= 2 * share)
        expect("these ports are in TIME_WAIT", eventually(lambda: small.shell("ss -tnH state time-wait dport = :85").count("\n") == total))
        expect("the host can use the rest", failure_of(lambda: [small.connect(PUBLIC, 85) for _ in range(len(usable) // 4)]), None)
    with nic_of("a") as guest:
        guest.connect(PUBLIC, 83).close()
        small.shell("echo 50000 50002 >/proc/sys/net/ipv4/ip_local_port_range")
        expect("a running guest follows a change to a tiny range", eventually(lambda: {50001, 50002} & set(use_up(guest, PUBLIC, 81))) != set())
        if not failure_of(small.udp().getsockopt, socket.IPPROTO_IP, 51):  # IP_LOCAL_PORT_RANGE
            small.shell("echo 45000 45007 >/proc/sys/net/ipv4/ip_local_port_range")
            held = [small.connect(PUBLIC, 85) for _ in range(8)]
            expect("a guest can share ports with the host's connections to other servers",
                   eventually(lambda: len(set(use_up(guest, PUBLIC, 82)) & set(range(45000, 45008))) > 0))


def limit_of_conntrack():
    def burst(guest):
        """Starts 200 connections at the same time, and returns how many are refused."""
        clients = [guest.bound(socket.SOCK_STREAM) for _ in range(200)]
        for client in clients:
            client.setblocking(False)
        refused = {client for client in clients if client.connect_ex((PUBLIC, 80)) == errno.ECONNREFUSED}
        for client in set(clients) - refused:
            client.settimeout(WAIT_SECONDS)
            if failure_of(client.recv, 1) == ConnectionRefusedError:
                refused.add(client)
        return len(refused)

    busy, outside = make_host_and_lan()
    outside.serve(PUBLIC, 80, lambda connection: None)
    table = "/proc/sys/net/netfilter"  # a network namespace can't resize the real table
    busy.shell(f"mount -t tmpfs none {table}; cd {table}; umask 022; echo 1000 >nf_conntrack_max; echo 750 >nf_conntrack_count")
    with Guest(busy, WIRE) as guest:
        expect("three quarters of the conntrack table are available", burst(guest), 0)
        busy.shell(f"echo 751 >{table}/nf_conntrack_count")
        expect("beyond that, a busy guest is throttled", eventually(lambda: burst(guest) > 0))
        expect("which is logged", eventually(lambda: b"nf_conntrack_max" in read_log(guest)))
        expect("but it can still connect", eventually(lambda: not failure_of(guest.connect, PUBLIC, 80)))
    busy.shell(f"umount {table}")


def query(name, kind=1, flags=0x0100):
    return struct.pack("!6H", 1, flags, 1, 0, 0, 0) + bytes([len(name)]) + name + struct.pack("!BHH", 0, kind, 1)


def ask_by_tcp(connection, message):
    connection.sendall(struct.pack("!H", len(message)) + message)
    stream = connection.makefile("rb")
    length = stream.read(2)
    return stream.read(int.from_bytes(length, "big")) if length else None


def names():
    def answer(message, text, code=0):
        return message[:2] + bytes([0x81, code]) + message[4:12] + text

    def first(message):
        return None if b"silent" in message else answer(message, b"first", 2 * (b"broken" in message))

    def long_answers(connection):
        while message := connection.recv(2000)[2:]:
            connection.sendall(struct.pack("!H", 30012) + answer(message, bytes(30000)))

    host.serve_udp("127.0.0.53", 53, first)
    host.serve("127.0.0.53", 53, long_answers)
    lan.serve_udp(PEER4, 53, lambda message: answer(message, b"second"))
    set_resolvers("127.0.0.53", PEER4, more="search corp.example" + " long.cut.example" * 15 + "\n")
    with Guest(host, WIRE, allow="internet") as guest:
        expect("the next server answers if the first one is silent or fails, and each query begins with the first",
               [ask(guest.udp(), DNS, query(name))[12:] for name in (b"silent", b"a", b"broken", b"a")], [b"second", b"first"] * 2)
        set_resolvers("127.0.0.54", "127.0.0.53")
        with guest.connect(*DNS) as connection:
            expect("long answers come by TCP", [len(ask_by_tcp(connection, query(b"a"))) for _ in range(2)], [30012] * 2)
        for name, message in ("an update", query(b"a", flags=0x2800)), ("a zone transfer", query(b"a", kind=252)):
            expect(f"{name} doesn't pass", ask_by_tcp(guest.connect(*DNS), message), None)
        set_resolvers("127.0.0.54")
        expect("without a server, the guest gets a failure", ask(guest.udp(), DNS, query(b"a"))[3], 2)
        client = guest.udp(port=68)
        mac = bytes.fromhex(re.search(r"ether (\S+)", guest.shell("ip link show eth0"))[1].replace(":", ""))
        client.sendto((b"\1\1\6\0test" + bytes(20) + mac + bytes(202) + b"\x63\x82\x53\x63\x35\1\1\xff").ljust(548, b"\0"), ("10.0.2.2", 67))
        offer = client.recv(2000)
        expect("DHCP offers the MTU, one DNS server, and the host's search domain",
               [part in offer for part in (b"\x1a\2\xff\xf0", b"\6\4" + socket.inet_aton(DNS[0]), b"\4corp\7example\0")], [True] * 3)
        expect("but no part of a domain", b"\3lon\0" in offer or b"\4long\0" in offer, False)
        slow, client = lan.udp(STRANGER, 53), guest.udp()
        set_resolvers(STRANGER)
        client.sendto(query(b"early"), DNS)
        message, relay = slow.recvfrom(100)
        for _ in range(200):
            client.sendto(query(b"later"), DNS)
        ask(guest.udp(), (PUBLIC, 7))  # the relay has seen all queries
        slow.sendto(answer(message, b"early"), relay)
        expect("a flood of queries doesn't displace those that wait", client.recv(100)[12:], b"early")


def confinement():
    with Guest(host, WIRE, "tcp=8080:80,udp=8080") as guest, guest.connect(PUBLIC, 7) as client:
        eventually(lambda: "ferry-net-guard" in guest.helpers())
        helpers = guest.helpers()
        sockets = {name: {os.readlink(fd) for fd in (process / "fd").iterdir()} for name, process in helpers.items()}
        expect("the engine has two sockets to the relay, a pair of its own, and its connection",
               sum(target.startswith("socket:") for target in sockets["ferry-slirp"]), 5)
        expect("the helper has sockets only to the machine, the relay and its guard",
               sum(target.startswith("socket:") for target in sockets["ferry-user-net"]), 4)
        limits = dict(re.findall(r"Max (open files|address space) +\S+ +(\S+)", (helpers["ferry-slirp"] / "limits").read_text()))
        expect("the engine's descriptors and memory are limited", int(limits["open files"]) <= 4128 and int(limits["address space"]) < 3 << 30)
        if "4294967295" in Path("/proc/self/uid_map").read_text():
            expect("named networks can recognise the guest's connections", "uid:65534" in host.shell("ss -tneH state established"))
        for process in helpers.values():
            os.kill(int(process.name), signal.SIGTERM)
        expect("the network outlasts SIGTERM", talk(client), b"hello")
    forbidding = ["unshare", "--user", "--map-root-user", "sh", "-c",
                  'echo 0 >/proc/sys/user/max_user_namespaces && exec setpriv --bounding-set=-all --inh-caps=-all "$@"', "-"]
    with Guest(host, [*forbidding, *WIRE]) as guest:
        expect("it works without capabilities and user namespaces", talk(guest.connect(PUBLIC, 7)), b"hello")


def long_pause():
    with Guest(host, WIRE, "tcp=8080:7") as guest:
        guest.serve("0.0.0.0", 7, echo)
        client = lan.connect(HOST4, 8080)
        talk(client)
        guest.process.send_signal(signal.SIGSTOP)
        client.sendall(b"x")
        time.sleep(90)
        guest.process.send_signal(signal.SIGCONT)
        expect("a connection outlasts a pause of 90 s", client.recv(1), b"x")


USUAL = (udp_isolation, pings_and_missing_routes, published_udp, published_tcp, ends_of_connections, slow_peers, broken_connections,
         odd_addresses, transfers, limit_of_connections, limit_in_every_state, limit_of_machine, socket_buffers, window_updates,
         window_scaling, lossy_uploads, limit_of_ports, limit_of_conntrack, names, confinement)
for case in [globals()[name] for name in sys.argv[2:]] or USUAL:
    try:
        case()
    except (OSError, RuntimeError):
        expect(f"{case.__name__} runs to its end", False)
        print(re.sub(r"(?m)^", "# ", traceback.format_exc()), flush=True)
sys.exit(not all(results))
