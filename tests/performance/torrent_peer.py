#!/usr/bin/python3
"""A peer of libtorrent, for image_spread.sh.

    torrent_peer.py make FILE TORRENT
    torrent_peer.py run TORRENT DIRECTORY ADDRESS PEER...

`run` prints "ready", waits until the file TORRENT.go exists, connects to its peers, and prints "done TIME" when it has
the file. On SIGTERM it prints "sent BYTES". The peers are known, so the time of a tracker doesn't count.
"""
import os
import random
import signal
import sys
import time

import libtorrent

PORT = 6881
PEERS = 30  # as a tracker names them
PIECE = int(os.environ.get("TORRENT_PIECE_KIB", "256")) << 10


def make(path, torrent):
    files = libtorrent.file_storage()
    libtorrent.add_files(files, path)
    description = libtorrent.create_torrent(files, PIECE, libtorrent.create_torrent.v2_only)
    libtorrent.set_piece_hashes(description, os.path.dirname(path))
    with open(torrent, "wb") as file:
        file.write(libtorrent.bencode(description.generate()))


def run(torrent, directory, address, *peers):
    # TCP, because uTP gives way to other traffic by design.
    session = libtorrent.session({
        "listen_interfaces": f"{address}:{PORT}", "enable_dht": False, "enable_lsd": False, "enable_upnp": False,
        "enable_natpmp": False, "enable_outgoing_utp": False, "enable_incoming_utp": False, "min_reconnect_time": 1,
        "connection_speed": 200, "aio_threads": 1, "alert_mask": libtorrent.alert_category.status})
    parameters = libtorrent.add_torrent_params()
    parameters.ti = libtorrent.torrent_info(torrent)
    parameters.save_path = directory
    parameters.flags &= ~(libtorrent.torrent_flags.paused | libtorrent.torrent_flags.auto_managed)
    handle = session.add_torrent(parameters)

    def end(*_):
        print("sent", handle.status().total_payload_upload, flush=True)
        os._exit(0)

    signal.signal(signal.SIGTERM, end)
    while handle.status().state not in (libtorrent.torrent_status.downloading, libtorrent.torrent_status.seeding):
        time.sleep(0.1)
    print("ready", flush=True)
    while not os.path.exists(torrent + ".go"):
        time.sleep(0.1)
    if not handle.status().is_seeding:
        others = [peer for peer in peers[1:] if peer != address]
        for peer in [peers[0], *random.sample(others, min(PEERS, len(others)))]:
            handle.connect_peer((peer, PORT))
    while not handle.status().is_seeding:
        session.wait_for_alert(500)
        session.pop_alerts()
    print("done", time.time_ns(), flush=True)
    signal.pause()


{"make": make, "run": run}[sys.argv[1]](*sys.argv[2:])
