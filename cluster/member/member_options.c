// This is a separate file, because `ferry` needs ferryd's options for shell completion, but must
// not link the member and its libraries.
#include "base/clock.h"
#include "base/ids.h"
#include "cluster/member/member.h"
#include "cluster/store/state/state_machine.h"

void member_options_default(struct member_options *options)
{
    *options = (struct member_options){
        .heartbeat_ns = 100 * NSEC_PER_MSEC,
        .election_min_ns = NSEC_PER_SEC,
        .election_max_ns = 2 * NSEC_PER_SEC,
        .memory_limit = UINT64_C(1) << 30,
        .snapshot_entries = 50000,
        .history = 100000,
        .segment_bytes = 16 << 20,
        .certificate_seconds = UINT64_C(365) * 24 * 3600,
        .newest_command = STORE_COMMAND_VERSION,
    };
}

int member_new_id(uint64_t *id, struct error *err)
{
    *id = 0;
    while (*id == 0) {
        int r = random_bytes(id, sizeof(*id));
        if (r)
            return error_set_errno(err, -r, "getrandom() failed");
        *id &= INT64_MAX;
    }
    return 0;
}
