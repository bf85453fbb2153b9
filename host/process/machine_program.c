#include "host/process/machine_program.h"

#include <jansson.h>
#include <stdio.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "base/files/json_file.h"
#include "base/json_fields.h"
#include "base/options.h"
#include "host/make/cluster_snapshots.h"
#include "host/process/image_check.h"
#include "host/process/machine_launch.h"
#include "host/process/receiver.h"

static const char *text_of(const json_t *object, const char *key)
{
    return json_string_value(json_object_get(object, key));
}

// Copies a text that may be missing. Returns whether it fits.
static bool machine_program_copy_text(const json_t *object, const char *key, char *out, size_t size)
{
    const char *text = text_of(object, key);
    return snprintf(out, size, "%s", text ? text : "") < (int)size;
}

static int machine_program_read_lease(const json_t *object, struct machine_lease_params *lease,
                                      struct error *err)
{
    const char *uuid = text_of(object, "uuid");
    *lease = (struct machine_lease_params){.epoch = json_field_number(object, "epoch"),
                                           .deadline_ns = json_field_number(object, "deadline_ns"),
                                           .keep_ns = LEASE_KEEP_DEFAULT,
                                           .new_disks =
                                               (unsigned)json_field_number(object, "new_disks")};
    bool complete =
        uuid && uuid_parse(uuid, &lease->uuid) == 0 && lease->epoch && lease->deadline_ns &&
        text_of(object, "boot_id") &&
        machine_program_copy_text(object, "boot_id", lease->boot_id, sizeof(lease->boot_id)) &&
        machine_program_copy_text(object, "name", lease->name, sizeof(lease->name)) &&
        name_is_valid(lease->name) &&
        machine_program_copy_text(object, "host", lease->host, sizeof(lease->host)) &&
        machine_program_copy_text(object, "trace", lease->trace, sizeof(lease->trace));
    if (!complete)
        return error_set(err, EINVAL, "the start request has no valid lease");
    if (json_is_true(json_object_get(object, "unbounded"))) {
        lease->begin_until_ns = lease->deadline_ns;
        lease->deadline_ns = LEASE_UNBOUNDED;
    }
    return 0;
}

static int start_new(struct machine_config *config, struct start_request *request,
                     struct error *err)
{
    int r = image_check_disks(config, err);
    if (!r)
        r = machine_launch_manage(config, request->lease, err);
    if (!r)
        r = machine_config_check(config, err);
    return r ? STATUS_FAILED : machine_launch(config, request, err);
}

static int start_receiver(const json_t *place, const struct start_request *request, json_t *answer,
                          struct error *err)
{
    struct receiver receiver = {.listen = text_of(place, "listen"),
                                .token = "auto",
                                .tls_certificate = text_of(place, "certificate"),
                                .tls_key = text_of(place, "key"),
                                .tls_ca = text_of(place, "ca"),
                                .tls_peer = text_of(place, "peer"),
                                .new_disks_size = json_field_number(place, "disk_bytes"),
                                .request = *request};
    char address[sizeof(receiver.params.listen.text)];
    int status = receiver_open(&receiver, err);
    if (status != STATUS_OK)
        return status;
    pid_t child = receiver_fork();
    if (child == 0)
        _exit(receiver_run(&receiver, err));
    if (child < 0) {
        error_set_errno(err, errno, "starting a process");
        return STATUS_FAILED;
    }
    channel_address_format(&receiver.params.listen, address, sizeof(address));
    json_object_set_new(answer, "address", json_string(address));
    json_object_set_new(answer, "token", json_string(receiver.params.token));
    return STATUS_OK;
}

static int machine_program_start_saved(const json_t *document, struct error *err)
{
    struct start_request request = {.sandbox_off =
                                        json_is_true(json_object_get(document, "sandbox_off"))};
    prctl(PR_SET_NAME, "ferry"); // as PROGRAM_SELF, it would be called "exe"
    return machine_launch_saved(text_of(document, "saved"), &request, err);
}

static int machine_program_start(json_t *document, json_t *answer, struct error *err)
{
    struct machine_lease_params lease;
    struct grants grants;
    struct start_request request = {.runtime_dir = text_of(document, "runtime_dir"),
                                    .grants = &grants,
                                    .force = json_is_true(json_object_get(document, "force")),
                                    .offline = json_is_true(json_object_get(document, "offline")),
                                    .lease = &lease,
                                    .holder = text_of(document, "holder")};
    const char *snapshot = text_of(document, "snapshot");
    const json_t *place = json_object_get(document, "receive");
    int r = grants_init(&grants) ? error_set(err, ENOMEM, "out of memory") : 0;
    if (!r)
        r = machine_program_read_lease(json_object_get(document, "lease"), &lease, err);
    if (!r)
        r = machine_config_from_json(&grants.devices, json_object_get(document, "description"),
                                     err);
    char state[PATH_MAX] = "";
    if (!r && !place)
        r = cluster_restore_before_start(&grants.devices, text_of(document, "restore"), state, err);
    if (r)
        return STATUS_FAILED;
    if (*state)
        snapshot = state;
    json_object_del(document, "description"); // the machine's process doesn't need it any more
    grants.config = "the start request";
    // In a cluster, a machine's process has its UUID as name.
    request.name = grants.devices.name;
    return place      ? start_receiver(place, &request, answer, err)
           : snapshot ? machine_launch_snapshot(snapshot, &request, err)
                      : start_new(&grants.devices, &request, err);
}

int machine_program_run(void)
{
    struct error err = {0};
    json_error_t why;
    json_t *document = json_file_read(STDIN_FILENO, 0, &why), *answer = json_object();
    int status = STATUS_FAILED;
    if (text_of(document, "saved"))
        status = machine_program_start_saved(document, &err);
    else if (document)
        status = machine_program_start(document, answer, &err);
    else
        error_set(&err, EINVAL, "the start request can't be read: %s", why.text);
    json_object_set_new(answer, "code", json_integer(err.code));
    json_object_set_new(answer, "text", json_string(err.message));
    if (json_file_write(STDOUT_FILENO, answer) != 0)
        status = STATUS_FAILED;
    return status;
}
