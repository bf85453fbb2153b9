#include "cluster/api/methods/api_resize.h"

#include <string.h>

#include "base/json_fields.h"
#include "base/log.h"
#include "base/retry.h"
#include "cluster/agent/resize_step.h"
#include "cluster/api/methods/api_restart.h"
#include "cluster/api/reach.h"
#include "host/machines/device_calls.h"
#include "vmm/config/machine_spec.h"

enum { AGENT_MS = 10000, POLL_MS = 50 };

static int api_resize_connect(void *opaque, struct control_client **proxy)
{
    struct api_call *call = opaque;
    const int r = api_is_stopping(call->api) ? -ECANCELED : reach_control(call, proxy);
    call->err = (struct error){0}; // a resize doesn't require the guest agent
    return r;
}

int api_resize_plan(struct api_call *call, struct api_resize *resize)
{
    auto_spec struct machine_spec next = {0};
    struct live_resize *plan = &resize->plan;
    const struct machine_entry *entry = api_read_machine(call) ? NULL : api_find_machine(call);
    if (!entry)
        return -call->err.code;
    // vm.set reports invalid fields later.
    machine_spec_read(&next, json_object_get(call->params, "next"), NULL);
    const config_members sizes = next.given & ~next.faulty & (CONFIG_CPUS | CONFIG_MEMORY);
    if (!sizes || entry->owner.stage == OWNER_NONE || entry->owner.offline ||
        record_view_owner_is_over(&call->view, &entry->owner))
        return 0;
    const struct live_resize wanted = {
        .name = resize->name,
        .timeout_ns = api_number(call, "timeout_ns", DEVICE_REMOVE_NS),
        .connect = api_resize_connect,
        .opaque = call,
        .cpus.previous = entry->machine.cpus,
        .memory.previous = entry->machine.memory,
        .cpus.wanted = sizes & CONFIG_CPUS ? next.config.cpus : 0,
        .memory.wanted = sizes & CONFIG_MEMORY ? next.config.memory : 0,
    };
    *resize = (struct api_resize){.epoch = entry->owner.epoch, .plan = wanted};
    record_name_of(entry->machine.tenant, entry->machine.name, resize->name);
    // Without a plan from the machine, its size can still be changed for the next start.
    if (entry->owner.stage != OWNER_STARTED || machine_record_ends_guest(&entry->machine)) {
        live_resize_defer(&plan->cpus, "the machine is starting or stopping");
        plan->memory.deferred = plan->cpus.deferred;
    } else if (reach_control(call, &resize->machine) ||
               live_resize_plan(plan, resize->machine, &call->err)) {
        *plan = wanted;
        error_set(&plan->cpus.deferred, EAGAIN, "the machine is unreachable");
        plan->memory.deferred = plan->cpus.deferred;
    }
    live_resize_begin(plan);
    call->resize = resize;
    strcpy(call->operation.reason, "the new size was saved, but the machine hasn't confirmed it");
    call->err = (struct error){0};
    return 0;
}

static const char *api_resize_explain(enum placement_reason obstacle)
{
    switch (obstacle) {
    case PLACEMENT_CPUS:
    case PLACEMENT_MEMORY:
    case PLACEMENT_COMPANIONS:
        return "the machine's current host doesn't have enough spare capacity";
    case PLACEMENT_DRAINING:
        return "the machine's current host is being drained";
    case PLACEMENT_UNHEALTHY:
        return "the machine's current host is unhealthy";
    default:
        return "the machine's current host no longer meets its placement requirements";
    }
}

// Defers `size` unless the host has capacity for the planned vCPUs and for `memory`.
static int api_resize_check_capacity(struct api_call *call, const struct machine_entry *entry,
                                     struct size_change *size, uint64_t memory,
                                     struct change *change)
{
    if (call->api->client_host && strcmp(entry->owner.host, call->api->host) != 0) {
        live_resize_defer(size, "a client host can't reserve another host's capacity. To grow the "
                                "machine now, repeat the request on a member host");
        return 0;
    }
    struct machine_entry grown = *entry; // borrows the strings
    grown.machine.next = NULL;
    resize_set_target(&grown.machine, (uint32_t)call->resize->plan.cpus.target, memory);
    enum placement_reason obstacle;
    const int fits = api_restart_still_fits(call, &grown, entry->owner.host, change, &obstacle);
    if (!fits)
        live_resize_defer(size, api_resize_explain(obstacle));
    return fits < 0 ? fits : 0;
}

int api_resize_reserve(struct api_call *call, const struct machine_entry *entry,
                       struct machine_record *after, struct change *change)
{
    struct live_resize *plan = &call->resize->plan;
    // A machine also appears paused or unreachable while it switches hosts.
    if (!plan->cpus.target && !plan->memory.target && plan->cpus.deferred.code != EAGAIN &&
        plan->memory.deferred.code != EAGAIN)
        return 0;
    if (migration_is_under_way(&entry->owner))
        return api_refuse(call, EBUSY,
                          "cannot resize '%s' while it's migrating. Try again when the migration "
                          "finishes",
                          after->name);
    const struct host_entry *host = record_view_host(&call->view, entry->owner.host);
    if (!host || entry->owner.stage != OWNER_STARTED || entry->owner.epoch != call->resize->epoch)
        return error_refuse(&call->err, "changed", EAGAIN,
                            "cannot resize '%s': it just stopped or moved. Try again", after->name);
    if (plan->cpus.target > after->cpus &&
        api_resize_check_capacity(call, entry, &plan->cpus, after->memory, change))
        return -call->err.code;
    if (plan->memory.target > after->memory &&
        api_resize_check_capacity(call, entry, &plan->memory, plan->memory.target, change))
        return -call->err.code;
    // Like a drain, growth rewrites the host record to invalidate placements that are in flight.
    if (plan->cpus.target > after->cpus || plan->memory.target > after->memory) {
        change_compare(change, RECORD_HOST, host->name, host->host.mod);
        change_put(change, RECORD_HOST, host->name)->host = host->host;
    }
    // Deferred growth still withdraws an unfinished shrink. The plan can't do that, because the
    // machine may be unreachable, or may not have received the shrink yet.
    const uint32_t cpus = plan->cpus.wanted > after->cpus ? after->cpus : resize_target_cpus(after);
    const uint64_t memory =
        plan->memory.wanted > after->memory ? after->memory : resize_target_memory(after);
    resize_set_target(after, (uint32_t)plan->cpus.target ?: cpus, plan->memory.target ?: memory);
    return 0;
}

// Whether the agent has yet to handle a change. `target` is what the record now asks for, `saved`
// is its size for the next start, or 0, and `status` is the process's report.
static bool api_resize_is_unsent(struct size_change *change, uint64_t target, uint64_t saved,
                                 const json_t *status)
{
    if (change->target && change->target != target) {
        if (saved != change->wanted)
            return false; // another request replaced it, which live_resize_finish() reports
        live_resize_defer(change, "the host couldn't provide this size");
    }
    return change->target && change->target != json_field_number(status, "requested");
}

// Whether the guest has finished shrinking, but the record still reserves the old size.
static bool api_resize_is_unreleased(uint64_t shrink, const json_t *status)
{
    return shrink && json_field_number(status, "actual") <= shrink;
}

// Waits until the record and the process agree. An agent that takes longer catches up later.
static void api_resize_await_agent(struct api_call *call)
{
    struct live_resize *plan = &call->resize->plan;
    struct retry retry = retry_begin(AGENT_MS, POLL_MS);
    bool is_behind = plan->cpus.target || plan->memory.target;
    while (is_behind && !api_is_stopping(call->api) && retry_pause(&retry)) {
        json_auto_t *status = NULL;
        const struct machine_entry *entry = api_read_machine(call) ? NULL : api_find_machine(call);
        if (!entry || control_client_call(call->resize->machine, "resize", NULL, NULL, 0, AGENT_MS,
                                          &status, &call->err))
            break;
        const struct machine_record *record = &entry->machine;
        const json_t *cpus = json_object_get(status, "cpus");
        const json_t *memory = json_object_get(status, "memory");
        is_behind = api_resize_is_unsent(&plan->cpus, resize_target_cpus(record), record->next_cpus,
                                         cpus) ||
                    api_resize_is_unsent(&plan->memory, resize_target_memory(record),
                                         record->next_memory, memory) ||
                    api_resize_is_unreleased(record->shrink_cpus, cpus) ||
                    api_resize_is_unreleased(record->shrink_memory, memory);
    }
    plan->is_unsent = is_behind;
    call->err = (struct error){0};
}

int api_resize_await(struct api_call *call)
{
    const char *name = call->resize->name;
    json_t *outcome = NULL;
    api_resize_await_agent(call);
    if (live_resize_finish(&call->resize->plan, call->resize->machine, &outcome, &call->err)) {
        if (call->err.code != ECANCELED) {
            log_info("cannot confirm the new size of '%s': %s", name, call->err.message);
            error_set(&call->err, EIO,
                      "the new size was saved, but the machine didn't confirm it, probably because "
                      "it migrated or restarted. To check, run: ferry info %s",
                      name);
        }
        call->err.answer = "unconfirmed";
        return -call->err.code;
    }
    json_object_set_new(call->result, "resize", outcome);
    api_resize_await_agent(call); // so that the caller can use the released capacity right away
    return 0;
}
