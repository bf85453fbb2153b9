// Failure points of ferryd that depend on the change that it commits.
#include "cluster/records/view.h"
#include "tests/lib/defects/failure_point.h"

void failure_point_agent(const struct record_view *view, const struct change *change, bool starts,
                         bool committed)
{
    static const char *const names[][2] = {
        [MIGRATION_NONE] = {"agent-before-end", "agent-after-end"},
        [MIGRATION_INCOMING] = {"agent-before-incoming", "agent-after-incoming"},
        [MIGRATION_SWITCHING] = {"agent-before-switching", "agent-after-switching"},
        [MIGRATION_ABORTED] = {"agent-before-aborted", "agent-after-aborted"},
    };
    const struct change_put *put = &change->puts[0];
    if (starts)
        failure_point(committed ? "agent-after-start" : "agent-before-start");
    if (put->key.kind != RECORD_OWNER || put->remove)
        return;
    const struct machine_entry *entry = record_view_machine(view, put->key.name);
    enum migration_stage stage = put->value.owner.migration.stage;
    if (entry && entry->owner.migration.stage != stage &&
        stage < sizeof(names) / sizeof(names[0]) && names[stage][committed])
        failure_point(names[stage][committed]);
}

void failure_point_manager(const struct change *change, bool committed)
{
    const struct change_put *put = &change->puts[0];
    if (put->key.kind == RECORD_OWNER && !put->remove &&
        put->value.owner.migration.stage == MIGRATION_RESERVED)
        failure_point(committed ? "manager-after-reserved" : "manager-before-reserved");
    else if (put->key.kind == RECORD_HOST_STATUS)
        failure_point(committed ? "manager-after-fence" : "manager-before-fence");
}
