// A host that runs on confirmations names the newest owner record of its machines in each question.
// So the hosts that confirm it notice if etcd has lost that record (docs/internals/failsafe.md).
#pragma once

#include <stdint.h>
#include <string.h>

#include "base/crc32c.h"

struct owner_claim {
    uint64_t revision; // of the record; 0: the host has no machines with a deadline
    uint64_t digest;   // after a loss, another change can have the same revision
};

// No store has reached this revision. So such a claim is neither proven nor refuted.
#define OWNER_CLAIM_UNKNOWN ((struct owner_claim){.revision = UINT64_MAX})

static inline struct owner_claim owner_claim_of(const char *uuid, uint64_t epoch, uint64_t revision)
{
    return (struct owner_claim){revision, (uint64_t)crc32c(0, uuid, strlen(uuid)) << 32 ^ epoch};
}

// Called for a host that was last confirmed at `at` (CLOCK_BOOTTIME), with its claim. NULL: any
// host.
typedef void promise_visitor(void *opaque, const char *host, uint64_t at, struct owner_claim claim);
