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
    json_t *uuids;
};

static int backup_host_add_machine(const char *name, void *opaque)
{
    const struct host_listing *listing = opaque;
    auto_config struct machine_config config = {0};
    char uuid[UUID_TEXT_SIZE];
    if (machine_config_init(&config) == 0 &&
        saved_machine_read(listing->runtime_dir, name, &config, &(struct error){0}) == 0 &&
        saved_migration_read(listing->runtime_dir, name) != SAVED_MIGRATED)
        json_array_append_new(listing->uuids, json_string(uuid_format(&config.uuid, uuid)));
    return 0;
}

json_t *backup_host_list_machines(const char *runtime_dir)
{
    struct host_listing listing = {runtime_dir, json_array()};
    saved_machine_list(runtime_dir, backup_host_add_machine, &listing, &(struct error){0});
    return listing.uuids;
}

struct host_search {
    const char *runtime_dir;
    const struct uuid *uuid;
    struct machine_config *config;
    bool is_found;
};

static int backup_host_check_machine(const char *name, void *opaque)
{
    struct host_search *search = opaque;
    struct error ignored = {0};
    if (!search->is_found)
        search->is_found =
            machine_config_reset(search->config, CONFIG_ALL, &ignored) == 0 &&
            saved_machine_read(search->runtime_dir, name, search->config, &ignored) == 0 &&
            uuid_equal(&search->config->uuid, search->uuid);
    return 0;
}

int backup_host_find_copy(const char *runtime_dir, const struct uuid *uuid,
                          struct machine_config *config, struct error *err)
{
    struct host_search search = {runtime_dir, uuid, config, false};
    int r = saved_machine_list(runtime_dir, backup_host_check_machine, &search, err);
    return r ? r : search.is_found;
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

// Returns the last backup of the only host that matches, or NULL with a message.
static json_t *backup_host_choose(json_t *heads, const char *wanted, struct error *err)
{
    json_auto_t *lasts = json_object();
    char all[400] = "";
    const char *key;
    json_t *summary, *chosen = NULL;
    unsigned count = 0;
    json_object_foreach (heads, key, summary) {
        const char *label = json_field_text(summary, "host");
        if (*label && json_field_number(summary, "time_ns") >=
                          json_field_number(json_object_get(lasts, label), "time_ns"))
            json_object_set(lasts, label, summary);
    }
    json_object_foreach (lasts, key, summary) {
        text_list_add(all, sizeof(all), ", ", "%s (with '%s')", key,
                      json_field_text(summary, "machine"));
        if (!backup_host_matches(key, wanted))
            continue;
        chosen = summary;
        count++;
    }
    if (count == 1)
        return chosen;
    if (*all)
        error_set(err, EINVAL,
                  "choose the lost host with --host (see `ferry backup ls --wide`): %s", all);
    else
        error_set(err, ENOENT, "the repository has no backups of a host without a cluster");
    return NULL;
}

int backup_host_find_machines(const struct backup_target *target, const char *host,
                              const struct backup_observer *observer, json_t **summaries,
                              struct error *err)
{
    auto_backup struct backup last = {.observer = *observer};
    struct error why = {0};
    int r = repository_open(&last.repository, target, REPOSITORY_READ, observer, err);
    if (!r)
        r = repository_list(last.repository, NULL, &last.list, err);
    json_auto_t *heads = backup_host_find_heads(last.list);
    json_t *summary = r ? NULL : backup_host_choose(heads, host, err);
    if (!summary)
        return -err->code;
    const char *label = json_field_text(summary, "host"), *uuid;
    backup_select(&last, summary, &why); // without its list, all machines count
    const json_t *present = json_object_get(last.record, "host_machines");
    *summaries = json_array();
    json_object_foreach (heads, uuid, summary) {
        if (strcmp(json_field_text(summary, "host"), label) != 0)
            continue;
        if (!present || json_list_has(present, uuid))
            json_array_append(*summaries, summary);
        else
            backup_observer_note(
                observer, "'%s' (%s) is left out, because the host no longer had that machine",
                json_field_text(summary, "machine"), uuid);
    }
    return 0;
}
