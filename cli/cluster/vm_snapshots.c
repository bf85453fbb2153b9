#include "cli/cluster/vm_snapshots.h"

#include <string.h>

#include "cli/access/daemon_access.h"
#include "cli/text/output.h"

json_t *vm_snapshots_list(const struct common_options *common, const char *machine,
                          struct error *err)
{
    json_auto_t *result = NULL;
    daemon_call(common, "vm.snapshot.list", json_pack("{s:s}", "name", machine), &result, err);
    json_t *list = json_incref(json_object_get(result, "snapshots"));
    if (!list && !err->code)
        error_set(err, EPROTO, "the cluster's answer has no list of snapshots");
    return list;
}

static int vm_snapshots_is_done(void *opaque, const json_t *result, struct error *err)
{
    if (!result)
        return error_prefix(err, "the machine's host may still work on the snapshot");
    if (output_text_of(result, "busy")[0])
        return DAEMON_POLL; // only the machine's host knows that
    const char *failure = output_text_of(result, "failure");
    return failure[0] ? error_set(err, EIO, "%s", failure) : 0;
}

int vm_snapshots_change(const struct common_options *common, const char *method,
                        const char *machine, const char *name, json_t *more, struct error *err)
{
    json_auto_t *result = NULL;
    json_t *params = json_pack("{s:s, s:s}", "name", machine, "snapshot", name);
    if (more)
        json_object_update_new(params, more);
    int r = daemon_call(common, method, params, &result, err);
    if (r || json_is_true(json_object_get(result, "done")))
        return r;
    return daemon_await(common, DAEMON_WAIT_FOR_EVER, "vm.snapshot.list",
                        json_pack("{s:s}", "name", machine), vm_snapshots_is_done, NULL, err);
}

int vm_snapshots_check(const struct common_options *common, const char *machine, const char *name,
                       struct error *err)
{
    json_auto_t *list = vm_snapshots_list(common, machine, err);
    const json_t *snapshot;
    size_t i;
    if (!list)
        return -err->code;
    json_array_foreach (list, i, snapshot) {
        if (strcmp(output_text_of(snapshot, "name"), name) == 0)
            return 0;
    }
    return error_set(err, ENOENT, "'%s' has no snapshot '%s' (ferry snapshot ls %s)", machine, name,
                     machine);
}
