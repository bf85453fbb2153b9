// ferry vm ls, show and explain, and the migration of a cluster's machine.
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/text/message.h"
#include "cluster/records/records.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster_net.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/cluster/vm_replica.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/guest/stop_signals.h"
#include "programs/ferry/snapshots/disk_export.h"
#include "programs/ferry/text/migration_progress.h"
#include "programs/ferry/text/output.h"

// ---- ls, show ----

enum { PAGE = 1000 }; // machines in one answer

static const struct option_spec list_options[] = {
    FLAG_OPTION("all", struct vm_options, all,
                "Include deleted machines awaiting cleanup on a lost host", .letter = 'a'),
    FLAG_OPTION("quiet", struct vm_options, quiet, "Print only machine names", .letter = 'q',
                .excludes = "format"),
    OPTIONS_WIDE,
    OPTIONS_COMMON,
    {0},
};

static const struct table_column columns[] = {
    {.title = "NAME", .least = 12},         {.title = "DESIRED"},
    {.title = "STATE", .is_state = true},   {.title = "HOST", .least = 8},
    {.title = "CPUS", .right = true},       {.title = "MEMORY", .right = true},
    {.title = "REPLICA", .optional = true}, {.title = "REASON", .optional = true, .least = 20},
    {.title = "UUID", .wide = true},        {0},
};

// The fields of a row of vm.list.
enum {
    ROW_UUID,
    ROW_TENANT,
    ROW_NAME,
    ROW_DESIRED,
    ROW_STATE,
    ROW_HOST,
    ROW_CPUS,
    ROW_MEMORY,
    ROW_WHY
};

// Prints only the name if `table` is NULL.
static void vm_add_row(struct table *table, const char *own_tenant, const json_t *replicas,
                       char *line)
{
    const char *fields[ROW_WHY + 1];
    for (int i = 0; i < ROW_WHY; i++)
        fields[i] = line ? strsep(&line, " ") : "";
    fields[ROW_WHY] = line ? line : "";
    const char *tenant = strcmp(fields[ROW_TENANT], own_tenant) == 0 ? "" : fields[ROW_TENANT];
    json_auto_t *name = json_sprintf("%s%s%s", tenant, *tenant ? "/" : "", fields[ROW_NAME]);
    if (!table)
        puts(output_text(name));
    table_add(table, "%s", output_text(name));
    for (int i = ROW_DESIRED; i <= ROW_CPUS; i++)
        table_add(table, "%s", fields[i]);
    table_add_size(table, strtoull(fields[ROW_MEMORY], NULL, 10));
    table_add(table, "%s",
              output_text_of(json_list_find(replicas, "uuid", fields[ROW_UUID]), "summary"));
    table_add(table, "%s", fields[ROW_WHY]);
    table_add(table, "%s", fields[ROW_UUID]);
}

struct vm_rows {
    char **lines;
    size_t count;
    bool is_incomplete; // out of memory
    bool has_replicas;
    char own_tenant[NAME_LIMIT + 1];
};

static void vm_collect_rows(void *opaque, json_t *answer)
{
    struct vm_rows *rows = opaque;
    snprintf(rows->own_tenant, sizeof(rows->own_tenant), "%s", output_text_of(answer, "tenant"));
    rows->has_replicas |= json_field_flag(answer, "has_replicas");
    const char *text = json_string_value(json_object_get(answer, "rows"));
    while (text && *text && !rows->is_incomplete) {
        const size_t length = strcspn(text, "\n");
        char **lines = reallocarray(rows->lines, rows->count + 1, sizeof(*lines));
        if (lines) {
            rows->lines = lines;
            lines[rows->count++] = strndup(text, length);
        }
        rows->is_incomplete = !lines || !lines[rows->count - 1];
        text += length + (text[length] == '\n');
    }
}

// Orders rows by tenant and name, which follow the UUID.
static int vm_compare_rows(const void *a, const void *b)
{
    return strverscmp(strchrnul(*(char *const *)a, ' '), strchrnul(*(char *const *)b, ' '));
}

// Asks for lines of text, which is quicker than thousands of objects.
static int vm_print_table(const struct vm_options *o, json_t *params, struct error *err)
{
    struct vm_rows rows = {0};
    json_t *for_rows = json_copy(params);
    json_object_set_new(for_rows, "rows", json_string(o->common.wide ? "wide" : "short"));
    int r = daemon_visit_pages(&o->common, "vm.list", for_rows, vm_collect_rows, &rows, err);
    if (!r && rows.is_incomplete)
        r = error_set_errno(err, ENOMEM, "cannot list the machines");
    if (!r) {
        struct table *table = o->quiet ? NULL : table_create(columns, o->common.wide);
        json_auto_t *replicas =
            table && rows.has_replicas ? vm_replica_list(&o->common, NULL) : NULL;
        if (rows.count)
            qsort(rows.lines, rows.count, sizeof(*rows.lines), vm_compare_rows);
        for (size_t i = 0; i < rows.count; i++)
            vm_add_row(table, rows.own_tenant, replicas, rows.lines[i]);
        table_print(table);
    }
    for (size_t i = 0; i < rows.count; i++)
        free(rows.lines[i]);
    free(rows.lines);
    return r;
}

static int vm_list(const struct subcommand *command, void *values, struct error *err)
{
    const struct vm_options *o = values;
    json_auto_t *params = json_pack("{s:b, s:i}", "all", o->all, "limit", PAGE);
    if (o->common.format != OUTPUT_JSON)
        return vm_print_table(o, params, err);
    // The revision is that of the first page, so that the events since then include all later
    // changes.
    json_auto_t *result =
        daemon_read_pages(&o->common, "vm.list", json_incref(params), "machines", err);
    if (!result)
        return -err->code;
    output_json(json_object_get(result, "machines"));
    return 0;
}

static const struct subcommand vm_ls = {
    .name = "vm ls",
    .arguments = "",
    .summary = "List the cluster's machines",
    .examples = "# Show additional columns\n"
                "ferry vm ls --wide\n",
    .options = list_options,
    OPTION_VALUES(struct vm_options),
    .act = vm_list,
};

static const struct subcommand vm_show = {
    .name = "vm show",
    .arguments = "NAME",
    .summary = "Show a machine's full cluster record",
    .examples = "# Print a machine's record as JSON\n"
                "ferry vm show web --format json\n",
    .calls = &(const struct method_command){.method = "vm.show"},
};

// ---- migrate ----

struct migration_watch {
    const struct vm_options *options;
    const char *name;
    struct migration_progress_display display;
    uint64_t next_ns; // when the machine may be asked again
    bool is_copying;  // its source has said so since the wait was last extended
};

static volatile sig_atomic_t interrupted;

static void vm_on_interrupt(int number)
{
    interrupted = 1;
    if (number != SIGHUP) // a closing terminal may send several
        signal(number, SIG_DFL);
}

static void vm_cancel_if_interrupted(const struct migration_watch *watch)
{
    struct error why = {0};
    if (!interrupted)
        return;
    interrupted = 0;
    if (daemon_call(&watch->options->common, "vm.cancel_migration",
                    json_pack("{s:s}", "name", watch->name), NULL, &why))
        message_print("warning: cannot cancel the migration: %s\n", why.message);
}

// Says which steps the migration has taken, and at the end its result. Neither is worth a long wait
// for a host that hangs.
static void vm_report_migration(struct migration_watch *watch, bool is_done)
{
    enum { ASK_MS = 1000, SILENT_HOST_MS = 10000 };
    json_auto_t *status = NULL;
    if (watch->options->offline || (!is_done && clock_monotonic_ns() < watch->next_ns))
        return;
    int r = daemon_call_for(&watch->options->common, ASK_MS, "vm.migration",
                            json_pack("{s:s}", "name", watch->name), &status, &(struct error){0});
    const uint64_t pause_ms = r == -ETIMEDOUT ? SILENT_HOST_MS : ASK_MS / 2;
    watch->next_ns = clock_monotonic_ns() + pause_ms * NSEC_PER_MSEC;
    const char *phase = output_text_of(status, "phase");
    watch->is_copying |= strcmp(phase, "preparing") == 0 || strcmp(phase, "rounds") == 0;
    if (is_done && strcmp(phase, "completed") == 0)
        migration_progress_print_result(stderr, watch->name, status);
    else if (strcmp(phase, "rounds") == 0)
        migration_progress_print_steps(&watch->display, status);
}

// Returns -EIO if the migration was aborted, and -ECANCELED if it ended in another way.
static int vm_check_migration(void *opaque, const json_t *operation, struct error *err)
{
    const char *state = output_text_of(operation, "state");
    if (!operation)
        return 1;
    if (strcmp(state, "done") == 0)
        return 0;
    const int code = strcmp(state, "running") == 0  ? EAGAIN
                     : strcmp(state, "failed") == 0 ? EIO
                                                    : ECANCELED;
    if (code == EAGAIN) {
        vm_cancel_if_interrupted(opaque);
        vm_report_migration(opaque, false);
    }
    error_set(err, code, "%s", output_text_of(operation, "message"));
    return code == EAGAIN ? 1 : -code;
}

// Records shorten long texts. The source's process still has the whole error, if that was the
// cause.
static void vm_complete_error(const struct vm_options *o, const char *name, struct error *err)
{
    enum { ASK_MS = 1000 };
    json_auto_t *status = NULL;
    const char *gap = strstr(err->message, MESSAGE_GAP);
    if (!gap || daemon_call_for(&o->common, ASK_MS, "vm.migration",
                                json_pack("{s:s}", "name", name), &status, &(struct error){0}))
        return;
    const char *whole = output_text_of(status, "error");
    const char *ending = gap;
    while ((gap = strstr(ending, MESSAGE_GAP)))
        ending = gap + strspn(gap, MESSAGE_GAP " ");
    if (*ending && strstr(whole, ending))
        error_set(err, err->code, "%s", whole);
}

// Reports where the machine is if its migration was aborted or is still queued.
static void vm_explain_migration(const struct vm_options *o, const char *name, const char *to,
                                 struct error *err)
{
    enum { EXPLAIN_MS = 5000 };
    json_auto_t *machine = NULL;
    if (daemon_call_for(&o->common, EXPLAIN_MS, "vm.show", json_pack("{s:s}", "name", name),
                        &machine, &(struct error){0}))
        return;
    const char *host = output_text_of(machine, "host"), *waits = output_text_of(machine, "waits");
    const char *place = host[0] ? host : output_text_of(machine, "last_host");
    if (err->code == EIO && strcmp(place, to) == 0)
        return; // it has arrived without its memory
    const char *state = output_text_of(machine, "state");
    if (err->code == EIO) {
        fprintf(stderr, "note: '%s' is still %s on '%s'\n", name, state, place);
        err->code = ECANCELED;
    } else if (waits[0]) {
        error_set(err, err->code, "it's %s on '%s', waiting %s", state, place, waits);
    }
}

// A stopped machine reports no progress, so its record has to tell.
static bool vm_copies_offline(const struct vm_options *o, const char *name)
{
    json_auto_t *machine = NULL;
    daemon_call(&o->common, "vm.show", json_pack("{s:s}", "name", name), &machine,
                &(struct error){0});
    return strcmp(output_text_of(json_object_get(machine, "migration"), "stage"), "switching") == 0;
}

// `result` is the answer to the request. Its operation keeps the outcome, whereas the machine's
// record may already show a restart or the next migration. Ctrl-C cancels the migration, and a
// second one terminates the command. Without --timeout, the wait lasts as long as the copy does.
static int vm_await_migration(const struct vm_options *o, const char *name, const json_t *result,
                              struct error *err)
{
    struct migration_watch watch = {
        .options = o, .name = name, .next_ns = clock_monotonic_ns() + NSEC_PER_SEC / 2};
    int r;
    do {
        watch.is_copying = false;
        r = daemon_await(&o->common, o->timeout, "operation.show",
                         json_pack("{s:s}", "id", output_text_of(result, "operation")),
                         vm_check_migration, &watch, err);
    } while (r == -ETIMEDOUT && !o->timeout &&
             (o->offline ? vm_copies_offline(o, name) : watch.is_copying));
    if (!r && o->common.format != OUTPUT_JSON && o->offline)
        fprintf(stderr, "%s migrated to %s\n", name, output_text_of(result, "to"));
    else if (!r && o->common.format != OUTPUT_JSON)
        vm_report_migration(&watch, true);
    if (r == -EIO)
        vm_complete_error(o, name, err);
    if (r == -EIO || r == -ETIMEDOUT)
        vm_explain_migration(o, name, output_text_of(result, "to"), err);
    if (r == -ETIMEDOUT)
        error_prefix(err, "'%s' hasn't reached '%s' yet", name,
                     o->host ? o->host : output_text_of(result, "to"));
    return r ? -err->code : 0;
}

int vm_migrate(const struct vm_options *o, const char *name, json_t *params, struct error *err)
{
    json_auto_t *machine = NULL, *result = NULL;
    int r = daemon_call(&o->common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    json_object_set_new(params, "name", json_string(name));
    if (o->host)
        json_object_set_new(params, "to", json_string(o->host));
    if (o->offline)
        json_object_set_new(params, "offline", json_true());
    if (!o->no_wait)
        stop_signals_catch(vm_on_interrupt);
    if (!r)
        r = daemon_call(&o->common, "vm.migrate", params, &result, err);
    else
        json_decref(params);
    if (r)
        return r;
    const char *state = output_text_of(machine, "state");
    if (!json_object_get(result, "to")) {
        fprintf(stderr, "note: '%s' is already on '%s' (state: %s)\n", name, o->host, state);
        output_name(name, state, o->common.format);
        return 0;
    }
    if (!o->offline)
        cluster_net_warn_of_nat(&o->common, machine);
    if (!o->offline && strcmp(state, "paused") != 0)
        state = "running";
    r = o->no_wait ? 0 : vm_await_migration(o, name, result, err);
    if (r && json_object_get(result, "pinned"))
        fprintf(stderr, "note: '%s' is pinned because %s\n", name,
                output_text_of(result, "pinned"));
    if (!r)
        output_name(name, o->no_wait ? "migrating" : state, o->common.format);
    return r;
}

// ---- explain ----

static void vm_print_explanation(const json_t *result)
{
    const char *here = output_text_of(result, "host"), *best = output_text_of(result, "best");
    const json_t *host;
    size_t i;
    printf("%s is %s%s\n", output_text_of(result, "name"),
           here[0] ? "on " : "not assigned to a host", here);
    if (best[0])
        printf("it %s %s\n", here[0] ? "could migrate to" : "would be placed on", best);
    else if (here[0] && output_text_of(result, "why_not")[0])
        printf("no other host can run it\n");
    else if (!here[0])
        printf("%s\n", output_text_of(result, "why_not"));
    if (output_text_of(result, "waits")[0])
        printf("waiting: %s\n", output_text_of(result, "waits"));
    if (output_text_of(result, "protection")[0])
        printf("it is %s\n", output_text_of(result, "protection"));
    if (json_array_size(json_object_get(result, "hosts")))
        printf("%-16s %8s  %s\n", "HOST", "SCORE", "REASON");
    json_array_foreach (json_object_get(result, "hosts"), i, host) {
        bool fits = strcmp(output_text_of(host, "reason"), "fits") == 0;
        char score[24] = "-";
        if (fits)
            snprintf(score, sizeof(score), "%" PRId64, (int64_t)output_number_of(host, "score"));
        printf("%-16s %8s  %s\n", output_text_of(host, "host"), score,
               output_text_of(host, "text"));
    }
}

static const struct subcommand vm_explain = {
    .name = "vm explain",
    .arguments = "NAME",
    .summary = "Explain which hosts can run a machine, and why",
    .examples = "# Find out which hosts can run web\n"
                "ferry vm explain web\n",
    .calls = &(const struct method_command){"vm.explain", .print = vm_print_explanation},
};

static const struct subcommand vm_disk = {
    .name = "vm disk",
    .arguments = "COMMAND ...",
    .summary = "Export a cluster machine's disk",
    .group = (const struct subcommand *const[]){&disk_export_command, NULL},
};

// Most commands are shared with local machines. Under `ferry vm`, they only find machines of the
// cluster.
static const struct subcommand *const subcommands[] = {
    &vm_create,        &vm_ls,
    &vm_explain,       &vm_declare_dead,
    &vm_show,          &command_start,
    &command_stop,     &command_restart,
    &command_kill,     &command_rm,
    &vm_delete,        &vm_migrate_command,
    &command_events,   &command_wait,
    &command_logs,     &command_console,
    &command_screen,   &command_screenshot,
    &command_type,     &command_exec,
    &command_ssh,      &command_restore,
    &command_cp,       &command_pause,
    &command_port,     &command_resume,
    &command_reset,    &command_set,
    &command_info,     &command_balloon,
    &command_stats,    &command_why,
    &command_snapshot, &command_clone,
    &command_backup,   &command_commit,
    &command_rename,   &vm_disk,
    &command_dump,     NULL,
};

const struct subcommand command_vm = {
    .name = "vm",
    .arguments = "COMMAND ...",
    .summary = "Create and list cluster machines",
    .details = "Everyday commands such as `ferry stop` and `ferry set` also work on cluster "
               "machines. If a local machine has the same name, put `vm` before the command to "
               "select the cluster's machine. Run `ferry vm --help-all` to list these commands.",
    .examples = "# Start a machine on the best host\n"
                "ferry vm create web --image debian --wait\n"
                "# See where it is running\n"
                "ferry vm ls\n",
    .group = subcommands,
    .first_unlisted = &vm_show,
    .cluster_only = true,
};
