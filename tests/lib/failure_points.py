"""Controls the failure points of running processes from build/defects, through a file that all of them map."""

import ctypes
import mmap


class SharedPoints(ctypes.Structure):
    """Mirrors struct shared_points in defects/failure_point.c."""
    _fields_ = [("holds", ctypes.c_int), ("held_pid", ctypes.c_int), ("reached_length", ctypes.c_uint),
                ("held", ctypes.c_char * 80), ("cut", ctypes.c_char * 256), ("reached", ctypes.c_ubyte * 2048)]


class FailurePoints:
    """Applies to every process that has `variables` in its environment."""

    def __init__(self, path):
        self.variables = {"FERRY_DEBUG_POINTS": str(path)}
        with open(path, "w+b") as file:
            file.truncate(ctypes.sizeof(SharedPoints))
            self.shared = SharedPoints.from_buffer(mmap.mmap(file.fileno(), 0))

    def reset(self):
        ctypes.memset(ctypes.byref(self.shared), 0, ctypes.sizeof(SharedPoints))

    def hold(self, point):
        """The thread that reaches this point waits there until release()."""
        self.shared.held = f"<{point}>".encode()
        self.shared.holds = True

    def held_pid(self):
        """Returns the process whose thread is waiting, or 0."""
        return self.shared.held_pid

    def release(self):
        self.shared.holds = False

    def cut(self, point):
        """Applies the action "cut" at this point from now on, including to a thread that is waiting there."""
        self.shared.cut += f"<{point}>".encode()

    def reached(self, point):
        return f"<{point}>".encode() in bytes(self.shared.reached)

    def forget(self, point):
        """Lets reached() wait for the next process that gets to this point."""
        if (at := bytes(self.shared.reached).find(f"<{point}>".encode())) >= 0:
            self.shared.reached[at] = 0
