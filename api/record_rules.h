// The rules about machines' records. api_change() checks them for each transaction, by comparing
// each new record with the present one. So they hold whichever method has made the change.
#pragma once

#include "api/api.h"

// Bytes of a description or of placement rules that a tenant writes. 64 KiB of user data fit.
enum { TENANT_TEXT_LIMIT = 128 << 10 };

// Checks the change against call->view, and adds machines' addresses and what the tenant's quota
// needs. Returns 0, or -errno with a message in call->err.
int record_rules_check(struct api_call *call, struct change *change);
// Returns about how many bytes of machines' texts the change stores.
uint64_t record_rules_size(const struct change *change);

// Refuses members of a request that no tenant may choose. For methods that act on a request before
// they write, for example by asking a host about its paths.
int record_rules_check_request(struct api_call *call, const json_t *members);
