// ferry cluster audit: who has changed what

#include "base/clock.h"
#include "base/text/utc.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/table.h"

struct audit_options {
    struct common_options common;
    uint64_t since;
};

static const struct option_spec options[] = {
    DURATION_OPTION("since", "TIME", struct audit_options, since,
                    "How far back to look, such as 1h or 7d (default: 24h)"),
    OPTIONS_WIDE,
    OPTIONS_COMMON,
    {0},
};

static void cluster_audit_add_entry(struct table *table, const json_t *entry)
{
    char text[32];
    utc_format(output_number_of(entry, "time_ms") / 1000, "%Y-%m-%d %H:%M:%S", text, sizeof(text));
    table_add(table, "%s", text);
    table_add(table, "%s", output_text_of(entry, "who"));
    table_add(table, "%s", output_text_of(entry, "origin"));
    table_add(table, "%s", output_text_of(entry, "tenant"));
    table_add(table, "%s", output_text_of(entry, "method"));
    table_add(table, "%s", output_text_of(entry, "target"));
    table_add(table, "%s", output_text_of(entry, "result"));
    table_add(table, "%s", output_text_of(entry, "reason"));
    table_add(table, "%s", output_text_of(entry, "host"));
}

static const struct table_column columns[] = {{.title = "TIME (UTC)"},
                                              {.title = "USER", .least = 10},
                                              {.title = "SOURCE", .wide = true},
                                              {.title = "TENANT", .optional = true},
                                              {.title = "ACTION"},
                                              {.title = "TARGET", .optional = true, .least = 8},
                                              {.title = "RESULT"},
                                              {.title = "REASON", .optional = true, .least = 12},
                                              {.title = "HOST", .wide = true},
                                              {0}};

static int audit(const struct subcommand *command, void *values, struct error *err)
{
    const struct audit_options *o = values;
    uint64_t now = clock_realtime_ns(), since = o->since < now ? now - o->since : 0;
    json_auto_t *result = daemon_read_pages(
        &o->common, "cluster.audit",
        json_pack("{s:I}", "since_ms", (json_int_t)(since / NSEC_PER_MSEC)), "entries", err);
    if (!result)
        return -err->code;
    output_list(json_object_get(result, "entries"), &o->common, columns, cluster_audit_add_entry);
    return 0;
}

const struct subcommand cluster_audit = {
    .name = "cluster audit",
    .arguments = "",
    .summary = "Show the cluster's audit log",
    .details = "The log shows who changed what, where the request came from, and the result. It "
               "holds the last 10,000 changes and 2,000 denied attempts. Each ferryd also logs the "
               "change requests it receives from clients.",
    .examples = "# Show the last week's changes\n"
                "ferry cluster audit --since 7d\n",
    .options = options,
    OPTION_VALUES(struct audit_options, .since = 24 * 3600 * NSEC_PER_SEC),
    .act = audit,
};
