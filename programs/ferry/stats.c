// ferry stats
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/units.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/style.h"

struct stats_options {
    struct common_options common;
    bool watch, all;
};

// ---- the summary ----

static uint64_t sum_of(const json_t *list, const char *key)
{
    const json_t *element;
    uint64_t sum = 0;
    size_t i;
    json_array_foreach (list, i, element)
        sum += output_number_of(element, key);
    return sum;
}

static void print_cpus(const json_t *stats)
{
    const json_t *vcpus = json_object_get(stats, "vcpus");
    // As in virsh, this covers the whole process, so it doesn't drop when a vCPU is removed.
    uint64_t used = output_number_of(json_object_get(stats, "process"), "cpu_ns");
    uint64_t waited = sum_of(vcpus, "run_delay_ns") + sum_of(vcpus, "ferry_steal_ns");
    printf("%-9s %zu, used %.1f s, waited %.1f s for a host CPU, %" PRIu64 " exits\n", "CPUs",
           json_array_size(vcpus), (double)used / 1e9, (double)waited / 1e9,
           sum_of(vcpus, "exits_total"));
}

static void print_memory(const json_t *stats)
{
    const json_t *memory = json_object_get(stats, "memory");
    const json_t *balloon = json_object_get(stats, "balloon");
    char size[32], used[32], current[32];
    printf(
        "%-9s %s, %s resident on the host", "memory",
        units_format_size(output_number_of(memory, "size_bytes"), size, sizeof(size)),
        units_format_size(output_number_of(memory, "process_resident_bytes"), used, sizeof(used)));
    if (balloon)
        printf(", %s assigned to the guest",
               units_format_size(output_number_of(balloon, "current_bytes"), current,
                                 sizeof(current)));
    putchar('\n');
}

// The mean time of a disk's answers in ms, or 0.
static double mean_latency(const json_t *device)
{
    static const char *const kinds[] = {"reads", "writes", "flushes"};
    const json_t *latency = json_object_get(device, "latency");
    uint64_t count = 0, total = 0;
    for (size_t i = 0; i < sizeof(kinds) / sizeof(kinds[0]); i++) {
        count += output_number_of(json_object_get(latency, kinds[i]), "count");
        total += output_number_of(json_object_get(latency, kinds[i]), "total_ns");
    }
    return count ? (double)total / 1e6 / (double)count : 0;
}

static void print_device(const json_t *device)
{
    const json_t *queues = json_object_get(device, "queues");
    const json_t *drops = json_object_get(device, "drops");
    uint64_t errors = output_number_of(device, "errors");
    uint64_t dropped = output_number_of(drops, "received") + output_number_of(drops, "sent");
    char bytes[32];
    printf("%-9s %" PRIu64 " requests, %s", output_text_of(device, "id"),
           sum_of(queues, "requests"),
           units_format_size(sum_of(queues, "bytes"), bytes, sizeof(bytes)));
    if (json_object_get(device, "latency"))
        printf(", %.2f ms average", mean_latency(device));
    if (errors || dropped)
        printf(", %s%" PRIu64 " %s%s", style_begin(STYLE_BAD, stdout), errors ? errors : dropped,
               errors ? "failed" : "packets dropped", style_end(STYLE_BAD, stdout));
    if (output_number_of(device, "throttled"))
        printf(", throttled");
    putchar('\n');
}

static void print_summary(const json_t *stats)
{
    const char *state = output_text_of(stats, "state");
    enum style style = style_of_state(state);
    const json_t *device;
    size_t i;
    printf("%-9s %s%s%s\n", "state", style_begin(style, stdout), state, style_end(style, stdout));
    print_cpus(stats);
    print_memory(stats);
    json_array_foreach (json_object_get(stats, "devices"), i, device)
        if (json_object_get(device, "latency") || json_object_get(device, "drops"))
            print_device(device);
    fflush(stdout);
}

static void print_stats(const struct stats_options *o, const json_t *stats)
{
    if (o->common.format == OUTPUT_JSON && o->watch) {
        output_json_line(stats);
    } else if (o->common.format == OUTPUT_JSON) {
        output_json(stats);
    } else {
        if (o->watch)
            printf(isatty(STDOUT_FILENO) ? "\033[H\033[J" : "\n");
        if (o->all)
            output_flat(stats);
        else
            print_summary(stats);
    }
}

static int print_once(struct machine_link *link, const struct stats_options *o, struct error *err)
{
    json_auto_t *stats = NULL;
    int r = machine_link_call(link, "stats", NULL, &stats, err);
    if (!r)
        print_stats(o, stats);
    return r;
}

static int stats_one(struct machine_link *link, void *opaque, struct error *err)
{
    const struct stats_options *o = opaque;
    int r = print_once(link, o, err);
    while (o->watch && !r && !ferror(stdout)) {
        sleep(1);
        r = print_once(link, o, err);
        // The machine has stopped, which is the normal end of --watch.
        if (r == -ECONNRESET && !machine_link_has_moved(link, &o->common))
            return 0;
    }
    return r;
}

// Returns the last counters of a stopped machine of this host as a new object, or NULL.
static json_t *stats_of_stopped(const struct common_options *common, const char *name)
{
    struct runtime_dir dir;
    if (!name_is_valid(name) || runtime_dir_open(&dir, common->runtime_dir, &(struct error){0}))
        return NULL;
    json_auto_t *end = runtime_dir_read_exit(&dir, name);
    runtime_dir_close(&dir);
    json_t *stats = json_object_get(end, "stats");
    return json_is_object(stats) ? json_incref(stats) : NULL;
}

static int stats_act(const struct subcommand *command, void *values, struct error *err)
{
    struct stats_options *o = values;
    const char *name = o->common.arguments[0];
    json_auto_t *stats = stats_of_stopped(&o->common, name);
    if (stats && machine_access_find(command, &o->common, name, NEED_GUEST, err))
        return -err->code;
    if (!stats || o->common.in_cluster)
        return command_run_on_machines(command, &o->common);
    print_stats(o, stats);
    return STATUS_OK;
}

static const struct option_spec options[] = {
    FLAG_OPTION("watch", struct stats_options, watch, "Update every second until the machine stops",
                .letter = 'w'),
    FLAG_OPTION("all", struct stats_options, all,
                "Show all counters, as --format json does, instead of a summary", .letter = 'a'),
    OPTIONS_COMMON,
    {0},
};
const struct subcommand command_stats = {
    .name = "stats",
    .arguments = "NAME",
    .summary = "Show a machine's CPU, memory and device statistics",
    .details = "A local machine's final counters remain available after it stops.",
    .examples = "# Show live statistics\nferry stats web --watch\n",
    .options = options,
    OPTION_VALUES(struct stats_options),
    .machines = &(const struct machine_command){.need = NEED_NOTHING, .on_link = stats_one},
    .act = stats_act,
};
