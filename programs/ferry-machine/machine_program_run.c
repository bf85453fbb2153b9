#include "programs/ferry-machine/machine_program_run.h"

#include <fcntl.h>
#include <jansson.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/files/json_file.h"
#include "base/json_fields.h"
#include "base/process/run_program.h"
#include "cluster/worker/cluster_snapshots.h"
#include "host/disks/managed_disks.h"
#include "host/disks/storage_marker.h"
#include "host/machines/image_check.h"
#include "host/pools/pools.h"
#include "programs/ferry-machine/cluster_clone.h"
#include "programs/ferry-machine/machine_launch.h"
#include "programs/ferry-machine/receiver_command.h"
#include "vmm/config/machine_size.h"
#include "vmm/config/machine_spec.h"

// A parsed start request. Its strings belong to the JSON document.
struct parsed_request {
    json_t *document, *answer;
    struct start_request request;
    struct machine_lease_params lease;
    struct disk_expectation expected;
    struct grants grants; // its `devices` are the configuration
};

static const char *text_of(const json_t *object, const char *key)
{
    return json_string_value(json_object_get(object, key));
}

// Copies an optional string. Returns whether it fits.
static bool machine_program_copy_text(const json_t *object, const char *key, char *out, size_t size)
{
    const char *text = text_of(object, key);
    return snprintf(out, size, "%s", text ? text : "") < (int)size;
}

// Returns the number of strings. Entries beyond the limit are ignored, and so grant nothing.
static unsigned machine_program_read_allowed(const json_t *object, const char *key,
                                             const char *texts[GRANTS_ALLOWED_LIMIT])
{
    const json_t *list = json_object_get(object, key);
    unsigned count = 0;
    while (count < GRANTS_ALLOWED_LIMIT && json_is_string(json_array_get(list, count))) {
        texts[count] = json_string_value(json_array_get(list, count));
        count++;
    }
    return count;
}

static int machine_program_read_lease(const json_t *object, struct machine_lease_params *lease,
                                      struct error *err)
{
    const char *uuid = text_of(object, "uuid");
    *lease = (struct machine_lease_params){
        .epoch = json_field_number(object, "epoch"),
        .deadline_ns = json_field_number(object, "deadline_ns"),
        .begin_until_ns = json_field_number(object, "begin_until_ns"),
        .new_disks = (unsigned)json_field_number(object, "new_disks")};
    bool unbounded = json_field_flag(object, "unbounded");
    bool has_limit = lease->deadline_ns || (unbounded && json_object_get(object, "begin_until_ns"));
    bool complete =
        uuid && uuid_parse(uuid, &lease->uuid) == 0 && lease->epoch && has_limit &&
        text_of(object, "boot_id") &&
        machine_program_copy_text(object, "boot_id", lease->boot_id, sizeof(lease->boot_id)) &&
        machine_program_copy_text(object, "name", lease->name, sizeof(lease->name)) &&
        (!*lease->name || name_is_valid(lease->name)) &&
        machine_program_copy_text(object, "host", lease->host, sizeof(lease->host)) &&
        machine_program_copy_text(object, "trace", lease->trace, sizeof(lease->trace));
    if (!complete)
        return error_set(err, EINVAL, "the start request has no valid lease");
    if (unbounded && lease->deadline_ns)
        lease->begin_until_ns = lease->deadline_ns;
    if (unbounded)
        lease->deadline_ns = LEASE_UNBOUNDED;
    return 0;
}

static int machine_program_read_config(struct parsed_request *parsed, struct error *err)
{
    const json_t *trial = json_object_get(parsed->document, "trial");
    const json_t *config_json = json_object_get(trial ? trial : parsed->document, "description");
    const json_t *granted = json_object_get(parsed->document, "grants");
    struct grants *grants = &parsed->grants;
    // Read debug_exit first, because it decides the exit status of the errors below.
    json_auto_t *first = config_members_pick(config_json, CONFIG_DEBUG_EXIT);
    machine_config_from_json(&grants->devices, first, ORIGIN_HOST, &(struct error){0});
    int r =
        config_json ? machine_config_from_json(&grants->devices, config_json, ORIGIN_HOST, err) : 0;
    json_object_del(parsed->document, "description"); // no longer needed
    grants->config = granted ? text_of(granted, "config") : "the start request";
    grants->directory_count =
        machine_program_read_allowed(granted, "directories", grants->directories);
    grants->net_count = machine_program_read_allowed(granted, "nets", grants->nets);
    parsed->request.grants = grants;
    // In a cluster, a machine's process has its UUID as its name.
    const char *name = text_of(parsed->document, "name");
    parsed->request.name = granted || (name && !config_json) ? name : grants->devices.name;
    return r;
}

static void machine_program_on_started(void *answer, const char *name)
{
    json_object_set_new(answer, "name", json_string(name));
}

static void machine_program_read_expectation(struct parsed_request *parsed)
{
    struct disk_expectation *expected = &parsed->expected;
    disk_expectation_from_json(expected, json_object_get(parsed->document, "expected"));
    expected->machine = parsed->lease.uuid;
    if (!json_object_get(parsed->document, "receive"))
        return;
    // During an incoming migration, the source still uses the disks under the previous epoch.
    expected->is_in_use = true;
    expected->is_restored = expected->record.is_forced = false;
    expected->holder[0] = 0;
    expected->record.epoch = parsed->lease.epoch - 1;
    expected->record.list.count = 0;
}

static int machine_program_read_request(struct parsed_request *parsed, struct error *err)
{
    const json_t *document = parsed->document, *lease = json_object_get(document, "lease");
    struct start_request *request = &parsed->request;
    *request = (struct start_request){.runtime_dir = text_of(document, "runtime_dir"),
                                      .command = text_of(document, "command"),
                                      .foreground = json_field_flag(document, "foreground"),
                                      .boot_files = text_of(document, "boot_files"),
                                      .load_whole = json_field_flag(document, "load_whole"),
                                      .keep_clock = json_field_flag(document, "keep_clock"),
                                      .is_clone = json_field_flag(document, "is_clone"),
                                      .force = json_field_flag(document, "force"),
                                      .save = json_field_flag(document, "save"),
                                      .again = json_field_flag(document, "again"),
                                      .paused = json_field_flag(document, "paused"),
                                      .offline = json_field_flag(document, "offline"),
                                      .record = (int)json_field_number(document, "record"),
                                      .observer = (int)json_field_number(document, "observer"),
                                      .lease = lease ? &parsed->lease : NULL,
                                      .expected = &parsed->expected,
                                      .sandbox_off = json_field_flag(document, "sandbox_off")};
    request->timeout_ns = json_field_number(document, "timeout_ns");
    request->awaits_client = json_field_flag(document, "awaits_client");
    request->no_command = json_field_flag(document, "no_command");
    if (!request->command) {
        request->started = machine_program_on_started;
        request->opaque = parsed->answer;
    }
    if (json_object_get(document, "holder")) // newer versions send it inside of "expected"
        return error_set(err, EPROTONOSUPPORT, "ferryd is too old. Upgrade one version at a time");
    if (grants_init(&parsed->grants) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = machine_program_read_config(parsed, err);
    if (request->observer)
        fcntl(request->observer, F_SETFD, FD_CLOEXEC);
    if (!r && request->record && fcntl(request->record, F_SETFD, FD_CLOEXEC) != 0)
        r = error_set_errno(err, errno, "invalid record descriptor in the start request");
    if (r || !lease)
        return r;
    r = machine_program_read_lease(lease, &parsed->lease, err);
    machine_program_read_expectation(parsed);
    return r;
}

// ---- where the machine comes from ----

static int machine_program_start_new(struct parsed_request *parsed, struct error *err)
{
    struct machine_config *config = &parsed->grants.devices;
    bool checked = json_field_flag(parsed->document, "checked");
    int r = checked ? 0 : image_check_disks(config, err);
    if (!r)
        r = start_request_manage(config, parsed->request.lease, err);
    if (!r && !checked)
        r = machine_config_check(config, err);
    const char *memory = text_of(parsed->document, "memory_file");
    if (!r && memory)
        r = snapshot_open(&parsed->request.snapshot, memory, err);
    if (r)
        return start_failure_status(config);
    const int status = memory && parsed->request.again
                           ? machine_launch_with_command(config, &parsed->request, err)
                           : machine_launch(config, &parsed->request, err);
    if (memory)
        snapshot_close(parsed->request.snapshot);
    return status;
}

static int machine_program_try(struct parsed_request *parsed, const json_t *settings,
                               struct error *err)
{
    struct machine_config *config = &parsed->grants.devices;
    struct start_request *request = &parsed->request;
    auto_config struct machine_config predecessor = {0};
    struct machine_trial trial = {.runtime_dir = request->runtime_dir, .config = config};
    int r = machine_trial_from_json(&trial, settings, &predecessor, err);
    if (!r && trial.memory_file)
        r = snapshot_open(&request->snapshot, trial.memory_file, err);
    if (r)
        return STATUS_FAILED;
    request->trial = &trial;
    request->again = true;
    request->has_checked_disks = trial.is_managed && trial.memory_file; // as in a cluster's restore
    if (trial.is_managed && trial.memory_file)
        r = machine_size_resume(config, snapshot_config(request->snapshot), err);
    const int status = r ? STATUS_FAILED : machine_launch(config, request, err);
    request->trial = NULL;
    json_object_set_new(parsed->answer, "untried", json_string(trial.untried));
    if (trial.memory_file)
        snapshot_close(request->snapshot);
    return status;
}

static int machine_program_listen(struct receiver *receiver, json_t *answer, struct error *err)
{
    char address[sizeof(receiver->params.listen.text)];
    receiver->token = "auto";
    int status = receiver_open(receiver, err);
    if (status != STATUS_OK)
        return status;
    pid_t child = program_fork_detached();
    if (child == 0)
        _exit(receiver_run(receiver, err));
    if (child < 0) {
        error_set_errno(err, errno, "cannot start a process");
        return STATUS_FAILED;
    }
    channel_address_format(&receiver->params.listen, address, sizeof(address));
    json_object_set_new(answer, "address", json_string(address));
    json_object_set_new(answer, "token", json_string(receiver->params.token));
    return STATUS_OK;
}

static int machine_program_receive(const struct parsed_request *parsed, const json_t *settings,
                                   struct error *err)
{
    struct receiver receiver = {.listen = text_of(settings, "listen"),
                                .token = text_of(settings, "token"),
                                .insecure = json_field_flag(settings, "insecure"),
                                .tls_certificate = text_of(settings, "certificate"),
                                .tls_key = text_of(settings, "key"),
                                .tls_ca = text_of(settings, "ca"),
                                .tls_peer = text_of(settings, "peer"),
                                .new_disks = text_of(settings, "new_disks"),
                                .new_disks_size = json_field_number(settings, "disk_bytes"),
                                .snapshots_size = json_field_number(settings, "snapshot_bytes"),
                                .allow_images = json_field_flag(settings, "allow_images"),
                                .creatable_files =
                                    (uint32_t)json_field_number(settings, "creatable"),
                                .unshared_files = (uint32_t)json_field_number(settings, "unshared"),
                                .guarded_files = (uint32_t)json_field_number(settings, "guarded"),
                                .needs_variables = json_field_flag(settings, "needs_variables"),
                                .keep = json_field_flag(settings, "keep"),
                                .detach = json_field_flag(settings, "detach"),
                                .stdio = json_field_flag(settings, "stdio"),
                                .is_for_peer = json_field_flag(settings, "is_for_peer"),
                                .request = parsed->request};
    return parsed->request.command ? receiver_command_run(&receiver, err)
                                   : machine_program_listen(&receiver, parsed->answer, err);
}

// `state` is as for cluster_restore_before_start().
static int machine_program_check_disks(struct parsed_request *parsed, char state[PATH_MAX],
                                       struct error *err)
{
    struct machine_config *config = &parsed->grants.devices;
    int r = managed_disks_check(config, &parsed->expected, parsed->lease.new_disks, err);
    for (unsigned i = 0; i < config->disk_count && !r && !parsed->request.offline; i++)
        if (managed_disk_is_file(&config->disks[i]))
            r = pool_check_not_base(config->disks[i].path, true, err);
    if (r)
        return r;
    managed_disks_read_identities(config);
    return cluster_restore_before_start(config, text_of(parsed->document, "restore"), state, err);
}

static int machine_program_start(struct parsed_request *parsed, struct error *err)
{
    const json_t *document = parsed->document, *settings = json_object_get(document, "receive");
    const char *saved = text_of(document, "saved"), *snapshot = text_of(document, "snapshot");
    struct machine_config *config = &parsed->grants.devices;
    char state[PATH_MAX] = "";
    if (machine_program_read_request(parsed, err) != 0)
        return start_failure_status(config);
    if (json_object_get(document, "trial"))
        return machine_program_try(parsed, json_object_get(document, "trial"), err);
    if (saved)
        return machine_launch_saved(saved, &parsed->request, err);
    if (storage_markers_check(config, json_object_get(document, "markers"), err))
        return STATUS_FAILED;
    if (settings)
        return machine_program_receive(parsed, settings, err);
    // Only ferryd's requests say whether the machine's disks are being restored.
    bool is_ferryds = parsed->request.lease && !json_object_get(document, "grants") &&
                      !json_field_flag(document, "checked");
    if (is_ferryds && machine_program_check_disks(parsed, state, err))
        return STATUS_FAILED;
    if (is_ferryds && parsed->request.is_clone && snapshot)
        return cluster_clone_launch(snapshot, config, &parsed->request, err);
    if (*state) {
        snapshot = state;
        parsed->request.has_checked_disks = true;
    }
    return snapshot ? machine_launch_snapshot(snapshot, &parsed->request, err)
                    : machine_program_start_new(parsed, err);
}

// ---- the program ----

static json_t *machine_program_read(int fd, struct error *err)
{
    json_error_t why;
    json_t *document = json_file_read(fd, 0, &why);
    if (fd != STDIN_FILENO)
        close(fd);
    if (!document)
        error_set(err, EINVAL, "cannot parse the start request: %s", why.text);
    return document;
}

static void machine_program_answer(json_t *answer, int status, const struct error *err)
{
    json_t *text = json_string(err->message);
    json_object_set_new(answer, "code", json_integer(err->code));
    json_object_set_new(answer, "text", text ? text : json_string(strerrordesc_np(err->code)));
    json_object_set_new(answer, "status", json_integer(status));
    json_dumpf(answer, stdout, JSON_COMPACT);
}

int machine_program_run(int fd)
{
    struct error err = {0};
    json_auto_t *document = machine_program_read(fd, &err), *answer = json_object();
    struct parsed_request parsed = {.document = document, .answer = answer};
    // Not STATUS_FAILED: with debug_exit, that status would seem to come from the guest.
    int status = document ? machine_program_start(&parsed, &err) : STATUS_USAGE;
    if (!parsed.request.command)
        machine_program_answer(answer, status, &err);
    else if (err.code)
        fprintf(stderr, "ferry %s: %s\n", parsed.request.command, err.message);
    grants_free(&parsed.grants);
    return status;
}
