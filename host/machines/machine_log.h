// Reads the logs of a machine of this host, even after the machine has stopped.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "vmm/runtime_dir.h"

struct machine_log_request {
    bool vmm;      // read ferry's own log instead of the console log
    bool command;  // or the output of the machine's command
    bool previous; // of the run before the current or last one
    bool follow;   // keep printing until the machine stops, or the command
    uint64_t tail; // print only this many lines from the end; UINT64_MAX: all
    // Gets the bytes as the guest has written them. Returns 0 or -errno.
    int (*print)(void *opaque, const char *bytes, size_t length);
    void *opaque;
};

// Returns 0 or -errno with a message.
int machine_log_read(const struct runtime_dir *dir, const char *name,
                     const struct machine_log_request *request, struct error *err);
