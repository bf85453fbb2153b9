// ferry cluster: status, hosts, drain, undrain, remove; the table of all its commands
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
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
        printf("): the store doesn't answer\n");
    else if (may_fail == 1)
        printf("): any one%s may fail\n", down ? " more" : "");
    else if (may_fail)
        printf("): any %" PRIu64 "%s may fail\n", may_fail, down ? " more" : "");
    else if (voters == 1)
        printf("): its loss stops everything, running machines included\n");
    else if (down)
        printf("): the loss of one more stops everything, running machines included\n");
    else
        printf("): the loss of one stops everything, running machines included; use one or three "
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
        printf("          and %" PRIu64 " client host%s, which use%s the store remotely\n", clients,
               clients == 1 ? "" : "s", clients == 1 ? "s" : "");
}

static void print_hold(const json_t *status)
{
    const json_t *name;
    size_t i;
    printf("held      restored from a backup: machines start when each host of the old cluster has "
           "reported or is declared dead\n");
    json_array_foreach (json_object_get(status, "unreported"), i, name)
        printf("          %s: not yet\n", output_text(name));
}

static void print_copies(const json_t *status)
{
    const json_t *copy;
    size_t i;
    json_array_foreach (json_object_get(status, "copies"), i, copy)
        printf("          %s%s exists twice: %s has a copy of its disk and was refused%s\n",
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
    printf("hosts     %" PRIu64 ", %s%" PRIu64 " alive%s\n", all, style_begin(style, stdout), alive,
           style_end(style, stdout));
    print_copies(result);
    printf("machines  %" PRIu64 ", %" PRIu64 " running", output_number_of(result, "machines"),
           output_number_of(result, "machines_running"));
    if (output_number_of(result, "machines_pending"))
        printf(", %s%" PRIu64 " without a host%s (`ferry vm ls`)", style_begin(STYLE_BAD, stdout),
               output_number_of(result, "machines_pending"), style_end(STYLE_BAD, stdout));
    if (output_number_of(result, "machines_deleted"))
        printf("; %" PRIu64 " deleted, with cleanup pending on lost hosts (`ferry vm ls --all`)",
               output_number_of(result, "machines_deleted"));
    putchar('\n');
    if (output_number_of(result, "migrations") || output_number_of(result, "migrations_waiting"))
        printf("migrating %" PRIu64 " under way, %" PRIu64 " waiting (`ferry vm ls`)\n",
               output_number_of(result, "migrations"),
               output_number_of(result, "migrations_waiting"));
    printf("manager   %s\n", output_text_of(result, "manager"));
    print_voters(result);
    cluster_print_capacity(result);
    cluster_print_balance(result);
    if (json_field_flag(settings, "held"))
        print_hold(result);
    printf("lease     %.1f s, machines stop after %.1f s\n",
           (double)output_number_of(settings, "lease_ns") / 1e9,
           (double)output_number_of(settings, "deadline_ns") / 1e9);
    if (output_number_of(settings, "next_lease_ns"))
        printf(
            "          changing to %.1f s and %.1f s, when all hosts have taken the first step\n",
            (double)output_number_of(settings, "next_lease_ns") / 1e9,
            (double)output_number_of(settings, "next_deadline_ns") / 1e9);
    if (json_field_flag(result, "on_confirmations"))
        printf("failsafe  %sthe machines of '%s' run on confirmations of all other hosts%s; this "
               "status may be old\n",
               style_begin(STYLE_BAD, stdout), output_text_of(result, "host"),
               style_end(STYLE_BAD, stdout));
    else if (json_field_flag(settings, "failsafe"))
        printf("failsafe  on: without the store, machines continue while all hosts confirm each "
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
    .summary = "shows the state of the cluster",
    .details =
        "Exit status: 3 if there is a warning, as for each machine, host and backup schedule that "
        "is "
        "stuck or\nunknown. Also 3 if a voter is down, or the cluster is held after a restore.",
    .options = options_common,
    .act = status_command,
};

static const struct option_spec hosts_options[] = {OPTIONS_WIDE, OPTIONS_COMMON, {0}};

// Adds the free space of a pool, or that it can't be used.
static void format_space(const json_t *pool, char *out, size_t size)
{
    char free[32];
    if (json_object_get(pool, "error"))
        text_list_add(out, size, " ", "(fails: %s)", output_text_of(pool, "error"));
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
    {.title = "HAS", .wide = true},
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
    table_add(table, "%s", output_text_of(host, "state"));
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
    .summary = "lists the hosts and their resources",
    .options = hosts_options,
    .calls = &(const struct method_command){.method = "cluster.hosts",
                                            .list = "hosts",
                                            .columns = host_columns,
                                            .add_row = cluster_add_host},
};

// ---- drain, undrain ----

static const struct option_spec drain_options[] = {
    FLAG_OPTION("wait", struct drain_options, wait,
                "wait until the host is empty, or no remaining machine can migrate", .letter = 'w'),
    TIMEOUT_OPTION("timeout", "TIME", struct drain_options, timeout, "how long to wait (no limit)",
                   .implies = "wait"),
    DURATION_OPTION(
        "forward-for", "TIME", struct drain_options, forward_ns,
        "how long the host forwards connections and ports to a machine that has left (10m)"),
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
        fprintf(stderr, "%s: it can't leave yet: %s (see `ferry cluster status`)\n",
                output_text_of(machine, "name"), reason);
    const char *failure = output_text_of(machine, "reason");
    if (before && *failure && strcmp(output_text_of(machine, "state"), "running") == 0 &&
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
    error_set(err, EBUSY, "%u machine%s on '%s' %s", emptying->left,
              emptying->left == 1 ? " is still" : "s are still", emptying->host,
              emptying->still < STUCK_POLLS ? "after the timeout" : "and can't leave");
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
    return r == -ETIMEDOUT ? error_prefix(err, "host '%s' isn't known to be empty", host) : r;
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
    printf("its machines take their disks along: up to %s, which takes up to %" PRIu64
           " minute%s at 1 Gbit/s\n",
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
    .summary = "migrates all machines away from a host, and starts none there",
    .details = "Two machines migrate at a time. `ferry vm ls` shows which are left, and why. With "
               "--wait the command\n"
               "returns when the host is empty, or fails with the reasons if the remaining "
               "machines can't migrate. Disks in local pools are\n"
               "copied, including those of stopped machines. The host hands the store's leadership "
               "over, and its vote if it is\n"
               "the only voter. The command warns if the store can't do without the host.",
    .options = drain_options,
    OPTION_VALUES(struct drain_options, .forward_ns = UINT64_MAX),
    .act = drain,
};

static const struct subcommand cluster_undrain = {
    .name = "cluster undrain",
    .arguments = "HOST",
    .summary = "allows machines to start on a host again",
    .calls = &(const struct method_command){.method = "cluster.undrain"},
};

static const struct subcommand cluster_revoke_lease = {
    .name = "cluster revoke-lease",
    .arguments = "HOST",
    .summary = "takes the machines away from a host that is unmanaged or silent",
    .details =
        "Machines keep running without ferryd or the store, but can't be managed. If the host "
        "can't be repaired, this command makes\n"
        "them stop and reboot on other hosts. Machines that can't start elsewhere keep "
        "running. If ferryd comes\n"
        "back before the host is fenced, the host keeps its machines.",
    .calls = &(const struct method_command){.method = "cluster.revoke-lease"},
};

static const struct subcommand cluster_remove = {
    .name = "cluster remove",
    .arguments = "HOST",
    .summary = "removes a dead host from the cluster and from the store's members",
    .details = "Use this command for hosts that won't come back. A new host with the same name "
               "replaces a dead host\n"
               "automatically.",
    .calls = &(const struct method_command){.method = "cluster.remove"},
};

static void cluster_print_left(const json_t *result)
{
    printf("This host has left its cluster, and ferryd exits. Start ferryd again to join a "
           "cluster.\n");
}

static const struct subcommand cluster_leave = {
    .name = "cluster leave",
    .arguments = "",
    .summary = "removes this host from its cluster",
    .details = "Drain the host first. Its ferryd exits. After ferryd is started again, the host "
               "can join any cluster,\n"
               "including the same cluster under another name.",
    .calls = &(const struct method_command){"cluster.leave", .print = cluster_print_left},
};

static const struct subcommand cluster_set = {
    .name = "cluster set",
    .arguments = "",
    .summary = "changes settings of the cluster",
    .details = "In the failsafe mode, which is the default, machines continue without the store as "
               "long as every\n"
               "other host that could take them over confirms their host.\n\n"
               "Longer lease times put less load on the store, but a lost host's machines restart "
               "later. The cluster\n"
               "changes the times in two steps while machines run; `ferry cluster status` shows "
               "when it has finished.",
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
    .examples = "ferry cluster init\n"
                "ferry cluster status\n"
                "ferry cluster drain host2 --wait\n",
    .group = subcommands,
};
