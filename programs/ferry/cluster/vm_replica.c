#include "programs/ferry/cluster/vm_replica.h"

#include <stdio.h>

#include "base/json_fields.h"
#include "base/text/utc.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/text/output.h"

enum { LIVE_MS = 2000 };

json_t *vm_replica_list(const struct common_options *common, const char *name)
{
    json_auto_t *result = NULL, *params = json_pack("{s:s*}", "name", name);
    if (daemon_call_for(common, LIVE_MS, "replica.list", json_copy(params), &result,
                        &(struct error){0})) {
        json_object_set_new(params, "live", json_string("here"));
        daemon_call(common, "replica.list", json_incref(params), &result, &(struct error){0});
    }
    return json_incref(json_object_get(result, "replicas"));
}

void vm_replica_suggest_recovery(const struct common_options *common, const char *name)
{
    json_auto_t *list = vm_replica_list(common, name);
    const char *host = output_text_of(json_array_get(list, 0), "host");
    if (*host)
        fprintf(stderr,
                "note: the replica on host '%s' has the data as of its last update. To use it once "
                "the machine has stopped, run: ferry start %s --from-replica\n",
                host, name);
}

int vm_replica_confirm_start(const struct common_options *common, const char *name, bool yes,
                             struct error *err)
{
    json_auto_t *replica = NULL;
    char time[40];
    if (daemon_call(common, "vm.replica", json_pack("{s:s}", "name", name), &replica, err))
        return -err->code;
    utc_format(json_field_number(replica, "time_ms") / 1000, "%F %T UTC", time, sizeof(time));
    fprintf(stderr, "The replica on host '%s' has the disks of '%s' as of %s. ",
            output_text_of(replica, "host"), name, time);
    fputs(json_field_flag(replica, "exact")
              ? "The machine hasn't run since then.\n"
              : "The machine will lose all writes made after that time.\n",
          stderr);
    // While the machine runs, an interrupted update can look like a modification.
    if (json_field_flag(replica, "exact") && json_field_flag(replica, "modified"))
        fputs("warning: another program has modified the replica's files since then\n", stderr);
    fprintf(stderr, "Its snapshots stay on host '%s', along with any disks that are still there.\n",
            output_text_of(replica, "holder"));
    return vm_confirm(yes, name, err);
}
