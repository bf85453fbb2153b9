#include "migrate/migrate_control.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/control/control_server.h"
#include "base/filter/thread_filter.h"
#include "base/json_fields.h"
#include "migrate/change_control.h"
#include "migrate/convergence.h"
#include "migrate/description.h"
#include "migrate/snapshot/snapshot.h"
#include "migrate/source.h"
#include "migrate/target.h"
#include "vmm/disks/machine_space.h"
#include "vmm/machine_hotplug.h"
#include "vmm/machine_lease.h"
#include "vmm/machine_migration.h"
#include "vmm/used_pages.h"

struct migrate_control {
    uv_loop_t *loop;
    struct machine *machine;
    struct control *control;
    struct control_service service;
    struct migrate_control_listener listener;
    struct migration_source *source; // the one under way, or the last one
    bool busy;
    struct migration_target *target;  // if this machine came from another host; else NULL
    struct snapshot_writer *snapshot; // the one under way, or the last one
    struct control_request *snapshot_request;
    struct change_control changes;
};

// ---- parameters ----

// Reads a whole number of `params`; `otherwise` if it is missing.
static int read_number(const json_t *params, const char *key, uint64_t otherwise, uint64_t least,
                       uint64_t most, uint64_t *value, struct error *err)
{
    const json_t *number = json_object_get(params, key);
    *value = otherwise;
    if (!number)
        return 0;
    json_int_t v = json_integer_value(number);
    if (!json_is_integer(number) || v < 0 || (uint64_t)v < least || (uint64_t)v > most)
        return error_set(err, EINVAL, "\"%s\" must be a number from %llu to %llu", key,
                         (unsigned long long)least, (unsigned long long)most);
    *value = (uint64_t)v;
    return 0;
}

static int read_params(const json_t *object, struct migration_params *params, struct error *err)
{
    const char *to = json_string_value(json_object_get(object, "to"));
    const char *token = json_string_value(json_object_get(object, "token"));
    uint64_t streams = 0, throttle = 0, downtime = 0;
    const uint64_t any = INT64_MAX;
    if (!to)
        return error_set(err, EINVAL, "migrate.start requires \"to\": \"tcp://HOST:PORT\"");
    if (token && strlen(token) >= sizeof(params->token))
        return error_set(err, EINVAL, "\"token\" is too long");
    snprintf(params->token, sizeof(params->token), "%s", token ? token : "");
    const char *disks = json_string_value(json_object_get(object, "disks"));
    while (disks && migrate_disks_names[params->disks] &&
           strcmp(disks, migrate_disks_names[params->disks]) != 0)
        params->disks++;
    if (!migrate_disks_names[params->disks])
        return error_set(err, EINVAL, "\"disks\" must be \"auto\", \"shared\" or \"copy\"");
    params->force_on_timeout = json_is_true(json_object_get(object, "force_on_timeout"));
    int rc = read_number(object, "downtime_ns", CONVERGENCE_DOWNTIME_LIMIT, 0, any, &downtime, err);
    if (rc == 0)
        rc = read_number(object, "downtime_limit_ns", downtime, 0, any, &params->downtime_limit_ns,
                         err);
    if (rc == 0)
        rc = read_number(object, "timeout_ns", 0, 0, any, &params->timeout_ns, err);
    if (rc == 0)
        rc = read_number(object, "stall_timeout_ns", CONVERGENCE_STALL_TIMEOUT, 0, any,
                         &params->stall_timeout_ns, err);
    if (rc == 0)
        rc = read_number(object, "bandwidth", 0, 0, any, &params->bandwidth, err);
    if (rc == 0)
        rc = read_number(object, "streams", 0, 1, MIGRATE_STREAMS_LIMIT, &streams, err);
    if (rc == 0)
        rc = read_number(object, "throttle_limit", CONVERGENCE_THROTTLE_LIMIT, 0,
                         CONVERGENCE_THROTTLE_LIMIT, &throttle, err);
    if (rc < 0)
        return rc;
    params->downtime_aim_ns = CONVERGENCE_DOWNTIME_AIM;
    params->streams = streams ? (unsigned)streams : 1;
    params->adapts_streams = !streams;
    params->throttle_limit = (unsigned)throttle;
    rc = channel_address_parse_numeric(to, &params->target, err);
    const char *host = json_string_value(json_object_get(object, "host"));
    if (host)
        snprintf(params->target.text, sizeof(params->target.text), "%s", host);
    snprintf(params->new_name, sizeof(params->new_name), "%s", json_field_text(object, "new_name"));
    return rc;
}

static int read_tls(struct control_request *request, const json_t *object,
                    struct migration_params *params, struct error *err)
{
    const json_t *tls = json_object_get(object, "tls");
    const char *name = json_string_value(json_object_get(tls, "name"));
    if (!tls && !params->target.tls)
        return 0;
    if (!tls || !params->target.tls)
        return error_set(
            err, EINVAL,
            tls ? "\"tls\" requires a tls:// destination"
                : "a tls:// destination requires \"tls\" with certificate, key and ca");
    if (name && strlen(name) >= sizeof(params->tls_name))
        return error_set(err, EINVAL, "\"tls\": \"name\" is too long");
    snprintf(params->tls_name, sizeof(params->tls_name), "%s", name ? name : "");
    const char *peer = json_string_value(json_object_get(tls, "peer"));
    if (json_object_get(tls, "peer") && (!peer || !tls_subject_text_is_valid(peer)))
        return error_set(err, EINVAL, "\"tls\": \"peer\" must be \"sha256:...\" or \"id:...\"");
    snprintf(params->tls_peer, sizeof(params->tls_peer), "%s", peer ? peer : "");
    // A guest that takes over this process would find the key here.
    if (json_object_get(tls, "key"))
        return error_set(err, EINVAL,
                         "\"tls\": this machine requires a \"signer\" instead of a private key. "
                         "Migrate it with ferry or ferryd " FERRY_VERSION);
    static const char *const keys[] = {"certificate", "signer", "ca"};
    struct tls_source sources[3];
    int rc = 0;
    for (unsigned i = 0; i < 3; i++) {
        sources[i] = (struct tls_source){.name = keys[i], .fd = -1};
        if (rc == 0)
            sources[i].fd = control_request_take_fd(request, json_object_get(tls, keys[i]), err);
        if (rc == 0 && sources[i].fd < 0)
            rc = error_prefix(err, "\"tls\": \"%s\"", keys[i]);
    }
    if (rc == 0)
        rc = tls_credentials_load_signed(&params->tls, sources[0], sources[1].fd, sources[2], err);
    for (unsigned i = 0; i < 3; i++)
        if (sources[i].fd >= 0 && (i != 1 || rc < 0))
            close(sources[i].fd);
    return rc;
}

// Takes the connector to the target, because a sandboxed machine can't connect.
static int read_connector(struct control_request *request, const json_t *object,
                          struct migration_params *params, struct error *err)
{
    const json_t *connector = json_object_get(object, "connector");
    if (!connector)
        return thread_filter_is_armed()
                   ? error_set(err, EINVAL,
                               "migrate.start requires \"connector\" because this machine is "
                               "sandboxed. Migrate it with ferry or ferryd " FERRY_VERSION)
                   : 0;
    params->connector = control_request_take_fd(request, connector, err);
    return params->connector < 0 ? error_prefix(err, "\"connector\"") : 0;
}

// Takes the socket of an optional helper. Without one, *fd remains 0.
static int read_helper(struct control_request *request, const json_t *object, const char *key,
                       int *fd, struct error *err)
{
    const json_t *helper = json_object_get(object, key);
    const int taken = helper ? control_request_take_fd(request, helper, err) : 0;
    *fd = taken < 0 ? 0 : taken;
    return taken < 0 ? error_prefix(err, "\"%s\"", key) : 0;
}

// ---- methods ----

static void on_done(void *opaque, int result, const struct error *err)
{
    struct migrate_control *mc = opaque;
    mc->busy = false;
    control_event(mc->control, "migration", migration_source_status(mc->source));
    if (mc->listener.finished)
        mc->listener.finished(mc->listener.opaque);
}

static void ask_arbiter(struct migrate_control *mc, const char *role, const uint8_t *id,
                        enum arbiter_question question)
{
    char uuid[UUID_TEXT_SIZE], text[UUID_TEXT_SIZE];
    struct uuid migration;
    memcpy(migration.bytes, id, sizeof(migration.bytes));
    control_event(mc->control, "migration.ask",
                  json_pack("{s:s, s:I, s:s, s:s, s:s}", "uuid",
                            uuid_format(&machine_config(mc->machine)->uuid, uuid), "epoch",
                            (json_int_t)machine_lease_epoch(mc->machine), "migration_id",
                            uuid_format(&migration, text), "role", role, "ask",
                            arbiter_question_name(question)));
}

static bool on_ask(void *opaque, enum arbiter_question question)
{
    struct migrate_control *mc = opaque;
    if (!control_has_subscribers(mc->control))
        return false;
    ask_arbiter(mc, "source", migration_source_id(mc->source), question);
    return true;
}

void migrate_control_ask(struct migrate_control *mc, enum arbiter_question question)
{
    ask_arbiter(mc, "target", migration_target_id(mc->target), question);
}

void migrate_control_set_target(struct migrate_control *mc, struct migration_target *target)
{
    mc->target = target;
}

_Static_assert(MIGRATE_ID_SIZE == sizeof(struct uuid), "a migration's id is a UUID");

static int read_id(const json_t *params, uint8_t id[MIGRATE_ID_SIZE], struct error *err)
{
    const char *text = json_string_value(json_object_get(params, "migration_id"));
    struct uuid migration;
    bool wrong = !text || uuid_parse(text, &migration) < 0;
    if (!wrong)
        memcpy(id, migration.bytes, sizeof(migration.bytes));
    return wrong ? error_set(err, EINVAL, "\"migration_id\" must be a UUID") : 0;
}

static void migrate_control_decide(void *opaque, struct control_request *request, json_t *params)
{
    struct migrate_control *mc = opaque;
    struct error err = {0};
    uint8_t id[MIGRATE_ID_SIZE];
    enum arbiter_question question =
        arbiter_question_parse(json_string_value(json_object_get(params, "ask")));
    int decision = arbiter_decision_parse(json_string_value(json_object_get(params, "decision")));
    int rc = read_id(params, id, &err);
    if (rc == 0 && (question == ARBITER_NOTHING || decision < 0))
        rc = error_set(&err, EINVAL,
                       "migration.decide requires \"ask\" (commit, abort or outcome) and "
                       "\"decision\" (target, source or unknown)");
    if (rc < 0) {
        control_request_fail_error(request, &err);
        return;
    }
    bool source = mc->busy && memcmp(id, migration_source_id(mc->source), sizeof(id)) == 0;
    bool target = mc->target && memcmp(id, migration_target_id(mc->target), sizeof(id)) == 0;
    if (source)
        migration_source_decide(mc->source, question, (enum arbiter_decision)decision);
    else if (target)
        migration_target_decide(mc->target, question, (enum arbiter_decision)decision);
    if (source || target)
        control_request_reply(request, json_object());
    else
        control_request_fail(request, "no-migration", "no such migration is in progress");
}

static void migrate_control_start(void *opaque, struct control_request *request, json_t *object)
{
    struct migrate_control *mc = opaque;
    struct migration_params params = {.connector = -1};
    struct error err = {0};
    const struct migration_listener listener = {on_done, on_ask, mc, mc->listener.recorder};
    int rc = 0;
    enum machine_state state = machine_state(mc->machine);
    if (mc->busy || machine_is_held(mc->machine))
        rc = error_set(&err, EBUSY, "a migration or snapshot of this machine is in progress");
    else if (state != MACHINE_RUNNING && state != MACHINE_PAUSED)
        rc = error_set(&err, EBUSY, "cannot migrate: the machine is %s", machine_state_name(state));
    else if (machine_space_reason(mc->machine)) // the writes that wait can't migrate
        rc = error_set(&err, EBUSY,
                       "cannot migrate while writes are waiting for disk space. Free up space and "
                       "retry, or discard the writes with `ferry kill` and migrate with --offline");
    else if (machine_is_in_doubt(mc->machine))
        rc = error_set(&err, EBUSY,
                       "cannot migrate: the machine may be running on the destination of an "
                       "earlier migration");
    if (rc == 0)
        rc = machine_config_check_no_shares(machine_config(mc->machine),
                                            "cannot migrate the machine", &err);
    if (rc == 0)
        rc = control_check_epoch(mc->machine, object, &err);
    if (rc == 0)
        rc = read_params(object, &params, &err);
    params.has_id = json_object_get(object, "migration_id") != NULL;
    if (rc == 0 && params.has_id)
        rc = read_id(object, params.id, &err);
    if (rc == 0)
        rc = read_connector(request, object, &params, &err);
    if (rc == 0)
        rc = read_helper(request, object, "snapshots", &params.snapshots, &err);
    if (rc == 0)
        rc = read_helper(request, object, "commands", &params.commands, &err);
    if (rc == 0)
        rc = read_helper(request, object, "boot_files", &params.boot_files, &err);
    if (rc == 0)
        rc = machine_config_set_text(
            &params.command, json_string_value(json_object_get(object, "saved_command")), &err);
    params.saved_cpus = json_field_number(object, "saved_cpus");
    params.saved_memory = json_field_number(object, "saved_memory");
    const char *options = json_string_value(json_object_get(object, "moves_command"));
    if (!options && mc->target) // a command that just arrived has no record for the caller to see
        options = migration_target_description(mc->target)->moves_command;
    if (rc == 0)
        rc = machine_config_set_text(&params.moves_command, options, &err);
    if (rc == 0)
        rc = read_tls(request, object, &params, &err);
    if (rc == 0) {
        migration_source_free(mc->source);
        mc->source = NULL;
        rc = migration_source_start(&mc->source, mc->machine, mc->loop, &params, &listener, &err);
    } else {
        migration_params_free(&params);
    }
    if (rc < 0) {
        control_request_fail_error(request, &err);
        // An earlier migration that is still under way reports its own end.
        if (!mc->busy && mc->listener.finished)
            mc->listener.finished(mc->listener.opaque);
        return;
    }
    mc->busy = true;
    control_request_reply(request, migration_source_status(mc->source));
}

static void status(void *opaque, struct control_request *request, json_t *params)
{
    struct migrate_control *mc = opaque;
    json_t *result = migrate_control_status(mc);
    // Only on request: other clients would take "completed" to mean that the machine has left.
    if (!result && json_is_true(json_object_get(params, "or_incoming")))
        result = migrate_control_incoming_status(mc);
    if (result)
        control_request_reply(request, result);
    else
        control_request_fail(request, "no-migration", "no migration found for this machine");
}

static void migrate_control_processor(void *opaque, struct control_request *request, json_t *params)
{
    struct migrate_control *mc = opaque;
    control_request_reply(request, migrate_processor_to_json(machine_cpuid(mc->machine)));
}

static void migrate_control_used_memory(void *opaque, struct control_request *request,
                                        json_t *params)
{
    const struct guest_memory *memory = machine_memory(((struct migrate_control *)opaque)->machine);
    struct page_bitmap pages;
    if (page_bitmap_init(&pages, memory) == 0 && used_pages_collect(memory, &pages) == 0)
        control_request_reply(request,
                              json_pack("{s:I}", "used_bytes",
                                        (json_int_t)(page_bitmap_count(&pages) * GUEST_PAGE_SIZE)));
    else
        control_request_fail(request, "failed", "out of memory");
    page_bitmap_free(&pages);
}

static void cancel(void *opaque, struct control_request *request, json_t *params)
{
    struct migrate_control *mc = opaque;
    struct error err = {0};
    if (!mc->busy)
        control_request_fail(request, "no-migration", "this machine isn't being migrated");
    else if (migration_source_cancel(mc->source, &err) < 0)
        control_request_fail_error(request, &err);
    else
        control_request_reply(request, json_object());
}

static void on_snapshot_done(void *opaque, const struct snapshot_result *result,
                             const struct error *err)
{
    struct migrate_control *mc = opaque;
    struct control_request *request = mc->snapshot_request;
    mc->snapshot_request = NULL;
    json_auto_t *files = json_array();
    for (unsigned i = 0; i < result->disks->count; i++)
        json_array_append_new(
            files, json_pack("{s:I, s:I, s:s}", "size", (json_int_t)result->disks->files[i].size,
                             "changed_ns", (json_int_t)result->disks->files[i].changed_ns, "point",
                             result->disks->files[i].point));
    if (err->code)
        control_request_fail_error(request, err);
    else
        control_request_reply(request,
                              json_pack("{s:I, s:I, s:b, s:O}", "bytes", (json_int_t)result->bytes,
                                        "paused_ns", (json_int_t)result->paused_ns, "running",
                                        result->was_running, "files", files));
    if (mc->listener.finished)
        mc->listener.finished(mc->listener.opaque);
    control_defer(mc->control, NULL); // last, because a waiting snapshot frees this one
}

// A replica update holds the machine only briefly, but every few seconds. So the methods that a
// held machine would reject wait for the update instead.
static const char *const wait_for_replica[] = {"snapshot",
                                               "changes.",
                                               "migrate.start",
                                               "device.add",
                                               "device.remove",
                                               "device.resize",
                                               "device.set",
                                               "cpu",
                                               "resize",
                                               "balloon",
                                               NULL};

// Takes the descriptors of the copies.
static int read_files(struct control_request *request, const json_t *files,
                      struct snapshot_disks *disks, struct error *err)
{
    const json_t *file;
    size_t i;
    json_array_foreach (files, i, file) {
        const char *path = json_string_value(json_object_get(file, "path"));
        if (!path || disks->count == SNAPSHOT_FILES_LIMIT)
            return error_set(
                err, EINVAL,
                "each entry of \"files\" must have a \"path\", and at most %d entries are allowed",
                SNAPSHOT_FILES_LIMIT);
        int fd = control_request_take_fd(request, json_object_get(file, "copy"), err);
        if (fd < 0)
            return fd;
        struct snapshot_file_copy *copy = &disks->files[disks->count++];
        *copy = (struct snapshot_file_copy){.path = strdup(path), .fd = fd, .map_fd = -1};
        if (!copy->path)
            return error_set(err, ENOMEM, "out of memory");
        // NOLINTNEXTLINE(clang-analyzer-unix.Malloc): `disks` owns the paths
        const char *since = json_string_value(json_object_get(file, "since"));
        if (!since)
            continue;
        snprintf(copy->point, sizeof(copy->point), "%s", since);
        copy->map_fd = control_request_take_fd(request, json_object_get(file, "map"), err);
        if (copy->map_fd < 0)
            return copy->map_fd;
    }
    return 0;
}

static int snapshot_check(const struct migrate_control *mc, struct error *err)
{
    if (machine_is_held(mc->machine))
        return error_set(err, EBUSY, "a migration or snapshot of this machine is in progress");
    if (change_control_check(mc->machine, err) != 0)
        return error_prefix(err, "cannot take a snapshot");
    const struct machine_config *config = machine_config(mc->machine);
    if (config->share_count)
        return error_set(err, ENOTSUP,
                         "cannot snapshot the machine while it's using shared folder '%s'. Stop it "
                         "first: ferry stop %s",
                         config->shares[0].path, config->name);
    return 0;
}

static int snapshot_check_backup(const struct migrate_control *mc, const json_t *params,
                                 struct error *err)
{
    if (json_field_number(params, "disk_count") != machine_config(mc->machine)->disk_count)
        return error_set(err, EBUSY, "a disk was added or removed");
    return change_control_check(mc->machine, err);
}

static void snapshot(void *opaque, struct control_request *request, json_t *params)
{
    struct migrate_control *mc = opaque;
    const struct snapshot_listener listener = {on_snapshot_done, mc};
    const json_t *files = json_object_get(params, "files"), *file = json_object_get(params, "file");
    struct snapshot_disks disks = {.buffer_limit = json_field_number(params, "buffer"),
                                   .is_dump =
                                       !files && json_is_true(json_object_get(params, "dump"))};
    disks.is_replica = disks.buffer_limit && json_field_flag(params, "replica");
    struct error err = {0};
    int fd = files && !file ? -1 : control_request_take_fd(request, file, &err);
    const json_t *pause_param = json_object_get(params, "gate");
    int pause_socket =
        pause_param && !err.code ? control_request_take_fd(request, pause_param, &err) : -1;
    int rc = err.code ? -err.code : read_files(request, files, &disks, &err);
    if (rc == 0 && disks.is_dump)
        rc = change_control_check(mc->machine, &err);
    else if (rc == 0)
        rc =
            disks.buffer_limit ? snapshot_check_backup(mc, params, &err) : snapshot_check(mc, &err);
    if (rc == 0 && !disks.is_dump)
        rc = machine_check_storage(mc->machine, &err);
    if (rc == 0) {
        snapshot_writer_free(mc->snapshot);
        mc->snapshot = NULL;
        rc = snapshot_start(&mc->snapshot, mc->machine, mc->loop, fd, pause_socket, &disks,
                            &listener, &err);
    } else {
        snapshot_disks_end(&disks);
        descriptor_close(&fd);
        descriptor_close(&pause_socket);
    }
    if (rc < 0) {
        control_request_fail_error(request, &err);
        return;
    }
    mc->snapshot_request = request;
    if (disks.is_replica)
        control_defer(mc->control, wait_for_replica);
}

static const struct control_method methods[] = {
    {"snapshot", snapshot},
    {"migrate.start", migrate_control_start},
    {"migrate.status", status},
    {"migrate.cancel", cancel},
    {"migrate.processor", migrate_control_processor},
    {"migrate.memory", migrate_control_used_memory},
    {"migration.decide", migrate_control_decide},
    {NULL, NULL},
};
static const char *const features[] = {"migrate",
                                       "migrate-connector",
                                       "migrate-policy",
                                       "migrate-signer",
                                       "migrate-snapshots",
                                       "migrate-stall",
                                       "snapshot",
                                       "snapshot-dump",
                                       "snapshot-files",
                                       "snapshot-layers",
                                       NULL};

// ---- life ----

int migrate_control_create(struct migrate_control **out, uv_loop_t *loop, struct machine *machine,
                           struct control *control, const struct migrate_control_listener *listener,
                           struct error *err)
{
    struct migrate_control *mc = calloc(1, sizeof(*mc));
    if (!mc)
        return error_set_errno(err, ENOMEM, "cannot initialize migration support");
    mc->loop = loop;
    mc->machine = machine;
    mc->control = control;
    mc->listener = *listener;
    mc->service = (struct control_service){.methods = methods, .features = features, .opaque = mc};
    control_add_service(control, &mc->service);
    change_control_init(&mc->changes, loop, machine, control);
    *out = mc;
    return 0;
}

json_t *migrate_control_status(const struct migrate_control *mc)
{
    return mc && mc->source ? migration_source_status(mc->source) : NULL;
}

json_t *migrate_control_incoming_status(const struct migrate_control *mc)
{
    return mc && mc->target ? migration_target_status(mc->target) : NULL;
}

bool migrate_control_is_busy(const struct migrate_control *mc)
{
    return mc && (mc->busy || mc->snapshot_request);
}

void migrate_control_machine_stopped(struct migrate_control *mc)
{
    if (mc && mc->busy)
        migration_source_abandon(mc->source);
    if (mc && mc->snapshot_request)
        snapshot_writer_cancel(mc->snapshot);
}

void migrate_control_destroy(struct migrate_control *mc)
{
    if (!mc)
        return;
    migration_source_free(mc->source);
    snapshot_writer_free(mc->snapshot);
    change_control_destroy(&mc->changes);
    if (mc->snapshot_request) // no reply was sent yet
        control_request_fail(mc->snapshot_request, "failed", "the machine stopped");
    free(mc);
}
