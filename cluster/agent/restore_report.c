#include "cluster/agent/restore_report.h"

#include <stdio.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "cluster/agent/agent_slot.h"
#include "cluster/agent/identity_note.h"
#include "cluster/agent/other_cluster.h"
#include "cluster/records/restored.h"

enum { ASK_AGAIN_SECONDS = 3, PAGE = 200, PAGES_LIMIT = 1000 };

// Afterwards, pointers into the agent's view are invalid.
static int restore_report_commit(struct agent_driver *driver, const struct change *change,
                                 struct error *err)
{
    uint64_t revision;
    if (record_client_commit(&driver->records, change, &revision, err) != CHANGE_COMMITTED ||
        record_view_apply(&driver->view, change, revision))
        return error_set(err, EAGAIN, "the store didn't confirm a change; retrying");
    return 0;
}

// ---- other clusters ----

static int restore_report_set_unasked(struct agent_driver *driver, const json_t *names,
                                      bool unasked, struct error *err)
{
    const struct settings_record *old = &driver->view.settings;
    struct change change;
    const json_t *name;
    size_t i;
    change_clear(&change);
    change_compare(&change, RECORD_SETTINGS, "", old->mod);
    struct settings_record *settings = &change_put(&change, RECORD_SETTINGS, "")->settings;
    *settings = *old;
    json_array_foreach (names, i, name) {
        if (json_is_string(name))
            restored_set_unasked(settings, json_string_value(name), unasked);
    }
    return strcmp(settings->unasked, old->unasked) == 0
               ? 0
               : restore_report_commit(driver, &change, err);
}

// Transfers ownership of a restored machine to the cluster `to`, which has listed its UUID.
static int restore_report_leave(struct agent_driver *driver, const char *uuid, const char *to,
                                struct error *err)
{
    struct machine_entry entry = {.uuid = ""};
    struct record owner;
    struct change change;
    struct uuid parsed;
    if (uuid_parse(uuid, &parsed))
        return error_set(err, EPROTO, "received an invalid machine list");
    int r = record_client_get(&driver->records, RECORD_OWNER, uuid_format(&parsed, entry.uuid),
                              &owner, err);
    if (r)
        return r;
    entry.owner = owner.value.owner;
    if (entry.owner.mod && entry.owner.restored && entry.owner.stage == OWNER_NONE) {
        log_warning(
            "machine %s migrated to '%s' after the backup was taken, so it won't start here", uuid,
            to);
        restored_leave_machine(&entry, to, driver->host, &change);
        r = restore_report_commit(driver, &change, err);
    }
    record_free(RECORD_OWNER, &owner.value);
    return r;
}

static int restore_report_ask(struct agent_driver *driver, struct other_cluster *other,
                              const char *to, struct error *err)
{
    char after[UUID_TEXT_SIZE] = "";
    for (int page = 0; page < PAGES_LIMIT && !atomic_load(&driver->thread.stop); page++) {
        json_auto_t *result = other_cluster_call(
            other, to, "vm.list",
            json_pack("{s:i, s:s*}", "limit", PAGE, "after", after[0] ? after : NULL), err);
        const json_t *machines = json_object_get(result, "machines"), *machine;
        size_t i;
        if (!result)
            return -err->code;
        if (!json_is_array(machines))
            break;
        if (!json_array_size(machines))
            return 0;
        json_array_foreach (machines, i, machine) {
            snprintf(after, sizeof(after), "%s", json_field_text(machine, "uuid"));
            if (restore_report_leave(driver, after, to, err))
                return -err->code;
        }
    }
    return error_set(err, EPROTO, "received an incomplete machine list");
}

static void restore_report_ask_all(struct agent_driver *driver, struct error *err)
{
    char names[sizeof(driver->view.settings.unasked)], to[NAME_LIMIT + 2], *rest;
    if (clock_boottime_ns() < driver->restore.ask_at)
        return;
    memcpy(names, driver->view.settings.unasked, sizeof(names));
    for (const char *name = strtok_r(names, " ", &rest); name; name = strtok_r(NULL, " ", &rest)) {
        struct other_cluster other = {.clusters = driver->clusters};
        json_auto_t *asked = json_pack("[s]", name);
        snprintf(to, sizeof(to), "%s:", name);
        int r = other_cluster_open(&other, to, err);
        other.access.first = driver->restore.attempts; // one of its hosts may be down
        if (r || restore_report_ask(driver, &other, to, err))
            error_prefix(err, "cannot query cluster '%s'", name);
        else
            restore_report_set_unasked(driver, asked, false, err);
        other_cluster_close(&other);
    }
    driver->restore.attempts++;
    driver->restore.ask_at = clock_boottime_ns() + ASK_AGAIN_SECONDS * NSEC_PER_SEC;
}

// ---- hosts ----

// Finds old processes that aren't in the runtime directory, and that the agent therefore can't
// stop.
static int restore_report_search(struct agent_driver *driver, const char *identity,
                                 struct error *err)
{
    struct process_search search = {.host = identity, .boot_id = driver->local.boot_id};
    int r = process_search_read_all(&search);
    if (r)
        error_set_errno(err, -r, "cannot scan /proc for the old cluster's processes");
    for (size_t i = 0; !r && i < search.count; i++) {
        struct record owner;
        r = record_client_get(&driver->records, RECORD_OWNER, search.found[i].uuid, &owner, err);
        if (r)
            break;
        if (owner.value.mod)
            r = error_set(
                err, EBUSY,
                "process %d is still running machine %s from the old cluster. Stop that process",
                (int)search.found[i].pid, search.found[i].uuid);
        record_free(RECORD_OWNER, &owner.value);
    }
    process_search_free(&search);
    return r;
}

// Whether all processes from before the restore that must exit on this host have done so. If not,
// `err` says what remains.
static bool restore_report_is_ready(struct agent_driver *driver, const char *identity,
                                    struct error *err)
{
    for (const struct agent_slot *slot = driver->slots; slot; slot = slot->next) {
        const struct local_view *local = &slot->report.view;
        if (slot->unread ||
            (slot->seen && local->process != LOCAL_NONE &&
             restored_process_must_end(
                 &driver->view, record_view_machine(&driver->view, slot->uuid), local->epoch))) {
            error_set(err, EBUSY, "the old process for machine %s hasn't exited yet", slot->uuid);
            return false;
        }
    }
    return restore_report_search(driver, identity, err) == 0;
}

// Makes the cluster wait for the hosts and clusters in the note of the host `by`, too.
static int restore_report_name_others(struct agent_driver *driver, const char *by,
                                      const json_t *note, struct error *err)
{
    struct change change;
    const char *name;
    json_t *identity;
    json_object_foreach (json_object_get(note, "hosts"), name, identity) {
        if (name_is_valid(name) && json_is_string(identity) &&
            restored_name_host(&driver->view, record_view_host(&driver->view, by), name,
                               json_string_value(identity), &change) &&
            restore_report_commit(driver, &change, err))
            return -err->code;
    }
    return restore_report_set_unasked(driver, json_object_get(note, "clusters"), true, err);
}

// Reports for the host with this index in the view, if this computer was that host.
static void restore_report_host(struct agent_driver *driver, size_t index, struct error *err)
{
    const struct host_entry host = driver->view.hosts[index];
    const char *identity = host.status.former;
    bool is_client = driver->options->about.client; // a client host may only change its own records
    bool has_own_name = strcmp(host.name, driver->host) == 0;
    struct change change;
    if (is_client && !has_own_name)
        return;
    json_auto_t *note = identity_note_read(identity);
    if (!note && strcmp(identity, driver->local.host) != 0) {
        if (has_own_name)
            error_set(err, EPERM, "cannot verify that this system was previously host '%s'",
                      host.name);
        return;
    }
    if (!restore_report_is_ready(driver, identity, err) ||
        (!is_client && restore_report_name_others(driver, host.name, note, err)))
        return;
    restored_report(&host, &change);
    if (restore_report_commit(driver, &change, err) == 0)
        log_info("host '%s' checked in with the restored cluster", host.name);
}

static void restore_report_step(struct agent_driver *driver, struct error *err)
{
    struct restore_report *report = &driver->restore;
    bool is_client = driver->options->about.client;
    if (!is_client && !report->has_named_clusters) {
        json_auto_t *names = other_cluster_names(driver->clusters);
        if (restore_report_set_unasked(driver, names, true, err))
            return;
        report->has_named_clusters = true;
    }
    for (size_t i = 0; i < driver->view.host_count; i++)
        if (driver->view.hosts[i].status.awaited)
            restore_report_host(driver, i, err);
    if (!is_client && !err->code)
        restore_report_ask_all(driver, err);
}

void restore_report_poll(struct agent_driver *driver)
{
    struct restore_report *report = &driver->restore;
    struct error err = {0};
    bool held = driver->view.settings.held;
    if (held)
        restore_report_step(driver, &err);
    else
        identity_note_update(driver->local.host, &driver->view, driver->clusters,
                             &report->note_checksum, &err);
    driver->busy |= held && (err.code || driver->view.settings.unasked[0]);
    if (!err.code || strncmp(report->logged, err.message, sizeof(report->logged) - 1) == 0)
        return;
    log_warning("%s: %s",
                held ? "the restored cluster is on hold"
                     : "a restored cluster may not recognize this host",
                err.message);
    snprintf(report->logged, sizeof(report->logged), "%.*s", RECORD_TEXT_SIZE - 1, err.message);
}
