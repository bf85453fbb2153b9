#include "cluster/api/methods/api_resize.h"

#include <string.h>

#include "base/json_fields.h"
#include "base/retry.h"
#include "cluster/agent/resize_step.h"
#include "cluster/api/balance/survey.h"
#include "cluster/api/methods/api_restart.h"
#include "cluster/api/reach.h"
#include "host/machines/device_calls.h"
#include "vmm/config/machine_spec.h"

enum { AGENT_MS = 10000, POLL_MS = 50 };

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
    if (!sizes || entry->owner.stage != OWNER_STARTED || entry->owner.offline ||
        record_view_owner_is_over(&call->view, &entry->owner) ||
        machine_record_ends_guest(&entry->machine))
        return 0;
    const struct live_resize wanted = {
        .name = api_text(call, "name"),
        .cpus.previous = entry->machine.cpus,
        .memory.previous = entry->machine.memory,
        .cpus.wanted = sizes & CONFIG_CPUS ? next.config.cpus : 0,
        .memory.wanted = sizes & CONFIG_MEMORY ? next.config.memory : 0,
    };
    *resize = (struct api_resize){.epoch = entry->owner.epoch, .plan = wanted};
    // If the machine is unreachable, its size can still be changed for the next start.
    if (reach_control(call, &resize->machine) ||
        live_resize_plan(plan, resize->machine, &call->err)) {
        *plan = wanted;
        live_resize_defer(&plan->cpus, "the machine is unreachable");
        plan->memory.deferred = plan->cpus.deferred;
    }
    call->resize = resize;
    call->err = (struct error){0};
    return 0;
}

static void api_resize_apply(const struct live_resize *plan, struct machine_record *machine)
{
    resize_set_target(machine, (uint32_t)plan->cpus.target ?: resize_target_cpus(machine),
                      plan->memory.target ?: resize_target_memory(machine));
}

static bool api_resize_fits(struct api_call *call, const struct machine_entry *entry,
                            const struct live_resize *plan)
{
    struct machine_record grown = entry->machine; // borrows the strings
    grown.next = NULL;
    api_resize_apply(plan, &grown);
    const char *host = entry->owner.host;
    return strcmp(api_restart_place(call, entry, &grown, host).host, host) == 0;
}

// Defers the growth of each resource that the host is short of. Fails if the records can't be read.
static int api_resize_check_capacity(struct api_call *call, const struct machine_entry *entry)
{
    static const char full[] = "the machine's current host doesn't have enough spare capacity";
    struct live_resize *plan = &call->resize->plan;
    const struct live_resize only_cpus = {.cpus.target = plan->cpus.target};
    struct record_view own;
    const int r = api_all_begin(call, &own);
    if (!r && plan->cpus.target > entry->machine.cpus && !api_resize_fits(call, entry, &only_cpus))
        live_resize_defer(&plan->cpus, full);
    if (!r && plan->memory.target > entry->machine.memory && !api_resize_fits(call, entry, plan))
        live_resize_defer(&plan->memory, full);
    api_all_end(call, &own);
    return r;
}

int api_resize_reserve(struct api_call *call, const struct machine_entry *entry,
                       struct machine_record *after, struct change *change)
{
    struct live_resize *plan = &call->resize->plan;
    if (!plan->cpus.target && !plan->memory.target)
        return 0;
    if (migration_is_under_way(&entry->owner))
        return api_refuse(call, EBUSY,
                          "cannot resize '%s' while it's migrating. Try again when the migration "
                          "finishes",
                          after->name);
    if (entry->owner.stage != OWNER_STARTED || entry->owner.epoch != call->resize->epoch)
        return error_refuse(&call->err, "changed", EAGAIN,
                            "cannot resize '%s': it just stopped or moved. Try again", after->name);
    const bool grows = plan->cpus.target > after->cpus || plan->memory.target > after->memory;
    if (grows && (survey_serialize(call, change) || api_resize_check_capacity(call, entry)))
        return -call->err.code;
    api_resize_apply(plan, after);
    return 0;
}

// Whether the agent has yet to handle a change. `target` is what the record now asks for, and
// `status` is the process's report.
static bool api_resize_is_unsent(struct size_change *change, uint64_t target, const json_t *status)
{
    if (change->target && change->target != target)
        live_resize_defer(change,
                          "the host couldn't provide this size, or another request changed it");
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
        is_behind = api_resize_is_unsent(&plan->cpus, resize_target_cpus(record), cpus) ||
                    api_resize_is_unsent(&plan->memory, resize_target_memory(record), memory) ||
                    api_resize_is_unreleased(record->shrink_cpus, cpus) ||
                    api_resize_is_unreleased(record->shrink_memory, memory);
    }
    call->err = (struct error){0};
}

int api_resize_await(struct api_call *call)
{
    json_t *outcome = NULL;
    api_resize_await_agent(call);
    if (live_resize_finish(&call->resize->plan, call->resize->machine,
                           api_number(call, "timeout_ns", DEVICE_REMOVE_NS), &outcome, &call->err))
        return error_prefix(&call->err, "saved the new size, but failed to confirm it");
    json_object_set_new(call->result, "resize", outcome);
    api_resize_await_agent(call); // so that the caller can use the released capacity right away
    return 0;
}
