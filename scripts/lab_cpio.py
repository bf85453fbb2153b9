"""The archives from which scripts/lab makes the image of a host."""

import os
import pathlib
import stat


class Cpio:
    """Writes an initramfs archive (format newc, Linux Documentation/driver-api/early-userspace)."""

    def __init__(self, out):
        self.out = out
        self.inode = 0
        self.names = set()

    def _entry(self, name, mode, data):
        self.inode += 1
        encoded = name.lstrip("/").encode() + b"\0"
        fields = [self.inode, mode, 0, 0, 1, 0, len(data), 0, 0, 0, 0, len(encoded), 0]
        head = b"070701" + b"".join(b"%08x" % field for field in fields) + encoded
        self.out.write(head + b"\0" * (-len(head) % 4))
        self.out.write(data)
        self.out.write(b"\0" * (-len(data) % 4))

    def directory(self, name):
        parts = pathlib.PurePosixPath(name).parts[1:]
        for depth in range(1, len(parts) + 1):
            path = "/" + "/".join(parts[:depth])
            if path not in self.names:
                self.names.add(path)
                self._entry(path, stat.S_IFDIR | 0o755, b"")

    def file(self, name, data, mode=0o644):
        if name not in self.names:
            self.names.add(name)
            self.directory(os.path.dirname(name))
            self._entry(name, stat.S_IFREG | mode, data)

    def link(self, name, target):
        if name not in self.names:
            self.names.add(name)
            self.directory(os.path.dirname(name))
            self._entry(name, stat.S_IFLNK | 0o777, os.fsencode(target))

    def copy(self, source, name, read=pathlib.Path.read_bytes):
        """A file, or a directory with all that is in it. Links to files become files."""
        source = pathlib.Path(source)
        if source.is_dir():
            self.directory(name)
            for child in sorted(source.iterdir()):
                if child.name not in ("__pycache__", ".git"):
                    self.copy(child, f"{name}/{child.name}", read)
        elif source.is_file():
            self.file(name, read(source), source.stat().st_mode & 0o777)

    def end(self):
        self.inode = 0
        self._entry("TRAILER!!!", 0, b"")
