// The machines of the self-test. Each is a child process that runs the test guest
// (docs/internals/guest.md), and prints its console and its errors to a pipe.
//
// Functions that return int return 0, or -errno with a message.
#pragma once

#include <stdint.h>

#include "vmm/runtime_dir.h"

enum { SELF_TEST_LINE_SIZE = 400 };

// The environment that all test machines share.
struct self_test_host {
    struct runtime_dir dir; // temporary; also has the kernel, disks and snapshots
    uint64_t deadline_ns;   // for all waits (monotonic clock)
    int interrupt_fd;       // ends all waits when it is readable
};

struct self_test_guest {
    const struct self_test_host *host;
    const char *name;
    // Set one of the next three members, to boot, restore or receive the machine.
    const char *append;   // the test guest's command line
    const char *snapshot; // the snapshot file to restore
    bool receives;        // wait for a migration; prints "listening at ADDRESS" and "token TOKEN"
    const char *disk, *net, *share; // with `append`: as for --disk, --net and --share, or NULL
    unsigned cpus;                  // with `append`

    pid_t pid; // 0: not started
    int output;
    char line[SELF_TEST_LINE_SIZE]; // the last line that was read
};

// Writes the test guest to the host's directory.
int self_test_guest_install(const struct self_test_host *host, struct error *err);
int self_test_guest_start(struct self_test_guest *guest, struct error *err);
// Reads up to the next line that contains `text`. Fails if the guest reports a failure or stops.
int self_test_guest_await(struct self_test_guest *guest, const char *text, struct error *err);
// The number after `key`, such as " ms=", in the last line. 0 if there is none.
uint64_t self_test_guest_number(const struct self_test_guest *guest, const char *key);
// Kills the machine if it was started.
void self_test_guest_end(struct self_test_guest *guest);
#define auto_end_guest __attribute__((cleanup(self_test_guest_end)))
// The time until the deadline.
int self_test_remaining_ms(const struct self_test_host *host);
