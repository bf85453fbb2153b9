"""torrent_tracker.py FOLDER PORT...: writes FOLDER.torrent, and is its tracker, with seeds at these ports of loopback."""
import hashlib
import http.server
import sys
from pathlib import Path

PIECE = 1 << 16


def encode(value):
    if isinstance(value, int):
        return b"i%de" % value
    if isinstance(value, list):
        return b"l" + b"".join(map(encode, value)) + b"e"
    if isinstance(value, dict):
        return b"d" + b"".join(encode(key) + encode(value[key]) for key in sorted(value)) + b"e"
    data = value.encode() if isinstance(value, str) else value
    return b"%d:%s" % (len(data), data)


class Tracker(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        # The seeds don't learn of each other.
        seeds = [] if any(f"&port={port}" in self.path for port in ports) else ports
        answer = encode({"interval": 5, "peers": b"".join(bytes([127, 0, 0, 1]) + port.to_bytes(2, "big") for port in seeds)})
        self.send_response(200)
        self.send_header("Content-Length", len(answer))
        self.end_headers()
        self.wfile.write(answer)


folder, ports = Path(sys.argv[1]), [int(port) for port in sys.argv[2:]]
files = sorted(folder.iterdir())
content = b"".join(file.read_bytes() for file in files)
server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Tracker)
info = {"name": folder.name, "piece length": PIECE,
        "files": [{"length": file.stat().st_size, "path": [file.name]} for file in files],
        "pieces": b"".join(hashlib.sha1(content[at:at + PIECE]).digest() for at in range(0, len(content), PIECE))}
Path(f"{folder}.torrent").write_bytes(encode({"announce": f"http://127.0.0.1:{server.server_port}/announce", "info": info}))
server.serve_forever()
