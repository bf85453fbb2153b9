// Starts and ends passt. Both functions report failures to the machine's socket `control`.
#pragma once

#include <stdbool.h>
#include <sys/types.h>

#include "devices/net/net_stream.h"
#include "vmm/helpers/port_forward.h"

#define RESOLVER_CONFIGURATION "/etc/resolv.conf"

enum {
    PASST_READY_MS = 5000,                                               // limit for opening ports
    PASST_FORWARDS_SIZE = PORT_FORWARDS_LIMIT * (PORT_FORWARD_SIZE + 5), // with "tcp=" and commas
};

struct passt_process {
    const char *forwards;                                          // set by the caller
    pid_t pid;                                                     // 0 if none runs
    int errors;                                                    // passt's standard error
    bool ready;                                                    // passt has opened its ports
    char line[NET_STREAM_TEXT - 20], reason[NET_STREAM_TEXT - 20]; // being read; the last one
    size_t line_length;
};

// Returns the socket for frames, or -errno. Call passt_process_end() in either case.
int passt_process_start(struct passt_process *passt, int control);
// Waits until passt has ended, and reports the reason if it ended by itself.
void passt_process_end(struct passt_process *passt, int control);
