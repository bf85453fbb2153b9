"""Opens a benchmark's files. They may be in a shared folder, where a guest can make symbolic links while the benchmark runs.

So bench.c resolves the paths of the options, and these functions follow no link."""

import contextlib
import errno
import os
import shutil
import stat

from errors import Failure


def open_entry(path, name, flags, directory):
    try:
        return os.open(name, flags | os.O_NOFOLLOW, 0o666, dir_fd=directory)
    except OSError as why:
        if why.errno in (errno.ELOOP, errno.ENOTDIR):
            raise Failure(f"cannot open '{path}': '{name}' was replaced with a symbolic link or another type of file, possibly by a guest") from None
        raise OSError(why.errno, why.strerror, str(path)) from None


@contextlib.contextmanager
def parent_of(path, creates=False):
    """Gives a descriptor of the directory that has the resolved `path`. With `creates`, missing directories are made."""
    with contextlib.ExitStack() as opened:
        directory = None
        for name in path.parent.parts:
            if creates and not os.access(name, os.F_OK, dir_fd=directory, follow_symlinks=False):
                with contextlib.suppress(FileExistsError):
                    os.mkdir(name, dir_fd=directory)
            directory = open_entry(path, name, os.O_PATH | os.O_DIRECTORY, directory)
            opened.callback(os.close, directory)
        yield directory


def make_directory(path):
    """Also makes the directories above. They may exist."""
    with parent_of(path / "entry", creates=True):
        pass


def remove(path):
    """Removes a file, a link or a whole directory, if it exists."""
    with contextlib.suppress(FileNotFoundError), parent_of(path) as directory:
        if stat.S_ISDIR(os.lstat(path.name, dir_fd=directory).st_mode):
            shutil.rmtree(f"/proc/self/fd/{directory}/{path.name}")
        else:
            os.unlink(path.name, dir_fd=directory)


def open_resolved(path, mode):
    """Like open(). Text is UTF-8, with replacement characters for other bytes."""
    text = {} if "b" in mode else {"encoding": "utf-8", "errors": "replace"}
    with parent_of(path) as directory:
        return open(path, mode, opener=lambda _, flags: open_entry(path, path.name, flags, directory), **text)


def read_text(path):
    with open_resolved(path, "r") as file:
        return file.read()


def write_whole(path, text):
    partial = path.with_name(path.name + ".partial")
    remove(partial)
    with parent_of(path) as directory:
        with open_resolved(partial, "x") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        os.replace(partial.name, path.name, src_dir_fd=directory, dst_dir_fd=directory)
