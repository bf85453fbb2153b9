// The file operations that the write-ahead log needs, in one flat directory. There are
// implementations for the real disk, for the simulator, and for tests that inject faults.
//
// Every call returns 0 or -errno. No call succeeds in part without reporting it. Data is durable:
// - for the bytes of a file: after sync(), or when write() to a file opened with FILES_DSYNC
//   returns;
// - for names (create, rename, remove): after sync_directory().
// Different threads may use different files at the same time. Each file has one writer.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { FILES_NAME_SIZE = 40 }; // includes the terminating zero
enum { FILES_ALIGNMENT = 4096 };

enum files_flag {
    FILES_CREATE = 1, // create the file if it does not exist
    FILES_DSYNC = 2,  // each write is durable when it returns
    // Writes bypass the page cache if the file system supports that. Offsets, lengths and memory
    // addresses must be multiples of FILES_ALIGNMENT.
    FILES_DIRECT = 4
};

struct files {
    void *context;
    // Sets *file to a number for the calls below. Returns -ENOENT if the file does not exist and
    // FILES_CREATE is not set.
    int (*open)(void *context, const char *name, unsigned flags, int *file);
    void (*close)(void *context, int file);
    int (*size)(void *context, int file, uint64_t *size);
    // *got is less than `length` only at the end of the file.
    int (*read)(void *context, int file, uint64_t offset, void *bytes, size_t length, size_t *got);
    int (*write)(void *context, int file, uint64_t offset, const void *bytes, size_t length);
    int (*sync)(void *context, int file);
    int (*rename)(void *context, const char *from, const char *to);
    int (*remove)(void *context, const char *name);
    int (*sync_directory)(void *context);
    // Calls each(opaque, name) for every file, in any order. `each` must not change the directory.
    int (*list)(void *context, void (*each)(void *opaque, const char *name), void *opaque);
    // The operations below may be NULL. They write to a file opened with FILES_DSYNC without
    // blocking: one write at a time, all from one thread. The memory must not change until
    // write_poll() reports the end.
    //
    // Returns a descriptor that becomes readable when a write ends, or -errno if the host does not
    // support such writes.
    int (*write_descriptor)(void *context);
    // Starts a write. After -errno, no write has started.
    int (*write_begin)(void *context, int file, uint64_t offset, const void *bytes, size_t length);
    // Returns 0 when the write is durable, and 1 while it is in flight. -EAGAIN means that it was
    // not done or only in part: repeat it. Any other error means that it failed.
    int (*write_poll)(void *context, bool wait);
};

// Opens an existing directory of the host. Takes an exclusive lock on it, so that two processes
// cannot use the same log: returns -EWOULDBLOCK if another process has the lock. Returns 0 or
// -errno.
int files_posix_open(struct files *files, const char *path);
void files_posix_close(struct files *files);
