// ferry cluster: status, hosts, drain, undrain, remove; the table of all its commands
#include <fnmatch.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/text/phrases.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/style.h"

struct drain_options {
    struct common_options common;
    uint64_t timeout;
    uint64_t forward_ns; // UINT64_MAX: not given
    bool wait;
};

enum { STUCK_POLLS = 20 }; // consecutive polls without progress after which a drain gives up

// ---- status, hosts ----

static void print_voters(const json_t *status)
{
    uint64_t may_fail = output_number_of(status, "may_fail"),
             voters = output_number_of(status, "voters"), down = 0;
    const json_t *member;
    size_t i;
    printf("store     %" PRIu64 " voter%s (", voters, voters == 1 ? "" : "s");
    const char *between = "";
    json_array_foreach (json_object_get(status, "members"), i, member) {
        const char *role = output_text_of(member, "role");
        if (strcmp(role, "voter") != 0 && strcmp(role, "leader") != 0)
            continue;
        bool alive = !json_is_false(json_object_get(member, "alive"));
        printf("%s%s%s", between, output_text_of(member, "name"), alive ? "" : " is down");
        down += !alive;
        between = ", ";
    }
    if (json_field_flag(status, "on_confirmations"))
        printf("): not responding\n");
    else if (may_fail == 1)
        printf("): tolerates 1%s failure\n", down ? " more" : "");
    else if (may_fail)
        printf("): tolerates %" PRIu64 "%s failures\n", may_fail, down ? " more" : "");
    else if (voters == 1)
        printf("): losing it would stop the cluster and its machines\n");
    else if (down)
        printf("): one more failure would stop the cluster and its machines\n");
    else
        printf("): a single failure would stop the cluster and its machines; use one or three "
               "voters\n");
    json_array_foreach (json_object_get(status, "members"), i, member) {
        const char *role = output_text_of(member, "role");
        if (strcmp(role, "voter") != 0 && strcmp(role, "leader") != 0)
            printf("          %s: %s\n", output_text_of(member, "name"), role);
    }
    json_array_foreach (json_object_get(status, "members"), i, member) {
        const json_t *problem;
        size_t k;
        json_array_foreach (json_object_get(member, "problems"), k, problem)
            printf("          %s%s: %s%s\n", style_begin(STYLE_BAD, stdout),
                   output_text_of(member, "name"), output_text(problem),
                   style_end(STYLE_BAD, stdout));
    }
    uint64_t clients = output_number_of(status, "client_hosts");
    if (clients)
        printf("          plus %" PRIu64 " client host%s using the store remotely\n", clients,
               clients == 1 ? "" : "s");
}

static void print_hold(const json_t *status)
{
    const json_t *name;
    size_t i;
    printf("held      restored from backup: machines won't start until every original host reports "
           "in or is declared dead\n");
    json_array_foreach (json_object_get(status, "unreported"), i, name)
        printf("          waiting for %s\n", output_text(name));
}

static void print_copies(const json_t *status)
{
    const json_t *copy;
    size_t i;
    json_array_foreach (json_object_get(status, "copies"), i, copy)
        printf("          %srejected a duplicate of %s: %s is running from a copy of its disk%s\n",
               style_begin(STYLE_BAD, stdout), output_text_of(copy, "host"),
               output_text_of(copy, "address"), style_end(STYLE_BAD, stdout));
}

static void cluster_print_status(const json_t *result)
{
    const json_t *settings = json_object_get(result, "settings");
    printf("cluster   %s\n", output_text_of(settings, "cluster"));
    uint64_t all = output_number_of(result, "hosts"),
             alive = output_number_of(result, "hosts_alive");
    enum style style = alive < all ? STYLE_BAD : STYLE_PLAIN;
    printf("hosts     %" PRIu64 " total, %s%" PRIu64 " alive%s\n", all, style_begin(style, stdout),
           alive, style_end(style, stdout));
    print_copies(result);
    printf("machines  %" PRIu64 " total, %" PRIu64 " running", output_number_of(result, "machines"),
           output_number_of(result, "machines_running"));
    if (output_number_of(result, "machines_pending"))
        printf(", %s%" PRIu64 " without a host%s (`ferry vm ls`)", style_begin(STYLE_BAD, stdout),
               output_number_of(result, "machines_pending"), style_end(STYLE_BAD, stdout));
    if (output_number_of(result, "machines_deleted"))
        printf("; %" PRIu64 " deleted, with cleanup pending on lost hosts (`ferry vm ls --all`)",
               output_number_of(result, "machines_deleted"));
    putchar('\n');
    if (output_number_of(result, "migrations") || output_number_of(result, "migrations_waiting"))
        printf("migrating %" PRIu64 " in progress, %" PRIu64 " queued (`ferry vm ls`)\n",
               output_number_of(result, "migrations"),
               output_number_of(result, "migrations_waiting"));
    printf("manager   %s\n", output_text_of(result, "manager"));
    print_voters(result);
    cluster_print_capacity(result);
    cluster_print_balance(result);
    if (json_field_flag(settings, "held"))
        print_hold(result);
    printf("lease     %.1f s, an isolated host stops its HA machines after %.1f s\n",
           (double)output_number_of(settings, "lease_ns") / 1e9,
           (double)output_number_of(settings, "deadline_ns") / 1e9);
    if (output_number_of(settings, "next_lease_ns"))
        printf("          changing to %.1f s and %.1f s once all hosts are ready\n",
               (double)output_number_of(settings, "next_lease_ns") / 1e9,
               (double)output_number_of(settings, "next_deadline_ns") / 1e9);
    if (json_field_flag(result, "on_confirmations"))
        printf("failsafe  %sactive: machines on '%s' keep running as long as all other hosts "
               "respond%s; this status may be stale\n",
               style_begin(STYLE_BAD, stdout), output_text_of(result, "host"),
               style_end(STYLE_BAD, stdout));
    else if (json_field_flag(settings, "failsafe"))
        printf("failsafe  on: machines survive a store outage as long as all hosts can reach each "
               "other\n");
    const json_t *warning;
    size_t i;
    json_array_foreach (json_object_get(result, "warnings"), i, warning)
        printf("warning   %s%s%s\n", style_begin(STYLE_BAD, stdout), json_string_value(warning),
               style_end(STYLE_BAD, stdout));
}

// Whether scripts should raise an alert: something is down, or waits for an operator.
static bool is_degraded(const json_t *result)
{
    const json_t *member;
    size_t i;
    json_array_foreach (json_object_get(result, "members"), i, member) {
        if (json_array_size(json_object_get(member, "problems")))
            return true;
    }
    return output_number_of(result, "hosts_alive") < output_number_of(result, "hosts") ||
           output_number_of(result, "voters_alive") < output_number_of(result, "voters") ||
           json_field_flag(result, "on_confirmations") ||
           json_array_size(json_object_get(result, "warnings")) ||
           json_field_flag(json_object_get(result, "settings"), "held");
}

static int status_command(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    json_t *result = NULL;
    int r = daemon_call(common, "cluster.status", NULL, &result, err);
    if (r)
        return r;
    int status = is_degraded(result) ? STATUS_DEGRADED : STATUS_OK;
    output_answer(result, common->format, cluster_print_status);
    return status;
}

static const struct subcommand cluster_status = {
    .name = "cluster status",
    .arguments = "",
    .summary = "Show the cluster's status",
    .details = "Exits with status 3 if a voter is down, the cluster is on hold after a restore, or "
               "there are warnings, such as a machine, host or backup schedule that is stuck or in "
               "an unknown state.",
    .options = options_common,
    .act = status_command,
};

static const struct option_spec hosts_options[] = {OPTIONS_WIDE, OPTIONS_COMMON, {0}};

// Adds the free space of a pool, or that it can't be used.
static void format_space(const json_t *pool, char *out, size_t size)
{
    char free[32];
    if (json_object_get(pool, "error"))
        text_list_add(out, size, " ", "(error: %s)", output_text_of(pool, "error"));
    else if (json_object_get(pool, "free"))
        text_list_add(out, size, " ", "(%s free)",
                      units_format_size(output_number_of(pool, "free"), free, sizeof(free)));
}

// Writes what machines can require of a host: labels, pools, networks and the CPU level.
static const char *format_has(const json_t *host, char *out, size_t size)
{
    static const char *const lists[] = {"labels", "pools", "nets"};
    const json_t *one;
    size_t k;
    out[0] = 0;
    if (output_number_of(host, "cpu_level"))
        snprintf(out, size, "cpu=x86-64-v%" PRIu64, output_number_of(host, "cpu_level"));
    for (size_t i = 0; i < sizeof(lists) / sizeof(lists[0]); i++)
        json_array_foreach (json_object_get(host, lists[i]), k, one) {
            const char *name = json_is_string(one) ? output_text(one) : output_text_of(one, "name");
            if (k)
                text_list_add(out, size, ",", "%s", name);
            else
                text_list_add(out, size, " ", "%s=%s", lists[i], name);
            format_space(one, out, size);
        }
    return out;
}

static const struct table_column host_columns[] = {
    {.title = "NAME", .least = 8},
    {.title = "STATE", .is_state = true},
    {.title = "STORE", .optional = true},
    {.title = "CPUS", .right = true, .optional = true},
    {.title = "MEMORY", .right = true, .optional = true},
    {.title = "USED", .right = true, .optional = true},
    {.title = "MACHINES", .right = true, .optional = true},
    {.title = "VERSION", .wide = true},
    {.title = "ADDRESS", .wide = true},
    {.title = "RESOURCES", .wide = true},
    {.title = "PROBLEM", .optional = true},
    {0},
};

// A host's resources are hidden from tenants, and unknown until the host has started. A witness
// runs no machines.
static void add_capacity(struct table *table, const json_t *host)
{
    if (!output_number_of(host, "memory")) {
        for (int i = 0; i < 4; i++)
            table_add(table, "%s", "");
        return;
    }
    table_add(table, "%" PRIu64, output_number_of(host, "cpus"));
    table_add_size(table, output_number_of(host, "memory"));
    table_add_size(table, output_number_of(host, "memory_used"));
    table_add(table, "%" PRIu64, output_number_of(host, "machines"));
}

static void cluster_add_host(struct table *table, const json_t *host)
{
    char has[1000];
    table_add(table, "%s", output_text_of(host, "name"));
    const char *state = output_text_of(host, "state");
    const bool is_draining = strcmp(state, "drained") == 0 && output_number_of(host, "machines");
    table_add(table, "%s", is_draining ? "draining" : state);
    table_add(table, "%s", output_text_of(host, "role"));
    add_capacity(table, host);
    table_add(table, "%s", output_text_of(host, "version"));
    table_add(table, "%s", output_text_of(host, "address"));
    table_add(table, "%s", format_has(host, has, sizeof(has)));
    const char *reason = output_text_of(host, "verdict_reason");
    if (reason[0])
        table_add(table, "%s: %s", output_text_of(host, "verdict"), reason);
    else
        table_add(table, "%s", output_text_of(host, "problem"));
}

static const struct subcommand cluster_hosts = {
    .name = "cluster hosts",
    .arguments = "",
    .summary = "List hosts and their resources",
    .options = hosts_options,
    .calls = &(const struct method_command){.method = "cluster.hosts",
                                            .list = "hosts",
                                            .columns = host_columns,
                                            .add_row = cluster_add_host},
};

// ---- drain, undrain ----

static const struct option_spec drain_options[] = {
    FLAG_OPTION("wait", struct drain_options, wait,
                "Wait until the host is empty or no more machines can migrate", .letter = 'w'),
    TIMEOUT_OPTION("timeout", "TIME", struct drain_options, timeout,
                   "Time to wait (default: no limit)", .implies = "wait"),
    DURATION_OPTION(
        "forward-for", "TIME", struct drain_options, forward_ns,
        "How long to keep forwarding connections and ports to migrated machines (default: 10m)"),
    OPTIONS_COMMON,
    {0},
};

// The state of `drain --wait`.
struct emptying {
    const char *host;
    unsigned left, stuck; // machines on the host, and how many of them can't leave
    unsigned still;       // consecutive polls at which no machine could leave
    json_t *last;         // the last list of machines
};

// Says why a machine waits, if its host can't be asked or its migration has failed, and the last
// list didn't say so.
static void cluster_print_obstacle(const json_t *machine, const json_t *last)
{
    const char *reason = output_text_of(machine, "verdict_reason");
    const json_t *before =
        json_list_find(json_object_get(last, "machines"), "uuid", output_text_of(machine, "uuid"));
    if (strcmp(output_text_of(machine, "verdict"), "unknown") == 0 &&
        strcmp(output_text_of(before, "verdict_reason"), reason) != 0)
        fprintf(stderr, "%s: cannot migrate yet: %s (see `ferry cluster status`)\n",
                output_text_of(machine, "name"), reason);
    const char *failure = output_text_of(machine, "reason");
    const bool is_routine = fnmatch(PHRASE_MIGRATING " to '*'", failure, 0) == 0;
    if (before && *failure && !is_routine &&
        strcmp(output_text_of(machine, "state"), "running") == 0 &&
        strcmp(output_text_of(before, "reason"), failure) != 0)
        fprintf(stderr, "%s: %s\n", output_text_of(machine, "name"), failure);
}

// A lost machine without a deadline stays until an operator declares it dead.
static bool cluster_machine_is_lost(const json_t *machine)
{
    return strcmp(output_text_of(machine, "state"), "lost") == 0 &&
           strcmp(output_text_of(machine, "verdict"), "stuck") == 0;
}

static int cluster_check_rest(void *opaque, const json_t *list, struct error *err)
{
    struct emptying *emptying = opaque;
    const json_t *machine;
    size_t i;
    if (!list)
        return 1;
    emptying->left = emptying->stuck = 0;
    json_array_foreach (json_object_get(list, "machines"), i, machine) {
        emptying->left++;
        emptying->stuck += json_field_flag(machine, "stuck") || cluster_machine_is_lost(machine);
        cluster_print_obstacle(machine, emptying->last);
    }
    json_decref(emptying->last);
    emptying->last = json_incref((json_t *)(uintptr_t)list);
    // Wait a short time, because a migration that ends may free resources.
    emptying->still = emptying->stuck == emptying->left ? emptying->still + 1 : 0;
    if (!emptying->left)
        return 0;
    error_set(err, EBUSY, "%u machine%s on '%s'%s", emptying->left,
              emptying->left == 1 ? " is still" : "s are still", emptying->host,
              emptying->still < STUCK_POLLS ? "" : " and can't be migrated");
    if (!emptying->still)
        return 1;
    return emptying->still < STUCK_POLLS ? DAEMON_POLL : -EBUSY;
}

static void print_rest(const struct emptying *emptying)
{
    const json_t *machine;
    size_t i;
    json_array_foreach (json_object_get(emptying->last, "machines"), i, machine) {
        const char *why =
            output_text_of(machine, cluster_machine_is_lost(machine) ? "verdict_reason" : "waits");
        why = *why ? why : output_text_of(machine, "verdict_reason");
        const char *name = output_text_of(machine, "name");
        const char *reason = output_text_of(machine, "reason");
        fprintf(stderr, "%s: %s\n", name, *why ? why : "not migrated yet");
        if (*reason && !strstr(why, reason) && !cluster_machine_is_lost(machine))
            fprintf(stderr, "%s: %s\n", name, reason);
    }
}

static int await_empty(const struct drain_options *o, const char *host, struct error *err)
{
    struct emptying emptying = {.host = host};
    int r = daemon_await(&o->common, o->timeout ? o->timeout : DAEMON_WAIT_FOR_EVER, "vm.list",
                         json_pack("{s:s, s:i}", "host", host, "limit", 1000), cluster_check_rest,
                         &emptying, err);
    if (r)
        print_rest(&emptying);
    json_decref(emptying.last);
    return r == -ETIMEDOUT ? error_prefix(err, "timed out waiting for host '%s' to drain", host)
                           : r;
}

// The drain's operation names the machines that have left the host by a reboot.
static void cluster_print_reboots(const struct drain_options *o, const json_t *result)
{
    json_auto_t *operation = NULL;
    daemon_call(&o->common, "operation.show",
                json_pack("{s:s}", "id", output_text_of(result, "operation")), &operation,
                &(struct error){0});
    if (strcmp(output_text_of(operation, "state"), "done") == 0 &&
        output_text_of(operation, "message")[0])
        fprintf(stderr, "warning: %s\n", output_text_of(operation, "message"));
}

// No rate is measured before a copy has begun. Holes aren't sent, so this is an upper limit.
static void cluster_print_copies(uint64_t bytes)
{
    const uint64_t per_minute = UINT64_C(60) * 110 * 1000 * 1000; // what 1 Gbit/s carries
    char size[32];
    uint64_t minutes = (bytes + per_minute - 1) / per_minute;
    printf("local disks will be copied too: up to %s (%" PRIu64 " minute%s at 1 Gbit/s)\n",
           units_format_size(bytes, size, sizeof(size)), minutes, minutes == 1 ? "" : "s");
    fflush(stdout);
}

static int drain(const struct subcommand *command, void *values, struct error *err)
{
    const struct drain_options *o = values;
    const char *host = o->common.arguments[0];
    json_auto_t *result = NULL;
    json_t *params = json_pack("{s:s}", "host", host);
    if (o->forward_ns != UINT64_MAX)
        json_field_set_number(params, "forward_ns", o->forward_ns);
    int r = daemon_call(&o->common, "cluster.drain", params, &result, err);
    uint64_t disks = output_number_of(result, "disk_bytes");
    if (!r && o->common.format == OUTPUT_JSON)
        output_json(result);
    else if (disks)
        cluster_print_copies(disks);
    if (!r && o->wait)
        r = await_empty(o, host, err);
    if (!r && o->wait)
        cluster_print_reboots(o, result);
    if (!r)
        cluster_await_handover(&o->common, host);
    return r;
}

static const struct subcommand cluster_drain = {
    .name = "cluster drain",
    .arguments = "HOST",
    .summary = "Migrate all machines off a host and stop scheduling to it",
    .details = "Machines migrate two at a time, and disks in local pools are copied even if their "
               "machine is stopped. To see which machines remain and why, run `ferry vm ls`. With "
               "--wait, the command returns once the host is empty, or fails and explains why the "
               "rest can't migrate. Machines that were started with `ferry run` aren't part of the "
               "cluster, so they stay on the host.\n\n"
               "The host also hands off store leadership, along with its vote if it's the only "
               "voter. A warning is printed if the store still depends on the host.",
    .examples = "# Empty a host before maintenance\n"
                "ferry cluster drain host1 --wait\n",
    .options = drain_options,
    OPTION_VALUES(struct drain_options, .forward_ns = UINT64_MAX),
    .act = drain,
};

static const struct subcommand cluster_undrain = {
    .name = "cluster undrain",
    .arguments = "HOST",
    .summary = "Allow machines to start on a drained host",
    .examples = "# Return a host to service\n"
                "ferry cluster undrain host1\n",
    .calls = &(const struct method_command){.method = "cluster.undrain"},
};

static const struct subcommand cluster_revoke_lease = {
    .name = "cluster revoke-lease",
    .arguments = "HOST",
    .summary = "Fail over machines from an unmanaged or unresponsive host",
    .details = "When a host loses ferryd or the store, its machines keep running but can't be "
               "managed. If you can't repair the host, use this command to stop them and restart "
               "them on other hosts. Machines that can't start elsewhere are left running, and the "
               "host keeps all its machines if ferryd recovers before the host is fenced.",
    .examples = "# Restart an unresponsive host's machines elsewhere\n"
                "ferry cluster revoke-lease host2\n",
    .calls = &(const struct method_command){.method = "cluster.revoke-lease"},
};

static const struct subcommand cluster_remove = {
    .name = "cluster remove",
    .arguments = "HOST",
    .summary = "Remove a dead host from the cluster and its store",
    .details = "Use this command for permanently lost hosts. If a new host joins under the same "
               "name, it replaces the dead one automatically.",
    .examples = "# Remove a dead host\n"
                "ferry cluster remove host2\n",
    .calls = &(const struct method_command){.method = "cluster.remove"},
};

static void cluster_print_left(const json_t *result)
{
    printf("This host left the cluster, and ferryd is shutting down. Restart ferryd before joining "
           "a cluster.\n");
}

static const struct subcommand cluster_leave = {
    .name = "cluster leave",
    .arguments = "",
    .summary = "Remove this host from its cluster",
    .details = "Drain the host first. ferryd exits when the host leaves, and once you restart it, "
               "the host can join any cluster or rejoin this one under a different name.",
    .calls = &(const struct method_command){"cluster.leave", .print = cluster_print_left},
};

static const struct subcommand cluster_set = {
    .name = "cluster set",
    .arguments = "",
    .summary = "Change cluster settings",
    .details =
        "In failsafe mode (the default), machines keep running during a store outage as long as "
        "their host is acknowledged by every other host that could take them over.\n\n"
        "Longer lease times reduce load on the store but delay failover when a host is lost. New "
        "times are rolled out in two steps without stopping machines; use `ferry cluster status` "
        "to see when the change is complete.",
    .examples = "# Balance load automatically\n"
                "ferry cluster set --balance auto\n",
    .calls = &(const struct method_command){.method = "cluster.set"},
};

static const struct subcommand *const subcommands[] = {
    &cluster_init,
    &cluster_join,
    &cluster_token,
    &cluster_status,
    &cluster_hosts,
    &cluster_storage,
    &cluster_adopt_storage,
    &cluster_drain,
    &cluster_undrain,
    &cluster_balance,
    &cluster_revoke_lease,
    &cluster_shutdown,
    &cluster_stop,
    &cluster_start,
    &cluster_remove,
    &cluster_leave,
    &cluster_voter,
    &cluster_backup,
    &cluster_restore,
    &cluster_release,
    &cluster_client_certificate,
    &cluster_clients,
    &cluster_client_revoke,
    &cluster_tenant,
    &cluster_audit,
    &cluster_declare_dead,
    &cluster_set,
    &command_usage,
    &command_api,
    &command_store,
    NULL,
};

const struct subcommand command_cluster = {
    .name = "cluster",
    .arguments = "COMMAND ...",
    .summary = "Create and manage a cluster of hosts",
    .examples = "# Create a cluster on this host\n"
                "ferry cluster init\n"
                "# Check its health\n"
                "ferry cluster status\n"
                "# Drain a host for maintenance\n"
                "ferry cluster drain host2 --wait\n",
    .group = subcommands,
};
