// ferry balloon
#include <stdio.h>

#include "base/clock.h"
#include "base/units.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"

struct balloon_options {
    struct common_options common;
    uint64_t wait_ns;
    bool has_size;
    uint64_t size;
};

static void balloon_print_status(const struct balloon_options *o, const char *name,
                                 const json_t *status)
{
    char size[32], target[32], current[32];
    if (o->common.format == OUTPUT_JSON) {
        output_json(status);
        return;
    }
    printf("%s: %s of %s (target: %s)%s\n", name,
           units_format_size(output_number_of(status, "current_bytes"), current, sizeof(current)),
           units_format_size(output_number_of(status, "size_bytes"), size, sizeof(size)),
           units_format_size(output_number_of(status, "target_bytes"), target, sizeof(target)),
           json_is_true(json_object_get(status, "driver"))
               ? ""
               : "; the guest hasn't loaded a balloon driver yet");
    const char *key;
    json_t *value;
    json_object_foreach (json_object_get(status, "statistics"), key, value)
        printf("  %s %lld\n", key, (long long)json_integer_value(value));
    if (o->has_size && o->size < output_number_of(status, "size_bytes"))
        printf("This lasts until the machine stops. To make it permanent, run: ferry set %s "
               "--memory %s\n",
               name, o->common.arguments[1]);
}

// Waits until the guest has shrunk to the target in *status, even if another command replaces that
// target. Returns 0, or -ETIMEDOUT with a message.
static int await_size(struct control_client *client, uint64_t wait_ns, json_t **status,
                      struct error *err)
{
    uint64_t limit = clock_monotonic_ns() + wait_ns;
    const uint64_t target = output_number_of(*status, "target_bytes");
    int r = 0;
    while (r == 0 && output_number_of(*status, "current_bytes") > target) {
        uint64_t now = clock_monotonic_ns();
        if (now >= limit) {
            char current[32];
            return error_set(err, ETIMEDOUT, "timed out waiting for the guest (current size: %s)",
                             units_format_size(output_number_of(*status, "current_bytes"), current,
                                               sizeof(current)));
        }
        json_auto_t *event = NULL;
        r = control_client_next_event(client, clock_poll_ms(limit - now), &event, err);
        if (r == -ETIMEDOUT)
            r = 0; // check the size one last time
        if (r == 0) {
            json_decref(*status);
            *status = NULL;
            r = control_client_call(client, "balloon", NULL, NULL, 0, ACCESS_TIMEOUT_MS, status,
                                    err);
        }
    }
    return r;
}

static int balloon_one(struct machine_link *link, void *opaque, struct error *err)
{
    const struct balloon_options *o = opaque;
    json_t *params = o->has_size ? json_pack("{s:I}", "size", (json_int_t)o->size) : NULL;
    json_auto_t *status = NULL;
    int r = o->wait_ns ? machine_link_call(link, "events.subscribe", NULL, NULL, err) : 0;
    if (r) {
        json_decref(params);
        return r;
    }
    r = machine_link_call(link, "balloon", params, &status, err);
    if (r == 0 && o->wait_ns)
        r = await_size(link->client, o->wait_ns, &status, err);
    if (r == 0)
        balloon_print_status(o, link->name, status);
    return r;
}

static int balloon_run(const struct subcommand *command, void *values, struct error *err)
{
    struct balloon_options *o = values;
    const char *size = o->common.arguments[1];
    o->has_size = size != NULL;
    // In Proxmox, 0 disables the balloon, but here it would ask for all of the guest's memory.
    return size && (units_parse_memory(size, &o->size) != 0 || !o->size)
               ? options_usage_error(
                     command,
                     "invalid size '%s': expected the amount of memory that the guest may keep",
                     size)
               : command_run_on_machines(command, &o->common);
}

static const struct option_spec options[] = {
    DURATION_OPTION("wait", "TIME", struct balloon_options, wait_ns,
                    "Wait up to TIME for the guest to shrink to SIZE", .letter = 'w'),
    OPTIONS_COMMON,
    {0},
};
const struct subcommand command_balloon = {
    .name = "balloon",
    .arguments = "NAME [SIZE]",
    .summary = "Temporarily reclaim memory from a running guest",
    .details = "Requires a machine started with --balloon and a balloon driver in the guest. "
               "Memory that the guest releases is immediately available to the host; to return it "
               "to the guest, specify a larger SIZE. Omit SIZE to show the current size and the "
               "guest's memory statistics.",
    .examples = "# Shrink the guest's memory to 1G\n"
                "ferry balloon web 1G\n",
    .options = options,
    OPTION_VALUES(struct balloon_options),
    .machines = &(const struct machine_command){.need = NEED_GUEST, .on_link = balloon_one},
    .act = balloon_run,
};
