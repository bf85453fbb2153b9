// Writes to the files of a snapshot, while the machine runs and while it is paused.
//
// A file system can make a writer wait for its disk. So what is written during the pause stays in
// memory until the machine runs again.
#pragma once

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct snapshot_output {
    atomic_bool cancelled; // writes fail with -ECANCELED
    int client;            // they also fail once the peer closes this socket; -1: none
    bool has_lost_client;
    uint64_t bytes; // written, holes left out
    uint8_t *held;  // a record for each write of the pause; NULL: nothing is held back
    size_t length;  // of all records
};

// Whether `cancelled` is set or the client has gone. Only for the writer's thread.
bool snapshot_output_is_cancelled(struct snapshot_output *output);
// Writes all bytes. Returns 0 or -errno.
int snapshot_output_write(struct snapshot_output *output, int fd, const void *bytes, size_t length,
                          uint64_t offset);
// Holds back what is written from now on, as far as there is memory. Allocates memory for
// `expected` bytes in advance. Returns 0 or -ENOMEM.
int snapshot_output_hold(struct snapshot_output *output, uint64_t expected);
// Writes what was held back. Returns 0 or -errno.
int snapshot_output_release(struct snapshot_output *output);
