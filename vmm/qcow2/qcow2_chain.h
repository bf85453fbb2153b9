// Opens and locks a qcow2 disk with its backing files (docs/internals/disks.md). A header only
// chooses among the files that the disk's configuration allows.
//
// Functions return 0, or -errno with a message, unless they say otherwise.
#pragma once

#include <limits.h>

#include "vmm/config/machine_config.h"
#include "vmm/qcow2/qcow2_header.h"

enum { QCOW2_CHAIN_LIMIT = 1 + DISK_BACKING_LIMIT };

// Initialize with {0}.
struct qcow2_chain {
    unsigned count;
    struct qcow2_layer {
        int fd;
        const char *path;  // belongs to the disk's description
        uint32_t name_crc; // of its name in the header of the layer above; 0 for the first
        bool is_raw, is_device, read_only;
    } layers[QCOW2_CHAIN_LIMIT]; // the disk's own file comes first
    uint64_t size;               // bytes that the guest sees
};
#define auto_chain __attribute__((cleanup(qcow2_chain_close)))

// With `lock`, fails with -EAGAIN if a machine or a program of QEMU has a conflicting lock. Close
// the chain even after a failure.
int qcow2_chain_open(struct qcow2_chain *chain, const struct disk_config *disk, bool lock,
                     struct error *err);
void qcow2_chain_close(struct qcow2_chain *chain);

// Reads the header of the file at `path`. `backing` returns the path of its backing file, or "".
int qcow2_chain_peek(const char *path, struct qcow2_header *header, char backing[PATH_MAX],
                     struct error *err);
// The same for the file `fd`, which was opened at `path`.
int qcow2_chain_read_header(int fd, const char *path, struct qcow2_header *header,
                            char backing[PATH_MAX], struct error *err);
// Decides about a backing file that a header names. Writes the path that the configuration gets.
typedef bool qcow2_backing_rule(const void *opaque, const char *named, char path[PATH_MAX]);
// Follows the headers of a disk that has no backing files yet, and adds each file that `allows`
// accepts. Fails with -EPERM at the first other file.
int qcow2_chain_allow_backing(struct disk_config *disk, qcow2_backing_rule *allows,
                              const void *opaque, struct error *err);
// Takes ferry's exclusive lock, and the locks of a QEMU that writes, or fails with -EAGAIN.
int qcow2_chain_lock_for_writing(int fd, const char *path, struct error *err);
// Locks a file of any format against writers, as QEMU does, or fails with -EAGAIN.
int qcow2_chain_lock_for_reading(int fd, const char *path, struct error *err);
