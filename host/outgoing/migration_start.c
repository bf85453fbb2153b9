#include "host/outgoing/migration_start.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/tls/certificates.h"
#include "host/guest/command_forwarder.h"
#include "host/guest/command_record.h"
#include "host/machines/machine_client.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshot_transfer.h"
#include "vmm/config/machine_macs.h"
#include "vmm/control/migration_sockets.h"

enum { CERTIFICATE_DAYS = 7 };

static int migration_keys_make_certificate(const struct certificate_pair *ca, const char *name,
                                           struct certificate_pair *out, struct error *err)
{
    const struct certificate_subject subject = {
        .name = name, .id = name, .seconds = CERTIFICATE_DAYS * 24 * 3600};
    int r = certificate_make_request(name, out, err);
    if (r)
        return r;
    auto_free char *request = out->certificate;
    out->certificate = NULL;
    return certificate_sign(ca, request, &subject, &out->certificate, err);
}

static int migration_keys_keep(struct migration_keys *keys, unsigned index, const char *text,
                               struct error *err)
{
    keys->fds[index] = memfd_create("tls", MFD_CLOEXEC);
    if (keys->fds[index] < 0 ||
        write(keys->fds[index], text, strlen(text)) != (ssize_t)strlen(text))
        return error_set_errno(err, errno, "cannot set up TLS");
    snprintf(keys->paths[index], sizeof(keys->paths[index]), "/proc/self/fd/%d", keys->fds[index]);
    return 0;
}

// A CA for this one migration signs a certificate for each side. Nobody keeps its key.
json_t *migration_keys_create(struct migration_keys *keys, struct error *err)
{
    struct certificate_pair ca, source = {0}, target = {0};
    json_t *request = NULL;
    int r = certificate_make_ca("migration", &ca, err);
    if (r)
        return NULL;
    r = migration_keys_make_certificate(&ca, "source", &source, err);
    if (!r)
        r = migration_keys_make_certificate(&ca, "target", &target, err);
    if (!r)
        r = migration_keys_keep(keys, 0, source.certificate, err);
    if (!r)
        r = migration_keys_keep(keys, 1, source.key, err);
    if (!r)
        r = migration_keys_keep(keys, 2, ca.certificate, err);
    if (!r)
        request = json_pack("{s:s, s:s, s:s}", "ca", ca.certificate, "certificate",
                            target.certificate, "key", target.key);
    if (!r && !request)
        error_set(err, ENOMEM, "out of memory");
    certificate_pair_free(&ca);
    certificate_pair_free(&source);
    certificate_pair_free(&target);
    return request;
}

struct tls_files migration_keys_files(const struct migration_keys *keys)
{
    return (struct tls_files){tls_source(keys->paths[0]), tls_source(keys->paths[1]),
                              tls_source(keys->paths[2])};
}

void migration_keys_close(struct migration_keys *keys)
{
    for (unsigned i = 0; i < 3; i++)
        if (keys->fds[i] > 0)
            close(keys->fds[i]);
    *keys = (struct migration_keys){0};
}

// A guest may not have finished shrinking, in which case its saved size is smaller.
static void migration_start_add_saved_size(const struct migration_start *start, json_t *params)
{
    auto_config struct machine_config saved = {0};
    if (saved_machine_read(start->runtime_dir, start->name, &saved, &(struct error){0}) != 0)
        return;
    json_field_set_number(params, "saved_cpus", saved.cpus);
    json_field_set_number(params, "saved_memory", saved.memory);
}

int migration_start_call(struct control_client *client, const struct migration_start *start,
                         json_t *params, struct error *err)
{
    int fds[MIGRATION_FDS_LIMIT];
    unsigned fd_count = 0;
    int r = start->tls ? migration_tls_add(params, start->tls, tls_signer_start_process, fds,
                                           &fd_count, err)
                       : 0;
    if (r == 0 && start->tls && start->tls_name)
        json_object_set_new(json_object_get(params, "tls"), "name", json_string(start->tls_name));
    if (r == 0)
        r = migration_sockets_add(params, start->through, start->fallback,
                                  migration_connector_start_process, fds, &fd_count, err);
    const enum command_mobility command =
        r ? COMMAND_NONE
          : command_record_await_change(start->command, COMMAND_STARTING, COMMAND_START_MS,
                                        start->canceled);
    if (r == 0 && start->canceled && *start->canceled)
        r = error_set(err, ECANCELED, "cancelled");
    if (r == 0 && command == COMMAND_STARTING)
        r = error_set(err, EBUSY,
                      "cannot migrate '%s' until its command has started. Try again later",
                      start->name);
    json_auto_t *record = command == COMMAND_MOVES ? command_record_read(start->command) : NULL;
    json_object_set(params, "moves_command", json_object_get(record, "moves"));
    int helper = -1;
    if (r == 0 && !start->no_snapshots && saved_machine_exists(start->runtime_dir, start->name))
        r = snapshot_send_start(start->runtime_dir, start->name, &helper, err);
    if (helper >= 0)
        migration_helper_add(params, "snapshots", helper, fds, &fd_count);
    if (r == 0 && control_client_has_feature(client, "guest-program")) {
        r = command_forwarder_start(&fds[fd_count], err);
        if (r == 0)
            json_object_set_new(params, "commands", json_pack("{s:i}", "fd", (int)fd_count++));
    }
    json_object_set_new(params, "saved_command",
                        saved_command_export(start->runtime_dir, start->name));
    migration_start_add_saved_size(start, params);
    // A full disk must not keep machines on this host.
    if (r == 0 && machine_macs_retire(start->name) != 0)
        log_warning("%s: cannot write to the data directory, so a new machine with this name may "
                    "reuse the MAC address",
                    start->name);
    if (r == 0)
        r = control_client_call(client, "migrate.start", json_incref(params), fds, fd_count,
                                ACCESS_TIMEOUT_MS, NULL, err);
    json_decref(params);
    for (unsigned i = 0; i < fd_count; i++)
        close(fds[i]);
    return r;
}
