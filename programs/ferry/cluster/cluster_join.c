// ferry cluster init, join and restore
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/cluster/etcd_options.h"
#include "programs/ferry/command.h"
#include "programs/ferry/text/output.h"

struct join_options {
    struct common_options common;
    uint64_t timeout;
    const char *token; // from --token-file
    struct etcd_location etcd;
};

static int cluster_join_take_answer(void *opaque, const json_t *answer, struct error *err)
{
    (void)err; // daemon_await() reports the last error
    *(json_t **)opaque = json_incref((json_t *)(uintptr_t)answer);
    return answer ? 0 : 1;
}

// Repeats the call until it succeeds or the time is up. A ferryd that has just become a member
// answers only when there is a leader.
static int call_until(const struct join_options *o, const char *method, json_t *params,
                      json_t **result, struct error *err)
{
    return daemon_await(&o->common, o->timeout, method, params, cluster_join_take_answer, result,
                        err);
}

// A host reports its resources shortly after its state. A witness has none.
static bool is_ready(const json_t *host)
{
    const char *state = output_text_of(host, "state");
    return (strcmp(state, "alive") == 0 || strcmp(state, "drained") == 0) &&
           (output_number_of(host, "memory") ||
            strcmp(output_text_of(host, "role"), "witness") == 0);
}

static int check_here(void *opaque, const json_t *result, struct error *err)
{
    const json_t *host;
    size_t i;
    json_array_foreach (json_object_get(result, "hosts"), i, host) {
        if (strcmp(output_text_of(host, "name"), opaque) == 0 && is_ready(host))
            return 0;
    }
    if (result)
        error_set(err, EAGAIN, "the host isn't reported as alive");
    return 1;
}

// Waits until this host is listed in its cluster, so that the next command sees it. `*status`
// receives the cluster's status.
static int await_here(const struct join_options *o, json_t **status, struct error *err)
{
    int r = call_until(o, "cluster.status", json_object(), status, err);
    if (r)
        return r;
    char *name = (char *)(uintptr_t)output_text_of(*status, "host");
    r = daemon_await(&o->common, o->timeout, "cluster.hosts", json_object(), check_here, name, err);
    return r ? error_prefix(err,
                            "this host joined the cluster but isn't ready yet (see the ferryd log)")
             : 0;
}

static void cluster_print_joined(const json_t *status)
{
    printf("This host is now a member of cluster %s.\n",
           output_text_of(json_object_get(status, "settings"), "cluster"));
}

static void cluster_print_restored(const json_t *status)
{
    printf("The cluster was restored and is on hold. Make sure none of the original hosts are "
           "running machines, then rejoin them, or use `ferry cluster declare-dead` or `ferry "
           "cluster release`.\n");
}

// ---- init ----

static const struct option_spec init_options[] = {
    TIMEOUT_OPTION("timeout", "TIME", struct join_options, timeout,
                   "Time to wait for the first leader (default: 60s)"),
    ETCD_OPTIONS(struct join_options, etcd),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

// Calls cluster.init or cluster.restore, and adds where the new cluster keeps its data. Takes
// ownership of `params`.
static int cluster_join_create(const struct join_options *o, const char *method, json_t *params,
                               json_t **result, struct error *err)
{
    json_t *etcd;
    int r = etcd_location_read(&o->etcd, &etcd, err);
    if (etcd)
        json_object_set_new(params, "etcd", etcd);
    if (!r)
        r = daemon_call(&o->common, method, json_incref(params), result, err);
    json_decref(params);
    return r;
}

// The cluster exists, so a missing token is not an error.
static void print_next_steps(const struct join_options *o, const char *cluster)
{
    struct error err = {0};
    json_auto_t *token = NULL;
    printf("This host is the first member of cluster %s.\n", cluster);
    if (call_until(o, "cluster.token", json_object(), &token, &err) == 0) {
        printf("To add a host, start ferryd on it and run this command there within an hour:\n\n"
               "  ");
        cluster_print_join(token);
        printf(
            "\n"
            "For each additional host, generate a new join command with `ferry cluster token`.\n");
    } else {
        printf("To add a host, generate a join command with `ferry cluster token`.\n");
    }
}

static int init(const struct subcommand *command, void *values, struct error *err)
{
    const struct join_options *o = values;
    json_auto_t *result = NULL, *there = NULL;
    int r = cluster_join_create(o, "cluster.init", json_copy(o->common.params), &result, err);
    if (!r && json_object_get(result, "prepared")) {
        // The store exists now. Write the cluster's settings into it.
        json_decref(result);
        result = NULL;
        r = call_until(o, "cluster.init", json_copy(o->common.params), &result, err);
    }
    if (!r)
        r = await_here(o, &there, err);
    if (!r && o->common.format == OUTPUT_JSON)
        output_json(result);
    else if (!r)
        print_next_steps(o, output_text_of(result, "cluster"));
    return r;
}

const struct subcommand cluster_init = {
    .name = "cluster init",
    .arguments = "",
    .summary = "Create a cluster with this host as its first member",
    .details = "The local ferryd creates the store if needed, then generates the cluster CA and "
               "its own certificate (see docs/reference/cluster.md). Lease times are rejected if "
               "they could let a machine run on two hosts.",
    .examples = "# Create a cluster with the default settings\n"
                "ferry cluster init\n",
    .options = init_options,
    OPTION_VALUES(struct join_options),
    .calls = &(const struct method_command){.method = "cluster.init"},
    .act = init,
};

// ---- join ----

static const struct option_spec join_options[] = {
    TIMEOUT_OPTION("timeout", "TIME", struct join_options, timeout,
                   "Time to wait for this host to register (default: 60s)"),
    MEMBER_CALL_OPTION("token-file", "FILE", options_read_secret, struct join_options, token,
                       "Read the token from FILE; the argument is then just HOST:PORT"),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static int join(const struct subcommand *command, void *values, struct error *err)
{
    const struct join_options *o = values;
    json_t *status = NULL;
    if (o->token) {
        const char *address = o->common.arguments[0];
        if (strchr(o->token, '@') || strchr(address, '@'))
            return options_usage_error(command, "with --token-file, the file must contain only the "
                                                "token, and the argument must be HOST:PORT");
        json_object_set_new(o->common.params, "token", json_sprintf("%s@%s", o->token, address));
    }
    int r = daemon_call(&o->common, "cluster.join", json_incref(o->common.params), NULL, err);
    if (!r)
        r = await_here(o, &status, err);
    if (!r)
        output_answer(status, o->common.format, cluster_print_joined);
    return r;
}

const struct subcommand cluster_join = {
    .name = "cluster join",
    .arguments = "TOKEN@HOST:PORT",
    .first_secret = 1,
    .summary = "Add this host to a cluster",
    .details = "To get the full join command, run `ferry cluster token` on an existing host. "
               "HOST:PORT is that host's client address. The local ferryd uses the token to verify "
               "the cluster's identity, then generates a key and obtains a certificate. If the "
               "join is interrupted, you can retry with the same token.\n\n"
               "Roles:\n"
               "member   Replicates the store, and votes if that results in an odd number of "
               "voters (up to seven)\n"
               "learner  Replicates the store, but never becomes a voter automatically\n"
               "client   Queries the members instead of replicating the store; suits most hosts in "
               "a large cluster\n"
               "witness  Votes but runs no machines, so a two-host cluster can lose either host\n"
               "auto     Joins as a member if there are fewer than nine, otherwise as a client",
    .examples = "# Join with a token from `ferry cluster token`\n"
                "ferry cluster join TOKEN@10.0.0.1:7001\n",
    .options = join_options,
    OPTION_VALUES(struct join_options),
    .calls = &(const struct method_command){.method = "cluster.join"},
    .act = join,
};

// ---- restore, release ----

static const struct option_spec restore_options[] = {
    TIMEOUT_OPTION("timeout", "TIME", struct join_options, timeout,
                   "Time to wait for the new cluster (default: 60s)"),
    ETCD_OPTIONS(struct join_options, etcd),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static int cluster_join_restore(const struct subcommand *command, void *values, struct error *err)
{
    const struct join_options *o = values;
    const char *file = o->common.arguments[0];
    char path[PATH_MAX];
    json_t *status = NULL;
    if (!realpath(file, path))
        return error_set_errno(err, errno, "cannot open backup '%s'", file);
    int r = cluster_join_create(o, "cluster.restore", json_pack("{s:s}", "file", path), NULL, err);
    if (!r)
        r = call_until(o, "cluster.status", json_object(), &status, err);
    if (!r)
        output_answer(status, o->common.format, cluster_print_restored);
    return r;
}

const struct subcommand cluster_restore = {
    .name = "cluster restore",
    .arguments = "FILE",
    .summary = "Create a new cluster from a backup",
    .details =
        "This host becomes the first member, and the old cluster's other hosts must then "
        "rejoin. Each host must start with an empty ferryd --data directory. Machines don't start "
        "until all hosts have rejoined or been declared dead with `ferry cluster "
        "declare-dead`, or until you run `ferry cluster release`.",
    .examples = "# Rebuild a cluster from a backup\n"
                "ferry cluster restore cluster.backup\n",
    .options = restore_options,
    OPTION_VALUES(struct join_options),
    .act = cluster_join_restore,
};
