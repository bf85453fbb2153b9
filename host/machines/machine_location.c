#include "host/machines/machine_location.h"

#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/text/printable.h"
#include "host/machines/machine_client.h"
#include "host/machines/saved_machine.h"

// Guest access has its own timeouts, so its lookup doesn't wait long for an unresponsive process.
enum { GUEST_LOOKUP_MS = 500 };

const char *const location_state_names[] = {"here", "sending", "in-doubt", "migrated", "arriving"};

// The text comes from the machine's process, which isn't trusted.
static void location_set_host(struct machine_location *location, const char *host,
                              const char *new_name)
{
    snprintf(location->host, sizeof(location->host), "%.*s", (int)sizeof(location->host) - 1, host);
    printable_make(location->host, strlen(location->host), false);
    strcpy(location->new_name, name_is_valid(new_name) ? new_name : "");
}

static bool location_field_is(const json_t *object, const char *key, const char *value)
{
    return strcmp(json_field_text(object, key), value) == 0;
}

struct machine_location machine_location_at_exit(const json_t *end)
{
    const json_t *migration = json_object_get(end, "migration");
    struct machine_location location = {0};
    // The exit reason would mislead, because a process can be killed during the switchover.
    if (location_field_is(migration, "phase", "completed")) {
        location.state = LOCATION_MIGRATED;
        location_set_host(&location, json_field_text(migration, "target"),
                          json_field_text(migration, "new_name"));
    }
    return location;
}

struct machine_location machine_location_read(const struct runtime_dir *dir,
                                              const char *runtime_dir, const char *name)
{
    static const enum location_state states[] = {[SAVED_IN_DOUBT] = LOCATION_IN_DOUBT,
                                                 [SAVED_MIGRATED] = LOCATION_MIGRATED,
                                                 [SAVED_ARRIVING] = LOCATION_ARRIVING,
                                                 [SAVED_DAMAGED] = LOCATION_IN_DOUBT};
    if (!saved_machine_has_directory(runtime_dir, name)) {
        json_auto_t *end = runtime_dir_read_exit(dir, name);
        return machine_location_at_exit(end);
    }
    auto_free struct outgoing_record *outgoing = NULL;
    struct machine_location location = {
        .state = states[saved_migration_read_details(runtime_dir, name, &outgoing)]};
    if (outgoing)
        location_set_host(&location, outgoing->target, outgoing->new_name);
    return location;
}

int machine_location_ask(struct machine_location *location, struct control_client *client,
                         const json_t *summary, int timeout_ms, struct error *err)
{
    json_auto_t *status = NULL;
    if (json_object_get(summary, "lease")) // the cluster tracks its own machines
        return 0;
    location->has_process = true;
    location->is_offline = json_object_get(summary, "offline") != NULL;
    if (location_field_is(summary, "state", "created")) {
        location->state = LOCATION_ARRIVING; // other processes start their guest before responding
        return 0;
    }
    // Any other error means that no migration is in progress.
    if (control_client_call(client, "migrate.status", NULL, NULL, 0, timeout_ms, &status, err) ==
        -ETIMEDOUT)
        return -ETIMEDOUT;
    // A 0.4.0 process doesn't report its doubt, or update the record after a forced resume.
    const bool is_in_doubt =
        json_object_get(summary, "in_doubt") ||
        (location->state == LOCATION_IN_DOUBT && !location_field_is(summary, "state", "running"));
    const bool is_sending = status ? !json_object_get(status, "error") : location->is_offline;
    if (location_field_is(status, "phase", "completed"))
        location->state = LOCATION_MIGRATED;
    else if (is_sending)
        location->state = LOCATION_SENDING;
    else if (is_in_doubt)
        location->state = LOCATION_IN_DOUBT;
    else if (!location_field_is(summary, "state", "stopped"))
        location->state = LOCATION_HERE; // the record is written just after the guest starts
    if (status)
        location_set_host(location, json_field_text(status, "target"),
                          json_field_text(status, "new_name"));
    return 0;
}

int machine_location_admit(const struct machine_location *location, const char *name,
                           enum machine_need need, struct error *err)
{
    char host[sizeof(location->host) + sizeof("host '' under the name ''") + NAME_LIMIT];
    const bool is_name = *location->host && !strstr(location->host, "://");
    snprintf(host, sizeof(host), "%s%s%s%s%s%s", is_name ? "host '" : "",
             *location->host ? location->host : "another host", is_name ? "'" : "",
             *location->new_name ? " under the name '" : "", location->new_name,
             *location->new_name ? "'" : "");
    const enum location_state state = location->state;
    if (state == LOCATION_HERE || need == NEED_NOTHING)
        return 0;
    if (state == LOCATION_SENDING && need == NEED_GUEST && !location->is_offline)
        return 0;
    if (state == LOCATION_SENDING)
        return error_set(err, EBUSY,
                         "machine '%s' is migrating to %s. Wait for the migration to finish, or "
                         "cancel it: ferry migrate %s --cancel",
                         name, host, name);
    if (state == LOCATION_ARRIVING && location->has_process)
        return error_set(err, EBUSY,
                         "machine '%s' is still migrating to this host. Wait for the migration to "
                         "finish, or cancel it on the source",
                         name);
    if (state == LOCATION_ARRIVING)
        return error_set(
            err, EBUSY,
            "machine '%s' has incomplete disks because its migration to this host didn't finish. "
            "Retry the migration from the source, or remove this copy: ferry rm %s",
            name, name);
    if (need == NEED_NO_MIGRATION)
        return 0;
    if (state == LOCATION_IN_DOUBT)
        return error_set(
            err, EBUSY,
            "the migration of '%s' to %s was interrupted, so the machine may be running there. "
            "Check with `ferry ps -a` on the destination. If another host has the machine "
            "(running, paused or stopped), remove the local copy with `ferry rm -f %s`. If you're "
            "sure that no other host has it, run: ferry %s --force %s",
            name, host, name, location->has_process ? "resume" : "start", name);
    if (need == NEED_START)
        return error_set(err, EBUSY,
                         "machine '%s' was migrated to %s. Start it on that host. If you're sure "
                         "that no other host has the machine, you can start the outdated local "
                         "copy instead: ferry start --force %s",
                         name, host, name);
    return error_set(err, EBUSY, "'%s' is no longer on this host: it was migrated to %s", name,
                     host);
}

int machine_location_require(const char *runtime_dir, const char *name, enum machine_need need,
                             struct error *err)
{
    const int timeout_ms = need == NEED_GUEST ? GUEST_LOOKUP_MS : ACCESS_TIMEOUT_MS;
    struct control_client *client = NULL;
    json_auto_t *summary = NULL;
    struct error why = {0};
    struct runtime_dir dir;
    if (need == NEED_NOTHING)
        return 0;
    int r = runtime_dir_open(&dir, runtime_dir, err);
    if (r)
        return r;
    if (runtime_dir_may_run(&dir, name))
        r = machine_client_connect(&dir, name, timeout_ms, &client, &why);
    if (client && control_client_call(client, "query", NULL, NULL, 0, timeout_ms, &summary, &why))
        r = error_prefix(&why, "'%s'", name);
    struct machine_location location = machine_location_read(&dir, runtime_dir, name);
    if (summary)
        r = machine_location_ask(&location, client, summary, timeout_ms, &why);
    control_client_close(client);
    runtime_dir_close(&dir);
    // An unresponsive process could be in the middle of a migration.
    if (r == -ETIMEDOUT)
        return need == NEED_GUEST ? 0 : error_set(err, ETIMEDOUT, "%s", why.message);
    return machine_location_admit(&location, name, need, err);
}
