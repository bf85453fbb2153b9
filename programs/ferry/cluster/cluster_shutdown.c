// ferry cluster shutdown, stop and start: what happens to machines before their hosts shut down
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "base/text/message.h"
#include "base/text/text_list.h"
#include "host/machines/machine_client.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/text/output.h"

#define STOP_LIMIT_NS (120 * NSEC_PER_SEC)
enum { PRESS_AGAIN_MS = 5000 }; // a guest that still boots ignores its power button
// Long enough for an election. A longer wait would let the machines' deadlines pass.
enum { STORE_ANSWER_MS = 4000 };

// ---- drained voters ----

struct handover_wait {
    const char *host;
    json_t *member; // the host's member in the last status, or NULL
};

static int cluster_shutdown_check_member(void *opaque, const json_t *status, struct error *err)
{
    struct handover_wait *wait = opaque;
    if (!status)
        return DAEMON_POLL;
    json_decref(wait->member);
    wait->member =
        json_incref(json_list_find(json_object_get(status, "members"), "name", wait->host));
    return json_is_true(json_object_get(wait->member, "hands_over")) ? DAEMON_POLL : 0;
}

void cluster_await_handover(const struct common_options *common, const char *host)
{
    struct handover_wait wait = {.host = host};
    daemon_await(common, 15 * NSEC_PER_SEC, "cluster.status", json_object(),
                 cluster_shutdown_check_member, &wait, &(struct error){0});
    if (output_text_of(wait.member, "warning")[0])
        fprintf(stderr, "warning: %s\n", output_text_of(wait.member, "warning"));
    json_decref(wait.member);
}

// A guest that a user has paused has unwritten data, too. A machine that a migration or a lost
// lease holds refuses to resume.
static int cluster_shutdown_resume_guest(const char *name, bool alive, void *dir)
{
    if (alive && uuid_parse(name, &(struct uuid){0}) == 0)
        machine_client_call(dir, name, "resume", NULL, &(struct error){0});
    return 0;
}

static void cluster_shutdown_resume_guests(const struct common_options *common)
{
    struct runtime_dir dir;
    if (runtime_dir_open(&dir, common->runtime_dir, NULL) != 0)
        return;
    runtime_dir_list(&dir, cluster_shutdown_resume_guest, &dir, &(struct error){0});
    runtime_dir_close(&dir);
}

// ---- with the store ----

static bool cluster_shutdown_never_ends(const json_t *machine)
{
    return json_is_true(json_object_get(machine, "keeps_deleted_disk"));
}

// Returns -ESTALE if a machine in the answer of vm.list has the only copy of a deleted disk.
static int cluster_shutdown_refuse_kept_disks(const json_t *list, struct error *err)
{
    char names[200] = "", name[DAEMON_NAME_SIZE];
    const json_t *machine;
    size_t i;
    json_array_foreach (json_object_get(list, "machines"), i, machine)
        if (cluster_shutdown_never_ends(machine))
            text_list_add(names, sizeof(names), ", ", "%s", daemon_name_of(list, machine, name));
    if (!names[0])
        return 0;
    return error_set(err, ESTALE,
                     "refusing to shut down because some machines (%s) are still using deleted "
                     "disk files and would lose that data. Back up each machine with `ferry "
                     "backup`, then stop it with `ferry kill`",
                     names);
}

// The machines that are still on the host, or on their way to it.
struct rest {
    bool migrate;      // ignore machines that can't migrate
    unsigned failures; // consecutive calls that the store hasn't answered
};

static int cluster_shutdown_check_rest(void *opaque, const json_t *list, struct error *err)
{
    struct rest *rest = opaque;
    const json_t *machine;
    unsigned left = 0;
    size_t i;
    rest->failures = list ? 0 : rest->failures + 1;
    if (!list)
        return rest->failures < 2 ? 1 : -EAGAIN;
    char names[200] = "";
    json_array_foreach (json_object_get(list, "machines"), i, machine) {
        bool stuck = json_is_true(json_object_get(machine, "stuck"));
        if (!output_text_of(machine, "host")[0] || (rest->migrate && stuck) ||
            cluster_shutdown_never_ends(machine))
            continue;
        left++;
        text_list_add(names, sizeof(names), ", ", "%s", output_text_of(machine, "name"));
    }
    if (!left)
        return rest->migrate ? 0 : cluster_shutdown_refuse_kept_disks(list, err);
    error_set(err, EAGAIN, "waiting for %u machine%s: %s", left, left == 1 ? "" : "s", names);
    return 1;
}

// Drains the host until its next boot, and waits until that is done. With `stop`, its agent shuts
// the machines down, and they start on other hosts.
static int cluster_shutdown_leave(const struct common_options *common, const char *host, bool stop,
                                  uint64_t limit, struct error *err)
{
    struct rest rest = {.migrate = !stop};
    int r = daemon_call_for(
        common, STORE_ANSWER_MS, "cluster.drain",
        json_pack("{s:s, s:b, s:b}", "host", host, "until_boot", true, "stop", stop), NULL, err);
    return r ? r
             : daemon_await(common, limit, "vm.list",
                            json_pack("{s:s, s:i}", "host", host, "limit", 1000),
                            cluster_shutdown_check_rest, &rest, err);
}

// Waits for the last updates of this host's replicas, without which no other host can take over.
static int cluster_shutdown_check_replicas(void *host, const json_t *list, struct error *err)
{
    char names[200] = "";
    const json_t *replica;
    size_t i;
    if (!list)
        return -EAGAIN;
    json_array_foreach (json_object_get(list, "replicas"), i, replica)
        if (json_field_flag(replica, "catching_up") &&
            strcmp(json_field_text(replica, "holder"), host) == 0)
            text_list_add(names, sizeof(names), ", ", "%s", json_field_text(replica, "name"));
    if (!names[0])
        return 0;
    error_set(err, EAGAIN, "some replicas are still behind (%s)", names);
    return DAEMON_POLL;
}

static int cluster_shutdown_with_store(const struct common_options *common, bool may_migrate,
                                       struct error *err)
{
    json_auto_t *result = NULL;
    int r = daemon_call_for(common, STORE_ANSWER_MS, "cluster.status", NULL, &result, err);
    if (r)
        return r == -ETIMEDOUT ? error_set(err, ETIMEDOUT, "the store isn't responding") : r;
    const char *host = output_text_of(result, "host");
    uint64_t drain_ns = output_number_of(result, "drain_at_shutdown_ns");
    if (may_migrate && drain_ns && cluster_shutdown_leave(common, host, false, drain_ns, err))
        fprintf(stderr, "ferry cluster shutdown: some machines weren't migrated: %s\n",
                err->message);
    cluster_shutdown_resume_guests(common);
    r = cluster_shutdown_leave(common, host, true, STOP_LIMIT_NS, err);
    if (r && r != -ESTALE)
        return r;
    struct error late = {0};
    if (daemon_await(common, 0, "replica.list", json_pack("{s:s}", "live", "here"),
                     cluster_shutdown_check_replicas, strdupa(host), &late) == -ETIMEDOUT)
        message_print("warning: %s, so those machines can't restart until this host is back\n",
                      late.message);
    cluster_await_handover(common, host);
    return r;
}

// ---- without the store ----

// One round through the cluster's machines on this host.
struct guest_round {
    const struct runtime_dir *dir;
    bool presses;
    unsigned running, others;
};

// A guest that is paused at its deadline stays paused: its machine may run on another host by now.
static int cluster_shutdown_visit_guest(const char *name, bool alive, void *opaque)
{
    struct guest_round *round = opaque;
    struct error err = {0};
    struct uuid uuid;
    json_auto_t *query = NULL;
    // The machines of a cluster have their UUIDs as names.
    if (!alive || uuid_parse(name, &uuid) ||
        machine_client_call(round->dir, name, "query", &query, &err) == -ESRCH)
        return 0;
    const char *state = json_field_text(query, "state");
    if (strcmp(state, "running") == 0 && round->presses) {
        runtime_dir_note_stop_request(round->dir, name);
        machine_client_press(round->dir, name, "host-shutdown", &err);
    }
    // A process that doesn't answer, or has stopped its guest, is about to exit.
    if (!query || strcmp(state, "running") == 0 || strcmp(state, "stopped") == 0)
        round->running++;
    else
        round->others++;
    return 0;
}

// Waits until no guest runs, or it is time to press the power buttons again.
static int cluster_shutdown_await_guests(struct guest_round *round, struct error *err)
{
    struct retry retry = retry_begin(PRESS_AGAIN_MS, 200);
    int r = 0;
    while (!r && round->running && retry_pause(&retry)) {
        *round = (struct guest_round){.dir = round->dir};
        r = runtime_dir_list(round->dir, cluster_shutdown_visit_guest, round, err);
    }
    return r;
}

// Presses the power buttons until no guest is still running. `cause` says why the cluster hasn't
// done that. Returns the cause if there are no guests.
static int cluster_shutdown_without_store(const struct common_options *common,
                                          const struct runtime_dir *dir, const struct error *cause,
                                          struct error *err)
{
    const uint64_t end = clock_monotonic_ns() + STOP_LIMIT_NS;
    struct guest_round round = {.dir = dir, .presses = true};
    cluster_shutdown_resume_guests(common);
    int r = runtime_dir_list(dir, cluster_shutdown_visit_guest, &round, err);
    if (!r && !round.running && !round.others) {
        *err = *cause;
        return -err->code;
    }
    message_print("warning: bypassing the cluster to shut down guests: %s\n", cause->message);
    while (!r) {
        r = cluster_shutdown_await_guests(&round, err);
        // A store that is back must learn of the shutdown, or the machines would start here again.
        if (!r && cluster_shutdown_with_store(common, false, &(struct error){0}) == 0)
            return 0;
        if (r || !round.running || clock_monotonic_ns() >= end)
            break;
        round = (struct guest_round){.dir = dir, .presses = true};
        r = runtime_dir_list(dir, cluster_shutdown_visit_guest, &round, err);
    }
    if (r || (!round.running && !round.others))
        return r;
    return error_set(
        err, EBUSY,
        "not all guests shut down (%u remaining)%s. To list the remaining guests, run: ferry ps",
        round.running + round.others, round.others ? ". Paused guests must be resumed first" : "");
}

static int cluster_shutdown_shut_down(const struct subcommand *command, void *values,
                                      struct error *err)
{
    const struct common_options *common = values;
    struct error cause = {0};
    struct runtime_dir dir;
    int r = cluster_shutdown_with_store(common, true, &cause);
    if (!r || r == -ESTALE) { // the cluster has stopped all guests
        *err = cause;
        return r;
    }
    r = runtime_dir_open(&dir, common->runtime_dir, err);
    if (r)
        return r;
    r = cluster_shutdown_without_store(common, &dir, &cause, err);
    runtime_dir_close(&dir);
    return r;
}

static const struct option_spec options[] = {OPTIONS_RUNTIME_DIR, {0}};
const struct subcommand cluster_shutdown = {
    .name = "cluster shutdown",
    .arguments = "",
    .summary = "Stop this host's machines so that they restart elsewhere",
    .details =
        "ferryd's systemd unit runs this command when the host shuts down. If `drain-at-shutdown` "
        "is set in ferryd.conf, it tries to migrate them first, "
        "and if the store isn't responding, it shuts down the guests directly. The host accepts "
        "machines again after a reboot or `ferry cluster undrain`.\n\n"
        "If you're powering off every host, run `ferry cluster stop` first.",
    .options = options,
    .act = cluster_shutdown_shut_down,
};

// ---- the whole cluster ----

static int cluster_shutdown_change_all(const struct common_options *common, const char *method,
                                       struct error *err)
{
    for (;;) {
        json_auto_t *result = NULL;
        int r = daemon_call(common, method, NULL, &result, err);
        if (r || !output_number_of(result, "hosts_left"))
            return r;
    }
}

struct cluster_stop_options {
    struct common_options common;
    uint64_t timeout;
};

// Waits for the hosts whose agents work. Other hosts can't report that their machines have stopped.
static int cluster_shutdown_check_hosts(void *opaque, const json_t *list, struct error *err)
{
    const json_t *host, *unmanaged = NULL;
    struct error kept = {0};
    size_t i;
    if (!list)
        return 1;
    json_array_foreach (json_object_get(list, "hosts"), i, host) {
        if (!output_number_of(host, "machines"))
            continue;
        if (strcmp(output_text_of(host, "state"), "drained") == 0) {
            json_auto_t *machines = NULL;
            daemon_call(
                opaque, "vm.list",
                json_pack("{s:O, s:i}", "host", json_object_get(host, "name"), "limit", 1000),
                &machines, err);
            const int r = cluster_shutdown_check_rest(&(struct rest){0}, machines, err);
            if (r)
                error_prefix(err, "host '%s'", output_text_of(host, "name"));
            if (r > 0)
                return r;
            kept = r ? *err : kept;
            continue;
        }
        unmanaged = host;
    }
    *err = kept;
    return unmanaged
               ? error_set(err, EBUSY,
                           "host '%s' is %s and may still be running machines. Run `ferry cluster "
                           "shutdown` on that host. Machines on the other hosts were stopped",
                           output_text_of(unmanaged, "name"), output_text_of(unmanaged, "state"))
               : -kept.code;
}

static int cluster_shutdown_stop_all(const struct subcommand *command, void *values,
                                     struct error *err)
{
    const struct cluster_stop_options *o = values;
    int r = cluster_shutdown_change_all(&o->common, "cluster.stop", err);
    if (!r)
        r = daemon_await(&o->common, o->timeout, "cluster.hosts", json_object(),
                         cluster_shutdown_check_hosts, values, err);
    if (!r)
        printf("All machines are shut down. They will restart when the hosts boot or when you run "
               "`ferry cluster start`.\n");
    return r;
}

static const struct option_spec stop_options[] = {
    TIMEOUT_OPTION("timeout", "TIME", struct cluster_stop_options, timeout,
                   "Time to wait (default: 10m)"),
    OPTIONS_RUNTIME_DIR,
    {0},
};

const struct subcommand cluster_stop = {
    .name = "cluster stop",
    .arguments = "",
    .summary = "Shut down all machines before powering off the cluster",
    .details = "Run this command on any one host, for example when a UPS reports a power failure. "
               "Machines don't migrate or fail over, and they restart when the hosts boot.",
    .examples = "# Shut down all machines, waiting up to 5 minutes\n"
                "ferry cluster stop --timeout 5m\n",
    .options = stop_options,
    OPTION_VALUES(struct cluster_stop_options, .timeout = 600 * NSEC_PER_SEC),
    .act = cluster_shutdown_stop_all,
};

static int cluster_shutdown_start_all(const struct subcommand *command, void *values,
                                      struct error *err)
{
    return cluster_shutdown_change_all(values, "cluster.start", err);
}

const struct subcommand cluster_start = {
    .name = "cluster start",
    .arguments = "",
    .summary = "Undo `ferry cluster stop` without rebooting the hosts",
    .options = options,
    .act = cluster_shutdown_start_all,
};
