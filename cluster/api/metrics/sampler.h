// Live statistics of this host and the cluster's machines on it: sampled every two seconds, but
// only while clients ask for them, and kept for five minutes. Otherwise there is one sample every
// five minutes, for the history of the last week (history.h).
//
// Everything runs on a thread of its own, because a machine may be slow to answer. The functions
// are safe to call from several threads, but not from the loop's: the first query has to wait until
// there is a sample.
#pragma once

#include <jansson.h>
#include <stdint.h>

#include "base/error.h"
#include "vmm/runtime_dir.h"

struct sampler;

// `dir` must outlive the sampler. `data` is ferryd's data directory.
int sampler_create(struct sampler **sampler, const struct runtime_dir *dir, const char *data,
                   struct error *err);
// Stops the thread, and waits for it. Queries still work, and return the existing samples. NULL is
// allowed.
void sampler_stop(struct sampler *sampler);
// Frees the stopped sampler. NULL is allowed.
void sampler_free(struct sampler *sampler);

// Returns `interval_ms`, `cpus`, `memory`, `samples` after `since_ms`, and `machines` with their
// last values. NULL if out of memory.
json_t *sampler_host(struct sampler *sampler, uint64_t since_ms);
// Returns `interval_ms` and the `samples` of a machine after `since_ms`. NULL if it isn't on this
// host.
json_t *sampler_machine(struct sampler *sampler, const char *uuid, uint64_t since_ms);
// Returns history_read() for a machine, even if it has left this host, or for the host if `uuid` is
// NULL.
json_t *sampler_history(const struct sampler *sampler, const char *uuid, const char *period);
