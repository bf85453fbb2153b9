#!/usr/bin/env python3
"""Writes restic's format without restic and without ferry: empty repositories, and forged backups.

`restic init` takes seconds, and chooses a key that costs each command half a second. These repositories have a cheap one.

usage: restic_repository.py DIR PASSWORD
"""

import base64
import hashlib
import json
import os
import struct
import subprocess
import sys
from pathlib import Path

MASTER = hashlib.sha512(b"tests").digest()


def openssl(data, *arguments):
    return subprocess.check_output(["openssl", *arguments], input=data)


def encrypt(plain, key=MASTER):
    nonce = os.urandom(16)
    text = openssl(plain, "enc", "-aes-256-ctr", "-K", key[:32].hex(), "-iv", nonce.hex())
    pad = openssl(nonce, "enc", "-aes-128-ecb", "-nopad", "-K", key[32:48].hex())
    return nonce + text + openssl(text, "mac", "-binary", "-macopt", f"hexkey:{(key[48:] + pad).hex()}", "poly1305")


def encode(value):
    return json.dumps(value, default=lambda data: base64.b64encode(data).decode()).encode()


def save(directory, folder, contents):
    """Returns the new file."""
    name = hashlib.sha256(contents).hexdigest()
    path = Path(directory, folder, name[:2] if folder == "data" else "", name)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(contents)
    return path


def save_json(directory, folder, value):
    return save(directory, folder, encrypt(encode(value)))


def create(directory, password, version=2):
    salt = os.urandom(64)
    derived = hashlib.scrypt(password.encode(), salt=salt, n=128, r=8, p=1, dklen=64)
    master = {"encrypt": MASTER[:32], "mac": {"k": MASTER[32:48], "r": MASTER[48:]}}
    save(directory, "keys", encode({"kdf": "scrypt", "N": 128, "r": 8, "p": 1, "salt": salt, "data": encrypt(encode(master), derived)}))
    config = {"version": version, "id": os.urandom(32).hex(), "chunker_polynomial": "3da3358b4dc173"}
    Path(directory, "config").write_bytes(encrypt(encode(config)))
    for folder in "data", "index", "locks", "snapshots":
        Path(directory, folder).mkdir()


def forge(directory, name, uuid, files, time="2020-01-02T03:04:05Z", sizes=None):
    """Adds a backup with these files, of one block each. Returns the snapshot's file."""
    nodes = [{"name": file, "type": "file", "size": (sizes or {}).get(file, len(data)), "content": [hashlib.sha256(data).hexdigest()]}
             for file, data in sorted(files.items())]
    pack, header, entries = b"", b"", []
    for kind, plain in [*(("data", data) for data in files.values()), ("tree", encode({"nodes": nodes}))]:
        stored, digest = encrypt(plain), hashlib.sha256(plain)
        entries.append({"id": digest.hexdigest(), "type": kind, "offset": len(pack), "length": len(stored)})
        header += struct.pack("<BI", kind == "tree", len(stored)) + digest.digest()
        pack += stored
    saved = save(directory, "data", pack + encrypt(header) + struct.pack("<I", len(header) + 32))
    save_json(directory, "index", {"packs": [{"blobs": entries, "id": saved.name}]})
    return save_json(directory, "snapshots", {"time": time, "tree": entries[-1]["id"], "hostname": name, "paths": [f"ferry:{uuid}"],
                                              "tags": [f"ferry-machine={uuid}"]})


if __name__ == "__main__":
    create(*sys.argv[1:])
