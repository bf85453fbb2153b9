// vm.declare_dead, cluster.declare_dead: an operator confirms what no host can know

#include "base/log.h"
#include "cluster/api/methods.h"
#include "cluster/manager/declare.h"

static struct declaration take_seen(const struct api_call *call)
{
    return (struct declaration){.host = api_text(call, "host"),
                                .incarnation = api_number(call, "incarnation", 0),
                                .epoch = api_number(call, "epoch", 0)};
}

static int fill_machine(struct api_call *call, struct change *change)
{
    const struct machine_entry *entry = api_find_machine(call);
    struct declaration seen = take_seen(call);
    if (!entry)
        return -call->err.code;
    return declare_machine_dead(&call->view, entry, &seen, change, &call->err);
}

int api_vm_declare_dead(struct api_call *call)
{
    call->read = api_read_machine_and_hosts;
    int r = api_change(call, fill_machine);
    if (!r)
        log_warning("machine '%s' was declared dead by an operator", api_text(call, "name"));
    return r;
}

static int fill_host(struct api_call *call, struct change *change)
{
    struct declaration seen = take_seen(call);
    call->view.time_ms = record_client_time_ms(&call->records);
    return declare_host_dead(&call->view, &seen, change, &call->err);
}

int api_cluster_declare_dead(struct api_call *call)
{
    int r = api_change(call, fill_host);
    if (!r)
        log_warning("host '%s' was declared dead by an operator", api_text(call, "host"));
    return r;
}
