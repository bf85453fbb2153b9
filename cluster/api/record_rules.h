// The rules about machines' records. api_change() checks them for each transaction, by comparing
// each new record with the current one. So they hold whichever method has made the change.
#pragma once

#include "cluster/api/api.h"
#include "vmm/config/config_origin.h"

// The size limit in bytes for a tenant's configuration or placement rules. It allows for 64 KiB of
// user data.
enum { TENANT_TEXT_LIMIT = 128 << 10 };

// Checks the change against call->view, and adds machines' addresses and what the tenant's quota
// needs. Returns 0, or -errno with a message in call->err.
int record_rules_check(struct api_call *call, struct change *change);
// Returns roughly how many bytes of machine configurations and other JSON texts the change stores.
uint64_t record_rules_size(const struct change *change);

// Returns the origin of the configurations that the caller sends.
enum config_origin record_rules_origin(const struct api_call *call);
// Fails with -EBUSY if any host still runs 0.4.0. `feature` is for the message. Unlike
// api_check_format(), this reads the hosts itself.
int record_rules_check_upgraded(struct api_call *call, const char *feature);
