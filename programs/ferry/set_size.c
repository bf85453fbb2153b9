#include "programs/ferry/set_size.h"

#include <inttypes.h>

#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "host/machines/machine_client.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/text/output.h"

enum { SIZE_TEXT = 40 };

static const struct size_resource {
    const char *key; // the option, and the member of an outcome
    bool is_memory;
    const char *online_command;
} size_resources[] = {
    {"memory", true, LIVE_RESIZE_ONLINE_MEMORY},
    {"cpus", false, "echo 1 | tee /sys/devices/system/cpu/cpu*/online"},
    {0},
};

static const char *set_size_format(bool is_memory, uint64_t size, char text[SIZE_TEXT])
{
    if (is_memory)
        return units_format_size(size, text, SIZE_TEXT);
    snprintf(text, SIZE_TEXT, "%" PRIu64 " CPU%s", size, size == 1 ? "" : "s");
    return text;
}

int set_size_plan(const struct set_options *o, struct control_client *machine, bool must_be_live,
                  struct live_resize *resize, struct error *err)
{
    resize->cpus.wanted = set_options_have(o, "cpus") ? o->added.cpus : 0;
    resize->memory.wanted = set_options_have(o, "memory") ? o->added.memory : 0;
    resize->timeout_ns = o->timeout_ns;
    if (!resize->cpus.wanted && !resize->memory.wanted)
        return 0;
    // Only a cluster names machines by their UUID, and it would undo a size that it didn't reserve.
    if (uuid_parse(resize->name, &(struct uuid){0}) == 0)
        return error_set(err, EPERM,
                         "cannot resize '%s' directly, because it belongs to a cluster. Use `ferry "
                         "vm set`, which needs ferryd to be running and to have quorum",
                         resize->name);
    const int r = live_resize_plan(resize, machine, err);
    const bool is_memory = resize->memory.deferred.code;
    const struct size_change *change = is_memory ? &resize->memory : &resize->cpus;
    char size[SIZE_TEXT];
    if (r || !must_be_live || !change->deferred.code)
        return r;
    error_set(err, ENOTSUP, SET_NEEDS_RESTART, set_size_format(is_memory, change->wanted, size));
    if (change->deferred.code == ENOTSUP) // the usual advice depends on a next start
        return -ENOTSUP;
    return error_append(err, "It can't be applied live because %s", change->deferred.message);
}

// A later command may have saved and applied another size while this one was waiting for the guest
// agent or a snapshot. Drops any such change from the plan, and returns whether there was one.
static bool set_size_drop_replaced(const struct set_options *o, struct live_resize *resize)
{
    auto_config struct machine_config saved = {0};
    struct size_change *cpus = &resize->cpus, *memory = &resize->memory;
    if ((!cpus->wanted && !memory->wanted) ||
        saved_machine_read(o->common.runtime_dir, resize->name, &saved, &(struct error){0}))
        return false; // an unnamed machine has no saved size
    const bool has_other_cpus = cpus->wanted && cpus->wanted != saved.cpus;
    const bool has_other_memory = memory->wanted && memory->wanted != saved.memory;
    if (has_other_cpus)
        *cpus = (struct size_change){0};
    if (has_other_memory)
        *memory = (struct size_change){0};
    resize->has_balloon &= !has_other_memory;
    return has_other_cpus || has_other_memory;
}

int set_size_apply(const struct set_options *o, struct control_client *machine,
                   struct live_resize *resize, json_t **outcome, struct error *err)
{
    struct size_change *memory = &resize->memory;
    live_resize_begin(resize);
    struct retry retry = resize->retry;
    bool is_replaced = set_size_drop_replaced(o, resize);
    while (
        live_resize_request(machine, resize->cpus.target, memory->target, ACCESS_TIMEOUT_MS, err)) {
        if (err->code == ENOMEM && memory->target) {
            live_resize_defer(memory, err->message);
            live_resize_withdraw(memory);
        } else if (!error_is(err, "wrong-state")) {
            return -err->code;
        } else if (!retry_pause(&retry)) {
            if (resize->cpus.target)
                live_resize_defer(&resize->cpus, err->message);
            if (memory->target)
                live_resize_defer(memory, err->message);
        }
        *err = (struct error){0};
        is_replaced |= set_size_drop_replaced(o, resize);
    }
    const int r = live_resize_finish(resize, machine, outcome, err);
    if (!r && is_replaced)
        return live_resize_fail_replaced(resize, err);
    return r == -ECONNRESET || r == -EPIPE
               ? error_set(err, -r, "the machine stopped or migrated before it finished resizing")
               : r;
}

// Reports one resource, and appends to `shortfall` unless the guest reached the requested size.
static void set_size_report_one(const struct set_options *o, const struct size_resource *resource,
                                const json_t *change, enum set_effect effect, json_t *report,
                                struct error *shortfall)
{
    const uint64_t wanted = resource->is_memory ? o->added.memory : o->added.cpus;
    const bool is_deferred = !change || json_object_get(change, "deferred");
    const uint64_t actual = json_field_number(change, "actual");
    const bool is_reached = !is_deferred && json_field_flag(change, "reached");
    char size[SIZE_TEXT], actual_size[SIZE_TEXT];
    set_size_format(resource->is_memory, wanted, size);
    set_size_format(resource->is_memory, actual, actual_size);
    const bool has_next_start = effect != SET_NOW_UNSAVED;
    if (!is_reached && !(is_deferred && has_next_start))
        text_list_add(shortfall->message, sizeof(shortfall->message), "; ",
                      "requested %s, but the guest has %s%s%s", size, actual_size,
                      is_deferred ? " because " : "", output_text_of(change, "deferred"));
    if (!is_reached && !has_next_start)
        return;
    if (!is_reached)
        effect = is_deferred ? SET_AT_NEXT_START : SET_IN_PROGRESS;
    json_t *entry =
        set_report_add(report, effect, NULL, "%s%s", resource->is_memory ? "memory " : "", size);
    json_field_set_number(entry, "requested", wanted);
    if (change)
        json_field_set_number(entry, "actual", actual);
    json_object_set(entry, "reason", json_object_get(change, "deferred"));
    if (is_deferred && actual < json_field_number(change, "previous"))
        json_object_set_new(entry, "reduced_to", json_string(actual_size));
    const uint64_t saved = json_field_number(change, "wanted");
    if (saved > wanted)
        json_object_set_new(entry, "rounded_to", json_sprintf("%" PRIu64 " MiB", saved >> 20));
    if (json_field_flag(change, "unconfirmed"))
        json_object_set_new(entry, "guest_command", json_string(resource->online_command));
}

int set_size_report(const struct set_options *o, const char *name, json_t *outcome,
                    enum set_effect effect, json_t *report, struct error *err)
{
    struct error shortfall = {0};
    for (const struct size_resource *resource = size_resources; resource->key; resource++)
        if (set_options_have(o, resource->key))
            set_size_report_one(o, resource, json_object_get(outcome, resource->key), effect,
                                report, &shortfall);
    if (!*shortfall.message)
        return 0;
    return error_set(err, ETIMEDOUT,
                     "cannot fully resize '%s': %s. The request is still in effect. To withdraw "
                     "it, set the previous size again. To check its progress, run: ferry info %s",
                     name, shortfall.message, name);
}
