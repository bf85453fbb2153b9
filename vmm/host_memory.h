// Fills guest RAM without taking the memory that the host's other machines need.
//
// While RAM is filled, ferry measures what the host, the machine's NUMA node and each enclosing
// control group have available, and stops at a margin. Reclaimable cache counts as available, and
// swap doesn't. Processes that fill at the same time see each other's real use, so they need no
// reservations. Pages that a running guest touches are not checked: hosts may be overcommitted.
#pragma once

#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "vmm/config/host_tuning.h"

// A size, or "off". It reaches a machine's process through the environment.
#define HOST_MEMORY_MARGIN "FERRY_RAM_MARGIN"
#define HOST_MEMORY_MARGIN_HELP                                                                    \
    "Host memory to keep available when receiving, restoring or preallocating a machine "          \
    "(default: 1/32 of RAM, between 64M and 1G)"

enum { HOST_MEMORY_GROUPS = 12 };

struct host_memory_group {
    int limit_fd, high_fd, usage_fd, stat_fd;
};

// The files with the figures, which a sandbox would hide. With all bytes set to 0xff, nothing is
// open, and nothing is checked.
struct host_memory {
    int meminfo_fd, node_fd;
    struct host_memory_group groups[HOST_MEMORY_GROUPS]; // the innermost first
    int64_t margin;                                      // bytes; -1: by the size of the memory
    _Atomic int64_t allowance; // bytes that may be filled before the next measurement
};

// Parses a margin: -1 for NULL, -2 for "off". Returns 0, or -EINVAL with a message.
int host_memory_parse_margin(const char *text, int64_t *margin, struct error *err);
// For an option: sets the margin of this process, and of the machines that it starts.
int host_memory_set_margin(void *unused, const char *text, struct error *err);

// `tuning` may be NULL. Fails only if the margin is invalid.
int host_memory_open(struct host_memory *host, const struct host_tuning *tuning, struct error *err);
void host_memory_close(struct host_memory *host);

// Allocates whole pages of RAM before they are written. Returns 0, or -ENOMEM with the figures.
// Before Linux 5.14 it only checks, and the write allocates. Any thread. `host` may be NULL.
int host_memory_fill(struct host_memory *host, uint8_t *hva, size_t length, struct error *err);

// Says in advance whether `bytes` could be filled now. Returns 0, or -errno with a message that
// starts with `who_needs`, such as "the machine needs".
int host_memory_check(const struct host_tuning *tuning, uint64_t bytes, const char *who_needs,
                      struct error *err);
// Returns a line of /proc/meminfo, such as "MemTotal:", in bytes, or 0 if it is unknown.
uint64_t host_memory_figure(const char *key);
