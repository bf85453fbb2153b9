// The audit log: who changed what, when, from where, and with which result. It includes refused
// attempts.
//
// A change that is made by one transaction has its entry in the same transaction. Methods that
// change something in several steps (api_method_entry.several_steps) write the entry before the
// first step. So no change that was carried out is missing, whatever happens to ferryd meanwhile.
//
// The manager removes the oldest entries. Attempts that changed nothing have records of their own
// (RECORD_REFUSAL), so that failed attempts can't push changes out of the audit. ferryd's log has
// everything.
#pragma once

#include <pthread.h>

#include "base/token_bucket.h"
#include "cluster/api/api.h"

enum {
    // Refusals recorded per second, caller and ferryd; the rest are only logged.
    AUDIT_REFUSALS_RATE = 1,
    AUDIT_REFUSALS_BURST = 50,
    AUDIT_CALLERS = 64, // rate limit buckets, by a hash of the caller's name
};

struct audit {
    pthread_mutex_t lock; // guards everything below
    struct token_bucket refusals[AUDIT_CALLERS];
};
void audit_init(struct audit *audit);

// Prepares the call's audit entry. Does nothing for read-only methods.
void api_audit_begin(struct api_call *call);
// Writes the entry before the first of several steps. Returns 0, or an error: then the call must
// not continue.
int api_audit_first(struct api_call *call);
// Sets the entry's target to a name, for callers that gave an ID. So the entry still makes sense
// after the machine or token is deleted.
void api_audit_name(struct api_call *call, const char *tenant, const char *name);
// Adds the entry to the transaction that makes the change.
void api_audit_add(struct api_call *call, struct change *change);
// Completes the entry, with the method's result `r`.
void api_audit_end(struct api_call *call, int r);
