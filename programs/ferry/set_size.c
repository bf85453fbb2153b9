#include "programs/ferry/set_size.h"

#include <inttypes.h>
#include <sys/param.h>

#include "base/file_symbol.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "host/guest/guest_script.h"
#include "host/machines/machine_client.h"
#include "programs/ferry/guest/guest_access.h"
#include "programs/ferry/text/output.h"

FILE_SYMBOL("set_size_script", "programs/ferry-guest/online.sh");
extern const char set_size_script[];

enum { SIZE_TEXT = 40, ONLINE_PAUSE_MS = 50, BUSY_PAUSE_MS = 100, SHORTEST_AGENT_MS = 1000 };

static const struct size_resource {
    const char *key; // the option, the member of an outcome, and $RESOURCE for online.sh
    bool is_memory;
    const char *online_command;
} size_resources[] = {
    {"memory", true,
     "echo online > /sys/devices/system/memory/auto_online_blocks; "
     "echo 1 | tee /sys/devices/system/memory/memory*/online"},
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

// Brings a resource online in the guest, and retries for `timeout_ns` while part of `size` is
// missing. The host sends the script because 0.4.0's agent doesn't run it automatically. Returns
// how much is missing, or -1 if there's no agent to ask.
static int64_t set_size_bring_online(const struct set_options *o, struct set_guest *guest,
                                     const char *key, uint64_t size, uint64_t timeout_ns)
{
    struct guest_access access;
    struct guest_script_result result;
    struct error ignored = {0};
    if (guest->agent == SET_AGENT_ASSUMED)
        return 0;
    if (guest->agent == SET_AGENT_ABSENT || !guest_access_is_possible(&o->common, guest->name) ||
        guest_access_open(&access, &o->common, guest->name, &ignored))
        return -1;
    char text[SIZE_TEXT];
    snprintf(text, sizeof(text), "%" PRIu64, size);
    const struct guest_variable variables[] = {{"RESOURCE", key}, {"SIZE", text}, {0}};
    struct retry retry = retry_begin(timeout_ns / NSEC_PER_MSEC, ONLINE_PAUSE_MS);
    guest_client_limit(access.client, -1, retry.deadline_ns + ACCESS_TIMEOUT_MS * NSEC_PER_MSEC);
    int64_t missing = -1;
    const uint64_t wait_ms = MAX(o->timeout_ns / NSEC_PER_MSEC, SHORTEST_AGENT_MS);
    if (guest_client_await_program(access.client, (int)MIN(wait_ms, ACCESS_TIMEOUT_MS), &ignored))
        guest->agent = SET_AGENT_ABSENT;
    while (guest->agent == SET_AGENT_ASK &&
           !guest_script_query(access.client, set_size_script, variables, &result, &ignored) &&
           !result.status) {
        const uint64_t claimed = strtoull(result.output, NULL, 10);
        missing = (int64_t)MIN(claimed, size);
        if (!missing || !retry_pause(&retry))
            break;
    }
    guest_access_close(&access);
    return missing;
}

int set_size_plan(const struct set_options *o, struct control_client *machine, bool must_be_live,
                  struct live_resize *resize, struct error *err)
{
    resize->cpus.wanted = set_options_have(o, "cpus") ? o->added.cpus : 0;
    resize->memory.wanted = set_options_have(o, "memory") ? o->added.memory : 0;
    if (!resize->cpus.wanted && !resize->memory.wanted)
        return 0;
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

void set_size_prepare_guest(const struct set_options *o, struct set_guest *guest)
{
    set_size_bring_online(o, guest, "memory", 0, 0);
}

int set_size_apply(const struct set_options *o, struct set_guest *guest,
                   struct control_client *machine, struct live_resize *resize, json_t **outcome,
                   struct error *err)
{
    struct size_change *memory = &resize->memory;
    if (memory->target > memory->previous)
        set_size_prepare_guest(o, guest);
    struct retry retry = retry_begin(o->timeout_ns / NSEC_PER_MSEC, BUSY_PAUSE_MS);
    while (
        live_resize_request(machine, resize->cpus.target, memory->target, ACCESS_TIMEOUT_MS, err)) {
        if (err->code == ENOMEM && memory->target) {
            live_resize_defer(memory, err->message);
        } else if (!error_is(err, "wrong-state")) {
            return -err->code;
        } else if (!retry_pause(&retry)) {
            if (resize->cpus.target)
                live_resize_defer(&resize->cpus, err->message);
            if (memory->target)
                live_resize_defer(memory, err->message);
        }
        *err = (struct error){0};
    }
    return live_resize_finish(resize, machine, o->timeout_ns, outcome, err);
}

// Reports one resource, and appends to `shortfall` unless the guest reached the requested size.
static void set_size_report_one(const struct set_options *o, struct set_guest *guest,
                                const struct size_resource *resource, const json_t *change,
                                enum set_effect effect, json_t *report, struct error *shortfall)
{
    const uint64_t wanted = resource->is_memory ? o->added.memory : o->added.cpus;
    const bool is_deferred = !change || json_object_get(change, "deferred");
    uint64_t actual = json_field_number(change, "actual");
    bool is_reached = !is_deferred && json_field_flag(change, "reached");
    int64_t missing = 0;
    const uint64_t previous = json_field_number(change, "previous");
    // Repeating the current size brings online what an older agent missed after a reboot.
    if (!is_deferred && actual >= previous && wanted >= previous)
        missing =
            set_size_bring_online(o, guest, resource->key, actual, is_reached ? o->timeout_ns : 0);
    if (missing > 0) {
        actual -= (uint64_t)missing;
        is_reached = false;
    }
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
    const uint64_t saved = json_field_number(change, "wanted");
    if (saved > wanted)
        json_object_set_new(entry, "rounded_to",
                            json_string(set_size_format(resource->is_memory, saved, size)));
    if (missing < 0 && actual > previous)
        json_object_set_new(entry, "guest_command", json_string(resource->online_command));
}

int set_size_report(const struct set_options *o, struct set_guest *guest, json_t *outcome,
                    enum set_effect effect, json_t *report, struct error *err)
{
    struct error shortfall = {0};
    for (const struct size_resource *resource = size_resources; resource->key; resource++)
        if (set_options_have(o, resource->key))
            set_size_report_one(o, guest, resource, json_object_get(outcome, resource->key), effect,
                                report, &shortfall);
    if (!*shortfall.message)
        return 0;
    return error_set(err, ETIMEDOUT,
                     "cannot fully resize '%s': %s. The request is still in effect. To withdraw "
                     "it, set the previous size again. To check its progress, run: ferry info %s",
                     guest->name, shortfall.message, guest->name);
}
