#include "host/backups/backup_hosts.h"

#include <ctype.h>
#include <stdio.h>
#include <string.h>
#include <sys/utsname.h>

#include "base/crc32c.h"
#include "base/files/bounded_read.h"
#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "host/backups/repository.h"
#include "host/machines/saved_machine.h"

enum { SUFFIX_LENGTH = 9 };

const char *backup_host_label(const char *runtime_dir, char out[BACKUP_HOST_SIZE])
{
    char id[64], root[PATH_MAX] = "";
    struct utsname names = {0};
    uname(&names);
    for (char *c = names.nodename; *c; c++)
        if (!isalnum((unsigned char)*c) && *c != '.')
            *c = '-';
    bounded_read_file(id, sizeof(id), "/etc/machine-id");
    saved_machine_root(runtime_dir, root, &(struct error){0});
    snprintf(out, BACKUP_HOST_SIZE, "%.48s-%08x", names.nodename,
             crc32c(crc32c(0, id, strlen(id)), root, strlen(root)));
    return out;
}

struct host_listing {
    const char *runtime_dir;
    json_t *machines;
};

void backup_host_note_machine(json_t *machines, const char *name,
                              const struct machine_config *config)
{
    char uuid[UUID_TEXT_SIZE];
    json_object_set_new(machines, uuid_format(&config->uuid, uuid),
                        json_pack("{s:s, s:o}", "name", name, "lineage",
                                  machine_lineage_to_json(&config->lineage)));
}

static int backup_host_add_machine(const char *name, void *opaque)
{
    const struct host_listing *listing = opaque;
    auto_config struct machine_config config = {0};
    if (saved_machine_read(listing->runtime_dir, name, &config, &(struct error){0}) == 0 &&
        saved_migration_read(listing->runtime_dir, name) != SAVED_MIGRATED)
        backup_host_note_machine(listing->machines, name, &config);
    return 0;
}

json_t *backup_host_list_machines(const char *runtime_dir)
{
    struct host_listing listing = {runtime_dir, json_object()};
    saved_machine_list(runtime_dir, backup_host_add_machine, &listing, &(struct error){0});
    return listing.machines;
}

// ---- a lost host ----

static bool backup_host_matches(const char *label, const char *wanted)
{
    if (!wanted || strcmp(label, wanted) == 0)
        return *label != 0;
    return strlen(label) == strlen(wanted) + SUFFIX_LENGTH &&
           strncmp(label, wanted, strlen(wanted)) == 0;
}

// Returns a new object with the newest summary for each UUID.
static json_t *backup_host_find_heads(const json_t *list)
{
    json_t *heads = json_object(), *summary;
    size_t i;
    json_array_foreach (list, i, summary) {
        const char *uuid = json_field_text(summary, "uuid");
        if (backup_is_as_new(summary, json_object_get(heads, uuid)))
            json_object_set(heads, uuid, summary);
    }
    return heads;
}

// Returns a new object with each host's last backup up to `at`, by its label. `list` has the oldest
// backup first.
static json_t *backup_host_find_lasts(const json_t *list, const char *at)
{
    json_t *lasts = json_object(), *summary;
    size_t i;
    json_array_foreach (list, i, summary) {
        json_auto_t *one = json_pack("[O]", summary);
        if (*json_field_text(summary, "host") && backup_choose(one, at, NULL))
            json_object_set(lasts, json_field_text(summary, "host"), summary);
    }
    return lasts;
}

json_t *backup_host_list_seen(struct repository *repository)
{
    json_auto_t *list = NULL;
    json_t *seen = json_object(), *summary;
    size_t i;
    repository_list(repository, NULL, &list, &(struct error){0}); // an omission proves nothing
    json_array_foreach (list, i, summary)
        json_object_set(seen, json_field_text(summary, "host"),
                        json_object_get(summary, "time_ns"));
    return seen;
}

// What a repository knows about its hosts.
struct host_survey {
    struct backup backup; // has the list of all backups
    json_t *heads;        // the newest backup of each machine, by its UUID
    json_t *lasts;        // the last backup of each host, by its label
    json_t *machines;     // the "host_machines" in those, by the label; hostile
    json_t *seen;         // the "seen_backups" of backups, by their IDs; hostile
    // By a machine's UUID: the backups that list it, and that no other such backup is known to
    // follow. If there is only one, its host has the machine.
    json_t *claims;
};

static void backup_host_end_survey(struct host_survey *survey)
{
    backup_close(&survey->backup);
    json_decref(survey->heads);
    json_decref(survey->lasts);
    json_decref(survey->machines);
    json_decref(survey->seen);
    json_decref(survey->claims);
}

// Returns the machines that a host had at one backup, or NULL if that can't be read. The result is
// valid until the next call.
static json_t *backup_host_read_machines(struct host_survey *survey, json_t *summary)
{
    if (!summary || backup_select(&survey->backup, summary, &(struct error){0}) != 0)
        return NULL;
    json_t *machines = json_object_get(survey->backup.record, "host_machines");
    return json_is_object(machines) ? machines : NULL;
}

// Whether the backup `later` is known to be made after `earlier`. Times are only compared with
// other times of the same host.
static bool backup_host_follows(struct host_survey *survey, json_t *later, const json_t *earlier)
{
    const char *id = json_field_text(later, "id"), *host = json_field_text(earlier, "host");
    const uint64_t time_ns = json_field_number(earlier, "time_ns");
    if (strcmp(json_field_text(later, "host"), host) == 0)
        return json_field_number(later, "time_ns") >= time_ns;
    if (!json_object_get(survey->seen, id) &&
        backup_select(&survey->backup, later, &(struct error){0}) == 0)
        json_object_set(survey->seen, id, json_object_get(survey->backup.record, "seen_backups"));
    return json_field_number(json_object_get(survey->seen, id), host) >= time_ns;
}

static void backup_host_add_claim(struct host_survey *survey, const char *uuid, json_t *summary)
{
    json_t *claims = json_object_get(survey->claims, uuid);
    for (size_t i = json_array_size(claims); i-- > 0;) {
        if (backup_host_follows(survey, summary, json_array_get(claims, i)))
            json_array_remove(claims, i);
        else if (backup_host_follows(survey, json_array_get(claims, i), summary))
            return;
    }
    json_array_append(claims, summary);
}

// A machine may have migrated since its newest backup. It belongs to the host that has reported it
// last, unless that host only has a stale copy.
static void backup_host_find_claims(struct host_survey *survey)
{
    const char *label, *uuid;
    json_t *last, *machine;
    json_object_foreach (survey->heads, uuid, last)
        json_object_set_new(survey->claims, uuid, json_pack("[O]", last));
    json_object_foreach (survey->lasts, label, last) {
        json_object_set(survey->machines, label, backup_host_read_machines(survey, last));
        json_object_foreach (json_object_get(survey->machines, label), uuid, machine) {
            struct machine_lineage lineage = {0};
            machine_lineage_from_json(&lineage, json_object_get(machine, "lineage"),
                                      &(struct error){0});
            if (!backup_shows_successor(json_object_get(survey->heads, uuid), &lineage))
                backup_host_add_claim(survey, uuid, last);
        }
    }
}

// Says which backups claim a machine, so that the user can choose.
static void backup_host_note_rivals(const struct host_survey *survey, const char *name,
                                    const char *uuid)
{
    char rivals[400] = "";
    const json_t *claim;
    size_t i;
    json_array_foreach (json_object_get(survey->claims, uuid), i, claim)
        text_list_add(rivals, sizeof(rivals), " and ", "%.8s of %s", json_field_text(claim, "id"),
                      *json_field_text(claim, "host") ? json_field_text(claim, "host")
                                                      : "a cluster");
    backup_observer_note(
        &survey->backup.observer,
        "skipping '%s': its last host is unknown because it's listed in backups %s. If "
        "it was on the lost host, restore it separately: ferry backup restore %s",
        name, rivals, uuid);
}

// Returns the label of the only host that matches, or NULL with a message. Without a name, a host
// only counts if it still has a machine with backups.
static const char *backup_host_choose(const struct host_survey *survey, const char *wanted,
                                      struct error *err)
{
    json_auto_t *examples = json_object();
    char all[400] = "";
    const char *key, *chosen = NULL;
    json_t *summary;
    unsigned count = 0;
    json_object_foreach (survey->heads, key, summary) {
        const json_t *claims = json_object_get(survey->claims, key);
        for (size_t i = 0; i < json_array_size(claims); i++)
            json_object_set(examples, json_field_text(json_array_get(claims, i), "host"), summary);
    }
    json_object_foreach (survey->lasts, key, summary) {
        const json_t *example = json_object_get(examples, key);
        if (!example)
            continue;
        text_list_add(all, sizeof(all), ", ", "%s (hosted '%s')", key,
                      json_field_text(example, "machine"));
        if (!backup_host_matches(key, wanted))
            continue;
        chosen = key;
        count++;
    }
    if (count == 1)
        return chosen;
    if (*all)
        error_set(
            err, EINVAL,
            "specify the lost host with --host (see `ferry backup ls --wide`). Available hosts: %s",
            all);
    else
        error_set(err, ENOENT, "the repository contains no backups from standalone hosts");
    return NULL;
}

// Appends the newest backup of each machine of the host, and says why it leaves out others. Returns
// the number of machines whose host is uncertain.
static int backup_host_collect(struct host_survey *survey, const char *label, const char *at,
                               json_t *summaries)
{
    const struct backup_observer *observer = &survey->backup.observer;
    json_auto_t *lasts_then = backup_host_find_lasts(survey->backup.list, at);
    json_t *now = json_object_get(survey->machines, label), *entry;
    const json_t *then = backup_host_read_machines(survey, json_object_get(lasts_then, label));
    const char *uuid;
    int uncertain = 0;
    json_object_foreach (survey->heads, uuid, entry) {
        const char *name = json_field_text(entry, "machine");
        const json_t *claims = json_object_get(survey->claims, uuid);
        const char *owner = json_field_text(json_array_get(claims, 0), "host");
        const bool is_listed = json_object_get(now, uuid) || json_object_get(then, uuid);
        if (!json_list_find(claims, "host", label)) {
            if (is_listed || strcmp(json_field_text(entry, "host"), label) == 0)
                backup_observer_note(observer, "skipping '%s' (%s): it moved to %s", name, uuid,
                                     *owner ? owner : "a cluster");
        } else if (now && !is_listed) { // without the host's list, all machines count
            backup_observer_note(observer, "skipping '%s' (%s): it was no longer on the host", name,
                                 uuid);
        } else if (json_array_size(claims) > 1) {
            backup_host_note_rivals(survey, name, uuid);
            uncertain++;
        } else if (!backup_choose(survey->backup.list, at, uuid)) {
            backup_observer_note(observer, "skipping '%s' (%s): no backup found as of %s", name,
                                 uuid, at);
        } else {
            json_array_append(summaries, entry);
        }
    }
    json_object_foreach (now, uuid, entry) {
        const char *name = json_field_text(entry, "name");
        if (!json_object_get(survey->heads, uuid) && name_is_valid(name))
            backup_observer_note(
                observer, "machine '%s' was also on the host but has no backup in this repository",
                name);
    }
    return uncertain;
}

int backup_host_find_machines(const struct backup_target *target, const char *host, const char *at,
                              const struct backup_observer *observer, json_t **summaries,
                              struct error *err)
{
    __attribute__((cleanup(backup_host_end_survey))) struct host_survey survey = {
        .backup.observer = *observer,
        .machines = json_object(),
        .seen = json_object(),
        .claims = json_object()};
    struct error why = {0};
    int r = repository_open(&survey.backup.repository, target, REPOSITORY_READ, observer, err);
    if (r)
        return r;
    r = repository_list(survey.backup.repository, NULL, &survey.backup.list, &why);
    if (r)
        return error_set(err, -r, "%s%s", why.message,
                         r == -EBADMSG ? ". It may be a machine's latest backup. To continue "
                                         "without it, move the file out of the repository"
                                       : "");
    survey.heads = backup_host_find_heads(survey.backup.list);
    survey.lasts = backup_host_find_lasts(survey.backup.list, NULL);
    backup_host_find_claims(&survey);
    const char *label = backup_host_choose(&survey, host, err);
    if (!label)
        return -err->code;
    *summaries = json_array();
    const int uncertain = backup_host_collect(&survey, label, at, *summaries);
    return uncertain || json_array_size(*summaries)
               ? uncertain
               : error_set(err, ENOENT, "no machines to restore for %s", label);
}
