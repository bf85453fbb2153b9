// ferry cluster balance, and what ferry cluster status says about capacity and load
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text/text_list.h"
#include "base/units.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/command.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/style.h"

enum { HOSTS_SHOWN = 10 }; // in each part of the status

struct balance_options {
    struct common_options common;
    const char *refill;
    uint64_t timeout;
    bool apply;
};

// ---- the status ----

// Names the machines of a host that would stay down: the bound ones, or the others. Machines that
// follow each other share their reason.
static void balance_print_stranded(const json_t *host, bool bound)
{
    const json_t *machine, *reason = NULL;
    uint64_t named = 0, all = output_number_of(host, bound ? "bound" : "unplaced");
    size_t i;
    json_array_foreach (json_object_get(host, "stranded"), i, machine) {
        if (json_is_true(json_object_get(machine, "bound")) != bound)
            continue;
        if (reason && !json_equal(reason, json_object_get(machine, "reason")))
            printf(" (%s)", output_text(reason));
        printf("%s%s", named++ ? ", " : "", output_text_of(machine, "name"));
        reason = json_object_get(machine, "reason");
    }
    if (reason)
        printf(" (%s)", output_text(reason));
    if (all > named)
        printf(named ? " and %" PRIu64 " more" : "%" PRIu64 " of its machines", all - named);
}

static bool balance_is_needed(const json_t *host)
{
    return json_is_true(json_object_get(host, "is_needed"));
}

static void balance_print_loss(const json_t *host)
{
    if (balance_is_needed(host)) {
        printf("if %s fails, the store loses quorum: nothing can fail over, and machines with a "
               "deadline are paused\n",
               output_text_of(host, "host"));
        if (!output_number_of(host, "unplaced"))
            return;
        printf("%-10s", "");
    }
    const bool lacks_capacity = output_number_of(host, "unplaced");
    const enum style style = lacks_capacity ? STYLE_BAD : STYLE_PLAIN;
    printf("%sif %s fails, failover isn't possible for: ", style_begin(style, stdout),
           output_text_of(host, "host"));
    balance_print_stranded(host, false);
    if (lacks_capacity && output_number_of(host, "bound"))
        printf(", ");
    balance_print_stranded(host, true);
    printf("%s\n", style_end(style, stdout));
}

void cluster_print_capacity(const json_t *status)
{
    const json_t *hosts = json_object_get(status, "room"), *host;
    const char *title = "capacity";
    char names[HOSTS_SHOWN * (NAME_LIMIT + 2)] = "";
    size_t i, shown = 0, fine = 0;
    // Hosts without capacity come before those that only have bound machines.
    for (int lacks_capacity = 1; lacks_capacity >= 0; lacks_capacity--) {
        json_array_foreach (hosts, i, host) {
            if ((output_number_of(host, "unplaced") > 0) != lacks_capacity)
                continue;
            if (!lacks_capacity && !output_number_of(host, "bound") && !balance_is_needed(host)) {
                if (fine++ < HOSTS_SHOWN)
                    text_list_add(names, sizeof(names), ", ", "%s", output_text_of(host, "host"));
            } else if (shown++ < HOSTS_SHOWN) {
                printf("%-10s", title);
                balance_print_loss(host);
                title = "";
            }
        }
    }
    if (shown > HOSTS_SHOWN)
        printf("%-10sthe same applies to %zu more hosts (see --format json)\n", "",
               shown - HOSTS_SHOWN);
    if (fine > HOSTS_SHOWN)
        snprintf(names, sizeof(names), "the %zu %shosts", fine, shown ? "other " : "");
    if (fine)
        printf("%-10sif %s%s fails, all its machines can fail over\n", title,
               fine > 1 ? "one of " : "", names);
    if (json_is_true(json_object_get(json_object_get(status, "settings"), "keep_room")))
        printf("%-10sfailover capacity is reserved and can't be used to start machines\n", "");
}

// `title` starts the first line, and the others are indented as far.
static void balance_print_plan(const json_t *plan, const char *title)
{
    const int indent = (int)strlen(title);
    const json_t *one;
    char size[32];
    size_t i;
    json_array_foreach (json_object_get(plan, "moves"), i, one) {
        printf("%-*s%s: %s -> %s, because %s", indent, title, output_text_of(one, "name"),
               output_text_of(one, "from"), output_text_of(one, "to"),
               output_text_of(one, "reason"));
        if (output_number_of(one, "disk_bytes"))
            printf("; up to %s of local disk data to copy",
                   units_format_size(output_number_of(one, "disk_bytes"), size, sizeof(size)));
        putchar('\n');
        title = "";
    }
    json_array_foreach (json_object_get(plan, "overloaded"), i, one) {
        if (!output_text_of(one, "obstacle")[0])
            continue;
        printf("%-*s%s, but no migration is planned: %s\n", indent, title,
               output_text_of(one, "symptom"), output_text_of(one, "obstacle"));
        title = "";
    }
}

void cluster_print_balance(const json_t *status)
{
    const json_t *plan = json_object_get(status, "balance");
    balance_print_plan(plan, "balance   ");
    if (json_array_size(json_object_get(plan, "moves")) &&
        strcmp(output_text_of(plan, "mode"), "auto") != 0)
        printf("%-10sto apply this plan, run: ferry cluster balance --apply\n", "");
}

// ---- balance ----

static void balance_print_result(const struct balance_options *o, const json_t *plan)
{
    const bool has_moves = json_array_size(json_object_get(plan, "moves"));
    balance_print_plan(plan, "");
    if (output_text_of(plan, "refill_obstacle")[0])
        printf("%s\n", output_text_of(plan, "refill_obstacle"));
    else if (has_moves && !o->apply)
        printf("No machines were migrated. To apply this plan, pass --apply.\n");
    else if (!has_moves && strcmp(output_text_of(plan, "mode"), "off") == 0)
        printf("Load monitoring is disabled. To enable it, run: ferry cluster set --balance "
               "propose\n");
    else if (!has_moves && !json_array_size(json_object_get(plan, "overloaded")))
        printf("Nothing to migrate: no sustained CPU or memory pressure. To move machines to an "
               "empty host, use --refill HOST.\n");
}

static int balance_check_move(void *opaque, const json_t *machine, struct error *err)
{
    const json_t *move = opaque;
    if (!machine)
        return -ENOENT;
    const char *stage = output_text_of(json_object_get(machine, "migration"), "stage");
    const char *reason = output_text_of(machine, "reason");
    if (json_equal(json_object_get(machine, "host"), json_object_get(move, "to")))
        return 0;
    if (json_object_get(machine, "migrate_to") || (stage[0] && strcmp(stage, "aborted") != 0)) {
        error_set(err, EBUSY, "still migrating in the background (see `ferry vm ls`)");
        return 1;
    }
    error_set(err, EBUSY, "not migrated: %s",
              reason[0] ? reason : "the migration was canceled or its destination changed");
    return -EBUSY;
}

// Waits for all moves, even after one has failed.
static int balance_await_moves(const struct balance_options *o, json_t *moves, struct error *err)
{
    json_t *move;
    size_t i, failed = 0;
    json_array_foreach (moves, i, move) {
        struct error why = {0};
        const int r =
            daemon_await(&o->common, o->timeout ? o->timeout : DAEMON_WAIT_FOR_EVER, "vm.show",
                         json_pack("{s:s}", "name", output_text_of(move, "uuid")),
                         balance_check_move, move, &why);
        failed += r != 0;
        if (r)
            fprintf(stderr, "%s: %s\n", output_text_of(move, "name"), why.message);
        else if (o->common.format != OUTPUT_JSON)
            printf("%s is on %s\n", output_text_of(move, "name"), output_text_of(move, "to"));
        fflush(stdout);
    }
    if (failed)
        return error_set(err, EBUSY, "%zu of %zu migrations didn't complete", failed,
                         json_array_size(moves));
    return 0;
}

static int balance_run(const struct subcommand *command, void *values, struct error *err)
{
    const struct balance_options *o = values;
    json_auto_t *plan = NULL;
    int r = daemon_call(&o->common, o->apply ? "cluster.balance" : "cluster.balance_plan",
                        json_pack("{s:s*}", "refill", o->refill), &plan, err);
    if (r)
        return r;
    if (o->common.format == OUTPUT_JSON)
        output_json(plan);
    else
        balance_print_result(o, plan);
    fflush(stdout);
    return o->apply ? balance_await_moves(o, json_object_get(plan, "moves"), err) : 0;
}

static const struct option_spec balance_options[] = {
    FLAG_OPTION("apply", struct balance_options, apply,
                "Apply the plan and wait for the migrations to finish"),
    TEXT_OPTION("refill", "HOST", struct balance_options, refill,
                "Also move machines to HOST until it's as full as the others, for example after "
                "maintenance"),
    TIMEOUT_OPTION("timeout", "TIME", struct balance_options, timeout,
                   "Time to wait for each migration (default: no limit)"),
    OPTIONS_COMMON,
    {0},
};

const struct subcommand cluster_balance = {
    .name = "cluster balance",
    .arguments = "",
    .summary = "Plan and run migrations to relieve overloaded hosts",
    .details = "A machine is migrated when guests on its host have been contending for CPU or "
               "memory for a minute and another host can run it without contention. It won't be "
               "moved again for an hour. To rebalance automatically, run `ferry cluster set "
               "--balance auto`. To exclude a machine, run `ferry set NAME --balance off`.",
    .examples = "# Preview the plan\n"
                "ferry cluster balance\n"
                "# Move machines back after maintenance\n"
                "ferry cluster balance --refill host2 --apply\n",
    .options = balance_options,
    OPTION_VALUES(struct balance_options),
    .act = balance_run,
};
