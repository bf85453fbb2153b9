// Opens and locks disk images, before their descriptors are passed to a machine.
//
// The locks are open file description locks (fcntl F_OFD_SETLK). They belong to the open file: they
// follow a descriptor that is passed to another process, and end when the last copy is closed,
// however the process exited. There is one writer, or any number of readers.
#pragma once

#include <stdbool.h>

#include "base/error.h"
#include "devices/block/block_backend.h"

// Closes the files that are open.
void block_files_close(struct block_files *files);
// Duplicates them. On failure none stays open: -errno.
int block_files_duplicate(const struct block_files *files, struct block_files *copy);

// ferry 0.3.0 could start a machine while its image was arriving. Until such a disk is complete,
// its path is a symbolic link to nothing, and the guest's writes are in PATH.part. Returns 0 for
// any other path, and else -EUCLEAN with the advice to complete the disk with that version.
int block_image_refuse_unfilled(const char *path, struct error *err);
// Opens the image without a lock. Returns the descriptor (close-on-exec) or -errno.
int block_image_open(const char *path, const struct block_file_config *config, struct error *err);
// Locks the whole file: exclusively for writing, shared for reading. Does not wait: 0, or -EAGAIN
// with a message that names the holder if it can be found.
int block_image_lock(int fd, const char *path, bool read_only, struct error *err);
// The same for starting a machine. It waits up to two seconds while the lock is held but no process
// holds it: after a process was killed, the kernel keeps the files of its io_uring, and their
// locks, until the last request has finished. If a living process holds the lock, it fails
// immediately.
int block_image_claim(int fd, const char *path, bool read_only, struct error *err);
// Whether a conflicting lock exists. `out` names the holder, as "process 12 (ferry)", if this
// process may see it. A sandboxed process may not inspect others.
bool block_image_holder(int fd, bool read_only, char *out, size_t size);
// Unlocks the image; the descriptor stays open. 0 or -errno.
int block_image_unlock(int fd);

// Probe locks show that two descriptors, perhaps on different hosts, belong to the same file. A
// probe lock is a lock on one byte at an offset that no file reaches; the number of the probe lock
// determines the offset. So a probe lock does not change the image, ends with its process, and is
// visible wherever the image's lock is.
//
// Puts a probe lock on an open image, in addition to its lock. 0 or -errno.
int block_image_set_probe(int fd, bool read_only, uint64_t probe);
void block_image_unmark(int fd);
// Whether another descriptor of the same file has set this probe lock. If `read_only` is false, the
// other descriptor must be open for writing.
bool block_image_has_probe(int fd, bool read_only, uint64_t probe);
