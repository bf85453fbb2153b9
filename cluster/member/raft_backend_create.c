// This is a separate file, so that `ferry cluster store restore` can use it without linking the
// code of a running member.
#include "cluster/member/backend.h"

int raft_backend_create(const struct wal_options *options, const struct wal_identity *identity,
                        const struct raft_snapshot *first, struct state_machine *machine,
                        struct error *err)
{
    struct byte_writer payload;
    byte_writer_init(&payload);
    int r = state_machine_encode(machine, &payload);
    if (r)
        error_set_errno(err, -r, "cannot create the initial snapshot");
    else
        r = wal_create(options, identity, first, payload.data, payload.length, err);
    byte_writer_free(&payload);
    return r;
}
