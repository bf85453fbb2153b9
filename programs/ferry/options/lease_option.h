// --lease: starts a machine with a deadline and a disk epoch, but without a cluster. It is for
// tests and experiments, not for users. ferryd sends a start request
// (host/machines/machine_program.h).
#pragma once

#include "programs/ferry/options.h"
#include "vmm/machine_lease.h"

// Parses into a struct machine_lease_params:
// uuid=UUID,epoch=N,deadline=NS|none[,name=NAME][,boot=ID][,new-disks][,trace=DIR]
// [,accept=NS]. Returns 0, or -errno with a message.
int lease_option_parse(void *lease, const char *text, struct error *err);

// `member` of the command's values is a struct machine_lease_params. Its epoch is 0 without the
// option.
#define OPTION_LEASE(type, member)                                                                 \
    MEMBER_CALL_OPTION("lease", "LEASE", lease_option_parse, type, member, NULL)
static inline const struct machine_lease_params *
lease_option_params(const struct machine_lease_params *lease)
{
    return lease->epoch ? lease : NULL;
}
