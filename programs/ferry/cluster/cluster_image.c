// ferry image spread and peers, and ls and rm with --cluster
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster_image.h"
#include "programs/ferry/command.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/table.h"

enum { DIGEST_SHOWN = 12, NAMES_SIZE = 2000 };

static const char *cluster_image_join(const json_t *names, char out[NAMES_SIZE])
{
    const json_t *name;
    size_t i;
    out[0] = 0;
    json_array_foreach (names, i, name)
        text_list_add(out, NAMES_SIZE, ",", "%s", output_text(name));
    return out;
}

static void cluster_image_print_fault(const json_t *image, const json_t *fault)
{
    const char *name = output_text_of(image, "name");
    fprintf(stderr,
            strcmp(output_text_of(fault, "kind"), "dropped") == 0
                ? "%.*s: host '%s' received corrupt data from %s (remove the image there)\n"
                : "%.*s: host '%s': %s\n",
            *name ? 64 : DIGEST_SHOWN, *name ? name : output_text_of(image, "digest"),
            output_text_of(fault, "host"), output_text_of(fault, "text"));
}

// ---- ls ----

static void cluster_image_add_row(struct table *table, const json_t *image)
{
    char text[NAMES_SIZE];
    table_add(table, "%s", *output_text_of(image, "name") ? output_text_of(image, "name") : "-");
    table_add(table, "%.*s", DIGEST_SHOWN, output_text_of(image, "digest"));
    table_add_size(table, output_number_of(image, "size"));
    table_add(table, "%s", cluster_image_join(json_object_get(image, "holders"), text));
    table_add(table, "%s", cluster_image_join(json_object_get(image, "pending"), text));
}

int cluster_image_list(const struct common_options *common, struct error *err)
{
    static const struct table_column columns[] = {
        {.title = "NAME"},
        {.title = "DIGEST"},
        {.title = "SIZE", .right = true},
        {.title = "HOSTS", .least = 12},
        {.title = "PENDING", .optional = true, .least = 12},
        {0}};
    json_auto_t *result = NULL;
    int r = daemon_call(common, "image.copies", NULL, &result, err);
    if (r)
        return r;
    const json_t *images = json_object_get(result, "images"), *image, *fault;
    size_t i, k;
    output_list(images, common, columns, cluster_image_add_row);
    fflush(stdout);
    json_array_foreach (common->format == OUTPUT_JSON ? NULL : images, i, image) {
        json_array_foreach (json_object_get(image, "faults"), k, fault)
            cluster_image_print_fault(image, fault);
    }
    return 0;
}

// ---- waiting for orders ----

struct job_wait {
    const json_t *job; // the answer of image.spread or image.remove
    bool is_removal, quiet;
    size_t shown; // the number of hosts that were done at the last line, plus one
};

// Counts the job's hosts that appear in one of the image's lists.
static size_t job_wait_count(const struct job_wait *wait, const json_t *image, const char *list)
{
    const json_t *host;
    size_t i, count = 0;
    json_array_foreach (json_object_get(image, list), i, host)
        count += json_list_has_value(json_object_get(wait->job, "hosts"), host);
    return count;
}

static int job_wait_check(void *opaque, const json_t *result, struct error *err)
{
    struct job_wait *wait = opaque;
    const json_t *hosts = json_object_get(wait->job, "hosts"), *image = NULL, *one;
    const json_t *id = json_object_get(wait->job, "digest");
    size_t i, all = json_array_size(hosts), failed = 0;
    if (!result)
        return 1; // the store may be electing a leader
    json_array_foreach (json_object_get(result, "images"), i, one) {
        if (json_equal(json_object_get(one, "digest"), id) ||
            json_equal(json_object_get(one, "checksum_id"), id))
            image = one;
    }
    size_t done = all - job_wait_count(wait, image, "pending");
    if (!wait->quiet && !wait->is_removal && wait->shown != done + 1)
        fprintf(stderr, "%zu of %zu hosts finished\n", done, all);
    wait->shown = done + 1;
    if (done < all) {
        error_set(err, EBUSY, "%zu hosts haven't finished yet (see `ferry image ls --cluster`)",
                  all - done);
        return 1;
    }
    json_array_foreach (json_object_get(image, "faults"), i, one) {
        bool has_failed = strcmp(output_text_of(one, "kind"), "failed") == 0;
        if (!json_list_has_value(hosts, json_object_get(one, "host")))
            continue;
        cluster_image_print_fault(image, one);
        failed += has_failed;
    }
    return failed ? error_set(err, EIO, "failed to %s %zu host%s",
                              wait->is_removal ? "remove the image from" : "copy the image to",
                              failed, failed == 1 ? "" : "s")
                  : 0;
}

int cluster_image_remove(const struct common_options *common, const char *name, const char *host,
                         struct error *err)
{
    json_t *params = json_pack("{s:s}", "name", name);
    json_auto_t *job = NULL;
    if (host)
        json_object_set_new(params, "hosts", json_pack("[s]", host));
    int r = daemon_call(common, "image.remove", params, &job, err);
    struct job_wait wait = {.job = job, .is_removal = true};
    if (!r)
        r = daemon_await(common, 0, "image.copies", json_object(), job_wait_check, &wait, err);
    if (!r)
        output_name(name, "removed", common->format);
    return r;
}

// ---- spread ----

struct spread_options {
    struct common_options common;
    json_t *hosts, *labels;
    uint64_t timeout;
    bool no_wait, quiet;
};

static int spread_add_word(void *value, const char *text, struct error *err)
{
    json_t **list = value;
    *list = *list ? *list : json_array();
    return json_array_append_new(*list, json_string(text)) ? error_set(err, EINVAL, "invalid UTF-8")
                                                           : 0;
}

static const struct option_spec spread_options[] = {
    MEMBER_CALL_OPTION("host", "HOST", spread_add_word, struct spread_options, hosts,
                       "Copy only to this host (repeatable)", .repeats = true),
    MEMBER_CALL_OPTION("host-label", "LABEL", spread_add_word, struct spread_options, labels,
                       "Copy only to hosts with this label (repeatable)", .repeats = true),
    FLAG_OPTION("no-wait", struct spread_options, no_wait,
                "Return as soon as the job is submitted"),
    DURATION_OPTION("timeout", "TIME", struct spread_options, timeout,
                    "Time to wait; transfers continue after a timeout (default: 1h)",
                    .excludes = "no-wait"),
    FLAG_OPTION("quiet", struct spread_options, quiet, "Suppress progress output", .letter = 'q'),
    OPTIONS_COMMON,
    {0},
};

static int spread_run(const struct subcommand *command, void *values, struct error *err)
{
    const struct spread_options *o = values;
    const char *name = o->common.arguments[0];
    json_auto_t *job = NULL;
    int r = daemon_call(
        &o->common, "image.spread",
        json_pack("{s:s, s:o*, s:o*}", "name", name, "hosts", o->hosts, "host_labels", o->labels),
        &job, err);
    struct job_wait wait = {.job = job, .quiet = o->quiet};
    if (!r && !o->no_wait)
        r = daemon_await(&o->common, o->timeout, "image.copies", json_object(), job_wait_check,
                         &wait, err);
    if (!r)
        output_name(name, o->no_wait ? "spreading" : "spread", o->common.format);
    return r;
}

const struct subcommand image_spread = {
    .name = "image spread",
    .arguments = "IMAGE",
    .summary = "Distribute an image to cluster hosts ahead of time",
    .details =
        "Hosts copy the image from each other. If none has it yet, one host downloads it first.",
    .examples = "# Copy an image to every host\n"
                "ferry image spread debian:12\n",
    .options = spread_options,
    OPTION_VALUES(struct spread_options, .timeout = UINT64_C(3600000000000)),
    .act = spread_run,
};

// ---- peers ----

static uint64_t peers_sum(const json_t *peer, const char *from)
{
    const json_t *source;
    uint64_t bytes = 0;
    size_t i;
    json_array_foreach (json_object_get(peer, "sources"), i, source) {
        if (!from || strcmp(output_text_of(source, "host"), from) == 0)
            bytes += output_number_of(source, "bytes");
    }
    return bytes;
}

// Writes "h1 12 MiB, h2 3 MiB (choked)".
static const char *peers_describe_sources(const json_t *peer, char out[NAMES_SIZE])
{
    const json_t *source;
    char size[32];
    size_t i;
    snprintf(out, NAMES_SIZE, "%s", output_text_of(peer, "error"));
    json_array_foreach (json_object_get(peer, "sources"), i, source) {
        const char *state = output_text_of(source, "state");
        bool idle = strcmp(state, "idle") == 0;
        text_list_add(out, NAMES_SIZE, ", ", "%s %s%s%s%s", output_text_of(source, "host"),
                      units_format_size(output_number_of(source, "bytes"), size, sizeof(size)),
                      idle ? "" : " (", idle ? "" : state, idle ? "" : ")");
    }
    return out;
}

static void peers_print(const json_t *result)
{
    static const struct table_column columns[] = {{.title = "HOST"},
                                                  {.title = "ROLE"},
                                                  {.title = "PIECES", .right = true},
                                                  {.title = "RATE", .right = true},
                                                  {.title = "SENT", .right = true},
                                                  {.title = "SOURCES", .least = 20},
                                                  {0}};
    const json_t *peers = json_object_get(result, "peers"), *peer, *other;
    struct table *table = table_create(columns, false);
    char text[NAMES_SIZE];
    size_t i, k;
    json_array_foreach (peers, i, peer) {
        const char *host = output_text_of(peer, "host");
        uint64_t sent = 0, ms = output_number_of(peer, "duration_ms");
        json_array_foreach (peers, k, other)
            sent += peers_sum(other, host);
        table_add(table, "%s", host);
        table_add(table, "%s", output_text_of(peer, "role"));
        table_add(table, "%" PRIu64 "/%" PRIu64, output_number_of(peer, "pieces"),
                  output_number_of(result, "pieces"));
        if (ms)
            table_add(table, "%s/s",
                      units_format_size(peers_sum(peer, NULL) * 1000 / ms, text, 32));
        else
            table_add(table, "-");
        table_add_size(table, sent);
        table_add(table, "%s", peers_describe_sources(peer, text));
    }
    table_print(table);
}

const struct subcommand image_peers = {
    .name = "image peers",
    .arguments = "IMAGE [HOST]",
    .summary = "Show an image's transfers between cluster hosts",
    .details = "A seed has the complete image, while a leecher is still receiving pieces. RATE is "
               "averaged over the transfer so far. `choked` means the leecher is waiting its turn "
               "to download from that host, and `dropped` means the host sent a corrupt piece.",
    .examples = "# Show an image's transfers\n"
                "ferry image peers debian:12\n",
    .options = options_common,
    .calls = &(const struct method_command){.method = "image.peers", .print = peers_print},
};
