// Sends the disks' maps of changes: everything before the first round, and before each later round
// what has changed in them. So little is left for the pause.
#include "migrate/source_internal.h"
#include "vmm/disks/machine_changes.h"

struct changes_call {
    struct migration_source *source;
    unsigned index;
    struct byte_writer frame;
    bool has_map;
};

static void source_changes_encode_on_main(void *opaque)
{
    struct changes_call *call = opaque;
    struct migration_source *s = call->source;
    call->has_map = machine_changes_send(s->machine, call->index, &s->next_generations[call->index],
                                         &call->frame);
}

int source_send_changes(struct migration_source *s, struct error *err)
{
    int rc = 0;
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT && rc == 0; i++) {
        if (!s->next_generations[i])
            continue;
        struct changes_call call = {.source = s, .index = i};
        byte_writer_init(&call.frame);
        byte_writer_u32(&call.frame, i);
        byte_writer_u8(&call.frame, s->frozen);
        loop_call(s->main, source_changes_encode_on_main, &call);
        if (call.has_map && !call.frame.failed && call.frame.length <= MIGRATE_STATE_LIMIT)
            rc = source_send(s, MIGRATE_CHANGES, &call.frame, err);
        else
            s->next_generations[i] = 0; // the target drops a map whose last frame is missing
        byte_writer_free(&call.frame);
    }
    return rc;
}
