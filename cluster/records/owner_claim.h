// In failsafe mode, each confirmation request carries a claim: the newest owner record of the
// asking host's machines. So the confirming hosts notice if etcd has lost that record
// (docs/internals/failsafe.md).
#pragma once

#include <stdint.h>
#include <string.h>

#include "base/crc32c.h"

struct owner_claim {
    uint64_t revision; // of the record; 0: the host has no machines with a deadline
    uint64_t digest;   // of UUID and epoch, because etcd reuses the revisions that it has lost
};

// No store has reached this revision. So such a claim is neither proven nor refuted.
#define OWNER_CLAIM_UNKNOWN ((struct owner_claim){.revision = UINT64_MAX})

static inline struct owner_claim owner_claim_of(const char *uuid, uint64_t epoch, uint64_t revision)
{
    return (struct owner_claim){revision, (uint64_t)crc32c(0, uuid, strlen(uuid)) << 32 ^ epoch};
}

// Called for each host that this host has confirmed, with the time of the last confirmation
// (CLOCK_BOOTTIME) and its claim. `host` is NULL if any host may have been confirmed.
typedef void promise_visitor(void *opaque, const char *host, uint64_t at, struct owner_claim claim);
