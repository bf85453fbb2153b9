// Gives machines their addresses in the cluster's networks (cluster/records/networks.h).
//
// Each change that takes an address, a host name or a subnet compares and rewrites
// RECORD_ADDRESSING. So of two simultaneous changes, the second one sees what the first has taken.
#pragma once

#include "cluster/api/api.h"

// Calls decide() while call->view has all records, and makes the change fail if another such change
// comes first. decide() must not wait. Returns its result, or -errno with a message in call->err.
int addressing_decide(struct api_call *call, struct change *change,
                      int (*decide)(struct api_call *call, void *opaque), void *opaque);
// Checks the NICs of the machine record that `put` writes, and assigns their IP addresses.
// `call` owns the record's new `addresses` string. Returns 0, or -errno with a message in
// call->err.
int addressing_follow(struct api_call *call, const struct machine_record *before,
                      struct change_put *put, struct change *change);
// Finds a network in call->view that the caller may see. Returns NULL with a message in call->err
// if there is none.
const struct network_entry *addressing_find_network(struct api_call *call, const char *name);
