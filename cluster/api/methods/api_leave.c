// cluster.leave: this host leaves its cluster
#include <string.h>

#include "cluster/agent/host_lease.h"
#include "cluster/api/methods.h"
#include "cluster/manager/lease_upkeep.h"
#include "cluster/records/host_directory.h"
#include "cluster/records/machine_counts.h"
#include "cluster/store/client/store_admin.h"

// Another host must stay that can run the manager. Witnesses have no host records. Comparing the
// other host's status record keeps the last two hosts from leaving at the same moment.
static int api_leave_require_other_host(struct api_call *call, struct change *change)
{
    for (size_t i = 0; i < call->view.host_count; i++) {
        const struct host_entry *other = &call->view.hosts[i];
        if (other->status.mod && !other->status.fenced && !other->host.client &&
            strcmp(other->name, call->api->host) != 0) {
            change_compare(change, RECORD_HOST_STATUS, other->name, other->status.mod);
            return 0;
        }
    }
    return error_set(&call->err, EBUSY,
                     "cannot leave because this is the last live host that can manage the cluster. "
                     "Start or add another member first (witnesses and clients don't count). To "
                     "destroy the cluster instead, stop ferryd and empty '%s'",
                     call->api->lease->data);
}

int api_leave_check(struct api_call *call, struct change *change)
{
    const char *name = call->api->host;
    const struct host_entry *host = record_view_host(&call->view, name);
    unsigned machines = 0;
    int r = api_leave_require_other_host(call, change);
    if (r)
        return r;
    for (size_t i = 0; i < call->view.machine_count; i++)
        machines += machine_involves_host(&call->view, &call->view.machines[i], name);
    if (machines)
        return error_set(
            &call->err, EBUSY,
            "host '%s' still has machines. Drain it first: ferry cluster drain %s --wait", name,
            name);
    for (const struct machine_entry *entry = call->view.machines;
         entry < call->view.machines + call->view.machine_count; entry++)
        if (entry->machine.replica[0] && strcmp(entry->owner.replica.host, name) == 0)
            return error_set(&call->err, EBUSY,
                             "host '%s' still has the replica of '%s'. Move it with `ferry set %s "
                             "--replica HOST`, or delete it with `ferry set %s --replica off`",
                             name, entry->machine.name, entry->machine.name, entry->machine.name);
    return host ? api_check_disks(call, host) : 0;
}

static int api_leave_fill_drain(struct api_call *call, struct change *change)
{
    const struct host_entry *host = record_view_host(&call->view, call->api->host);
    int r = api_leave_check(call, change);
    if (r)
        return r;
    if (!host || !host->status.mod || host->status.fenced)
        return 1;
    lease_upkeep_begin_leave(host, change);
    return 0;
}

// The store may refuse to remove this host's member. Find that out before changing anything.
static int api_leave_prepare(struct api_call *call)
{
    struct change unused;
    change_clear(&unused);
    int r = api_read(call);
    if (!r)
        r = api_leave_check(call, &unused);
    if (r < 0)
        return r;
    if (store_admin_retire(call->records.client, call->api->lease->member, &call->err) == STORE_OK)
        return 0;
    error_prefix(&call->err, "host '%s' can't leave the cluster", call->api->host);
    return -call->err.code;
}

int api_cluster_leave(struct api_call *call)
{
    struct host_lease *lease = call->api->lease;
    if (!lease)
        return error_set(&call->err, EAGAIN,
                         "cannot leave the cluster because this host is either still starting or a "
                         "witness. If it's starting, try again shortly. To remove a witness, run "
                         "this on another host: ferry cluster remove %s",
                         call->api->host);
    json_auto_t *answer = api_store_json(call, REQUEST_MEMBERS);
    const json_t *members = json_object_get(answer, "members");
    if (!answer)
        return -call->err.code;
    int r = api_check_removal(call, members, call->api->host);
    if (!r)
        r = api_leave_prepare(call);
    if (r)
        return r;
    call->leaves = true;
    host_lease_leave(lease, HOST_LEAVES);
    r = host_file_write(lease->data, HOST_LEAVING_FILE, "", &call->err);
    if (!r)
        r = api_change(call, api_leave_fill_drain);
    if (!r)
        r = api_remove_host(call, call->api->host);
    // ferryd exits when its member is removed, so that is left to the lease's thread, and this call
    // can answer first.
    host_lease_leave(lease, r ? HOST_STAYS : HOST_HAS_LEFT);
    return r;
}
