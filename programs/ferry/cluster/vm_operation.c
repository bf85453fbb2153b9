// Requests changes of a cluster's machines, and waits for their outcomes.
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/text/message.h"
#include "cluster/api/streams/daemon_client.h"
#include "host/diagnose/measure.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/cluster/vm_replica.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/status_line.h"
#include "vmm/config/machine_spec.h"

// ---- waiting ----

// After this many failed starts, assume that the next start will fail, too.
enum { FAILED_STARTS = 3 };

struct awaited {
    bool shows, begun;
    uint64_t restarts;  // the count when the wait began
    struct error shown; // the last status
    struct status_line line;
};

// Shows what the machine waits for: on a terminal in one line that changes, elsewhere in a line for
// each step, without the percentages.
static void vm_show_status(struct awaited *awaited, const struct error *status)
{
    const char *text = status->message;
    size_t step = strcspn(text, ",");
    if (!awaited->shows || strcmp(awaited->shown.message, text) == 0)
        return;
    if (!status_line_show(&awaited->line, "%s", text) &&
        strncmp(awaited->shown.message, text, step) != 0)
        fprintf(stderr, "%.*s\n", (int)step, text);
    awaited->shown = *status;
}

// A wait that may only end when a person acts is always shown, with its whole text.
static void vm_show_obstacle(struct awaited *awaited, const struct error *status)
{
    if (strcmp(awaited->shown.message, status->message) == 0)
        return;
    status_line_keep(&awaited->line);
    fprintf(stderr, "%s\n", status->message);
    awaited->shown = *status;
}

// Whether the machine keeps failing, or ferry has stopped retrying.
static bool is_hopeless(struct awaited *awaited, const json_t *machine)
{
    uint64_t restarts = output_number_of(machine, "restarts");
    if (!awaited->begun)
        awaited->restarts = restarts;
    awaited->begun = true;
    return strcmp(output_text_of(machine, "state"), "failed") == 0 &&
           restarts >= awaited->restarts + FAILED_STARTS;
}

// Returns 0 if the machine has a guest, -EIO if its start has failed for good, and otherwise 1.
static int vm_check_state(void *opaque, const json_t *machine, struct error *err)
{
    struct awaited *awaited = opaque;
    if (!machine)
        return error_is(err, "not-found") ? -ENOENT : 1;
    const char *state = output_text_of(machine, "state");
    const char *why = output_text_of(machine, "waits");
    const bool is_stuck = strcmp(output_text_of(machine, "verdict"), "stuck") == 0;
    const bool lacks_host =
        strcmp(state, "lost") == 0 || (strcmp(state, "pending") == 0 && is_stuck);
    if (lacks_host && json_object_get(machine, "replica")) // placement can't suggest the replica
        why = output_text_of(machine, "verdict_reason");
    why = why[0] ? why : output_text_of(machine, "reason");
    error_set(err, EAGAIN, "%s%s%s", state, why[0] ? ": " : "", why);
    if (why[0] && (lacks_host || json_is_true(json_object_get(machine, "stuck"))))
        vm_show_obstacle(awaited, err);
    else
        vm_show_status(awaited, err);
    bool is_given_up =
        strcmp(state, "failed") == 0 && strcmp(output_text_of(machine, "desired"), "stopped") == 0;
    if (is_given_up || is_hopeless(awaited, machine)) {
        if (why[0])
            error_set(err, EAGAIN, "%s", why);
        return -EIO;
    }
    return strcmp(state, "running") != 0 && strcmp(state, "paused") != 0;
}

int vm_await_running(const struct common_options *common, const char *name, uint64_t timeout_ns,
                     bool shows, struct error *err)
{
    struct awaited awaited = {.shows = shows};
    int r = daemon_await(common, timeout_ns, "vm.show", json_pack("{s:s}", "name", name),
                         vm_check_state, &awaited, err);
    status_line_keep(&awaited.line);
    if (r == -EIO)
        return error_prefix(err, "cannot start '%s'", name);
    return r == -ETIMEDOUT ? error_prefix(err, "timed out waiting for '%s' to start", name) : r;
}

static int vm_check_placed(void *opaque, const json_t *machine, struct error *err)
{
    if (!machine)
        return error_is(err, "not-found") ? -ENOENT : 1;
    error_set(err, EAGAIN, "%s", output_text_of(machine, "reason"));
    return !output_text_of(machine, "host")[0] &&
           strcmp(output_text_of(machine, "desired"), "running") == 0;
}

// A guest may stop, or be stopped, before the next answer.
static int vm_check_first_start(void *opaque, const json_t *machine, struct error *err)
{
    if (machine && strcmp(output_text_of(machine, "state"), "stopped") == 0 &&
        strcmp(output_text_of(machine, "desired"), "stopped") == 0)
        return json_is_true(json_object_get(machine, "has_run"))
                   ? 0
                   : error_set(err, EIO, "the machine stopped: %s",
                               output_text_of(machine, "reason"));
    int r = vm_check_state(opaque, machine, err);
    return r ? r : !json_is_true(json_object_get(machine, "has_run"));
}

int vm_await_first_start(const struct common_options *common, const char *name, bool shows,
                         struct error *err)
{
    struct awaited awaited = {.shows = shows};
    if (daemon_await(common, 0, "vm.show", json_pack("{s:s}", "name", name), vm_check_placed, NULL,
                     err))
        return error_prefix(err, "cannot find a host for '%s'", name);
    int r = daemon_await(common, 24 * 3600 * NSEC_PER_SEC, "vm.show",
                         json_pack("{s:s}", "name", name), vm_check_first_start, &awaited, err);
    status_line_keep(&awaited.line);
    return r ? error_prefix(err, "cannot start '%s'", name) : 0;
}

// ---- operations ----

struct operation_wait {
    const struct vm_options *options;
    const char *name;
    struct awaited awaited;
    bool has_cut_power;
};

// The machine says more than its operation about what it waits for. Returns -EIO if its starts
// keep failing, and otherwise 1.
static int vm_explain_wait(struct operation_wait *wait, const char *message, struct error *err)
{
    enum { ASK_MS = 3000 };
    json_auto_t *machine = NULL;
    daemon_call_for(&wait->options->common, ASK_MS, "vm.show",
                    json_pack("{s:s}", "name", wait->name), &machine, err);
    const bool is_starting = strcmp(output_text_of(machine, "desired"), "running") == 0;
    if (machine && vm_check_state(&wait->awaited, machine, err) == -EIO && is_starting)
        return -EIO;
    const bool has_reason =
        output_text_of(machine, "waits")[0] || output_text_of(machine, "reason")[0];
    if (!machine || (!has_reason && strcmp(output_text_of(machine, "state"), "running") == 0))
        error_set(err, EAGAIN, "%s", message);
    return 1;
}

static int vm_check_operation(void *opaque, const json_t *operation, struct error *err)
{
    struct operation_wait *wait = opaque;
    if (!operation)
        return error_is(err, "not-found") ? -ENOENT : 1;
    const char *state = output_text_of(operation, "state");
    const char *message = output_text_of(operation, "message");
    wait->has_cut_power = json_is_true(json_object_get(operation, "power_cut"));
    if (strcmp(state, "done") == 0) {
        status_line_keep(&wait->awaited.line);
        if (message[0])
            fprintf(stderr, "note: %s: %s\n", wait->name, message);
        return 0;
    }
    if (strcmp(state, "running") == 0)
        return vm_explain_wait(wait, message, err);
    return error_set(err, strcmp(state, "failed") == 0 ? EIO : ECANCELED, "%s", message);
}

int vm_operate(const struct vm_options *o, const char *name, const struct vm_request *request,
               bool *has_cut_power, struct error *err)
{
    json_auto_t *result = NULL;
    json_t *params = request->params ?: json_object();
    json_object_set_new(params, "name", json_string(name));
    if (o->no_trial)
        json_object_set_new(params, "no_trial", json_true());
    if (o->use_spare_capacity)
        json_object_set_new(params, "use_room", json_true());
    int r = daemon_call_for(&o->common, request->call_ms ?: DAEMON_CALL_MS, request->method, params,
                            &result, err);
    if (output_text_of(result, "untried")[0])
        fprintf(stderr, "note: %s: not covered by the trial start: %s\n", name,
                output_text_of(result, "untried"));
    if (r || o->no_wait)
        return r;
    const char *id = output_text_of(result, "operation");
    struct operation_wait wait = {.options = o, .name = name, .awaited.shows = request->shows};
    r = daemon_await(&o->common, request->wait_ns, "operation.show", json_pack("{s:s}", "id", id),
                     vm_check_operation, &wait, err);
    status_line_keep(&wait.awaited.line);
    if (has_cut_power)
        *has_cut_power = wait.has_cut_power;
    const char *verb = request->method + strlen("vm.");
    if (r == -ETIMEDOUT)
        return error_prefix(err, "the cluster is still trying to %s '%s'", verb, name);
    return r ? error_prefix(err, "cannot %s '%s'", verb, name) : 0;
}

// ---- checks ----

int vm_check_restart(const struct common_options *common, const char *name, struct error *err)
{
    enum { CHECK_MS = 90000 }; // a host needs a minute to notice that its storage hangs
    json_auto_t *result = NULL;
    const int r = daemon_call_for(common, CHECK_MS, "vm.check_restart",
                                  json_pack("{s:s}", "name", name), &result, err);
    if (r)
        return r;
    const char *obstacle = output_text_of(result, "obstacle");
    const char *untried = output_text_of(result, "untried");
    if (untried[0] && !obstacle[0])
        fprintf(stderr, "note: %s: not covered by the trial start: %s\n", name, untried);
    if (!obstacle[0])
        return 0;
    return error_set(err, EBUSY, "'%s' is running, but would fail to restart: %s", name, obstacle);
}

void vm_warn_if_no_host_fits(const struct common_options *common, const char *name)
{
    json_auto_t *result = NULL;
    daemon_call(common, "vm.explain", json_pack("{s:s}", "name", name), &result,
                &(struct error){0});
    if (!*output_text_of(result, "why_not") || *output_text_of(result, "host"))
        return;
    const bool has_details = json_array_size(json_object_get(result, "hosts")); // not for tenants
    fprintf(stderr, "warning: '%s' can't start yet (%s)%s%s\n", name,
            output_text_of(result, "why_not"),
            has_details ? ". For details, run: ferry vm explain " : "", has_details ? name : "");
}

void vm_report_protection(const struct common_options *common, const char *name, json_t *object)
{
    json_auto_t *result = NULL;
    struct error why = {0};
    if (daemon_call(common, "vm.explain", json_pack("{s:s}", "name", name), &result, &why))
        message_print("warning: cannot check whether '%s' is protected: %s\n", name, why.message);
    json_t *protection = json_object_get(result, "protection"); // ferryd 0.4.0 doesn't report it
    const json_t *violations = json_object_get(result, "violations");
    for (size_t i = 0; i < json_array_size(violations); i++)
        fprintf(stderr, "warning: %s\n", output_text(json_array_get(violations, i)));
    if (object) {
        json_object_set(object, "protected", json_object_get(result, "protected"));
        json_object_set(object, "protection", protection);
    } else if (protection) {
        fprintf(stderr, "note: '%s' is %s\n", name, output_text(protection));
    }
}

void vm_warn_of_small_disks(const struct common_options *common, const char *name)
{
    auto_spec struct machine_spec wanted = {0};
    json_auto_t *params = json_pack("{s:s}", "name", name), *machine = NULL, *live = NULL;
    struct error ignored = {0};
    daemon_call(common, "vm.show", json_incref(params), &machine, &ignored);
    machine_spec_read(&wanted, json_object_get(machine, "description"), NULL);
    for (unsigned i = 0; i < wanted.config.disk_count; i++) {
        const char *id = DISK_ID(wanted.config.disks[i].number);
        const unsigned long long size = wanted.config.disks[i].size;
        if (size && !live &&
            daemon_call(common, "vm.device.list", json_incref(params), &live, &ignored) != 0)
            return;
        const json_t *disk = json_list_find(json_object_get(live, "devices"), "id", id);
        // The guest only sees whole sectors, which are at most 4 KiB.
        if (disk && json_field_number(disk, "size_bytes") + 4096 <= size)
            fprintf(stderr,
                    "warning: '%s' started, but %s didn't grow to its new size. To retry and see "
                    "the reason, run: ferry set %s --disk %s,size=%llu\n",
                    name, id, name, id, size);
    }
}

json_t *vm_list_deleted_disks(const struct common_options *common, const char *name)
{
    enum { ASK_MS = 3000 };
    json_auto_t *answer = NULL, *texts = json_array();
    const json_t *finding;
    size_t i;
    // A machine must stay stoppable while its host or its process doesn't answer.
    daemon_call_for(common, ASK_MS, "vm.why",
                    json_pack("{s:s, s:I}", "name", name, "interval_ns", (json_int_t)WHY_GLANCE_NS),
                    &answer, &(struct error){0});
    json_array_foreach (json_object_get(answer, "findings"), i, finding)
        if (strcmp(output_text_of(finding, "kind"), "deleted-disk") == 0)
            json_array_append(texts, json_object_get(finding, "text"));
    return json_array_size(texts) ? json_incref(texts) : NULL;
}

int vm_refuse_deleted_disks(const struct common_options *common, const char *name,
                            struct error *err)
{
    json_auto_t *texts = vm_list_deleted_disks(common, name);
    if (!texts)
        return 0;
    vm_replica_suggest_recovery(common, name);
    return error_set(err, ESTALE,
                     "refusing to continue because machine '%s' would lose data. %s Save the data "
                     "with `ferry backup %s`, then run: ferry kill %s",
                     name, json_string_value(json_array_get(texts, 0)) ?: "", name, name);
}
