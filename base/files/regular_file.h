// Opens files in directories to which less trusted processes can write, such as the sandboxed
// process of a machine.
#pragma once

// Opens a regular file for reading. Follows no symbolic link, and never waits for the other end of
// a FIFO, which may have the file's name. `dir` is a directory or AT_FDCWD. Returns a descriptor,
// -EINVAL if it is no regular file, or another -errno.
int regular_file_open(int dir, const char *path);
