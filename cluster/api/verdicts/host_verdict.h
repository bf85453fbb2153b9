// The verdict of a host (cluster/records/verdict.h). This code is pure.
#pragma once

#include <jansson.h>

#include "cluster/records/verdict.h"

// The view needs all hosts, and `time_ms`. `store` is the answer to REQUEST_MEMBERS, or NULL if the
// store doesn't answer.
struct verdict verdict_of_host(const struct record_view *view, const struct host_entry *host,
                               const json_t *store);
// Whether a member of the store is a witness: a voter that runs no machines, and so has no record
// of a host.
bool member_is_witness(const struct record_view *view, const json_t *member);
struct verdict verdict_of_witness(const json_t *member);
