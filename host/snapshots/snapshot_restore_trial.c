// Runs a trial start with the files that a restore has staged (snapshot_restore_try()).
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/json_fields.h"
#include "host/machines/machine_trial.h"
#include "host/snapshots/snapshots_internal.h"

// Writes the path at which a trial start finds a staged overlay. `suffix` is "" or ".map".
static int restore_name_link(const struct snapshot_home *home, unsigned index, const char *suffix,
                             char path[PATH_MAX], struct error *err)
{
    char name[40];
    snprintf(name, sizeof(name), "restoring.disk%u%s", index, suffix);
    return snapshots_path(home, name, path, err);
}

void snapshot_restore_remove_links(const struct snapshot_home *home)
{
    char path[PATH_MAX];
    for (unsigned i = 0; i < 2 * MACHINE_DISKS_LIMIT; i++)
        if (restore_name_link(home, i / 2, i % 2 ? ".map" : "", path, NULL) == 0)
            path_remove(path);
}

// Writes the path of the staged copy of `path` to `copy`. Returns false if it has none.
static bool restore_find_copy(const struct snapshot_restore *restore, const char *path,
                              char copy[PATH_MAX])
{
    auto_free char *target = realpath(path, NULL);
    for (size_t i = 0; i < json_array_size(json_object_get(restore->record, "files")); i++) {
        const char *listed = snapshot_restore_file_at(restore, i, copy);
        if (strcmp(listed, path) == 0 || (target && strcmp(listed, target) == 0))
            return true;
    }
    return false;
}

// An overlay's map must have the name of its image and ".map", which the staged copies don't have.
// So the trial gets links to both. Writes the image's link to `link`.
static int restore_link_overlay(const struct snapshot_restore *restore, const char *path,
                                unsigned index, char link[PATH_MAX], struct error *err)
{
    static const char *const suffixes[] = {".map", ""};
    for (unsigned i = 0; i < 2; i++) {
        char file[PATH_MAX], copy[PATH_MAX];
        snprintf(file, sizeof(file), "%s%s", path, suffixes[i]);
        int r = restore_name_link(&restore->home, index, suffixes[i], link, err);
        if (r)
            return r;
        if (!restore_find_copy(restore, file, copy))
            return error_set(err, ENOENT, "no restored copy of '%s' found", file);
        if (symlink(copy, link) != 0)
            return error_set_errno(err, errno, "cannot create link '%s'", link);
    }
    return 0;
}

// Writes the path of the staged image to `staged`.
static int restore_offer_disk(const struct snapshot_restore *restore, struct machine_trial *trial,
                              unsigned index, char staged[PATH_MAX], struct error *err)
{
    const struct disk_config *disk = &trial->config->disks[index];
    if (!restore_find_copy(restore, disk->path, staged))
        return 0;
    if (restore->home.config && disk->base) { // a pool has no links
        trial->replaced_disks |= 1u << index;
        return 0;
    }
    trial->staged_disks[index] = staged;
    return disk->base ? restore_link_overlay(restore, disk->path, index, staged, err) : 0;
}

int snapshot_restore_try(struct snapshot_restore *restore, struct machine_trial *trial,
                         struct error *err)
{
    const struct machine_config *config = &restore->continued;
    auto_free char(*staged)[PATH_MAX] = malloc(MACHINE_DISKS_LIMIT * sizeof(*staged));
    char state[PATH_MAX], variables[PATH_MAX];
    const struct snapshot_home *home = &restore->home;
    if (!staged)
        return error_set(err, ENOMEM, "out of memory");
    int r = 0;
    struct machine_trial own = *trial;
    own.config = config;
    // A cluster's machine gets the configuration that fits its memory only at its start.
    if (restore->has_memory && !home->config) {
        r = snapshot_file_path(home, json_field_text(restore->record, "snapshot"), "state", state,
                               err);
        own.memory_file = state;
    }
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        r = restore_offer_disk(restore, &own, i, staged[i], err);
    if (config->firmware_vars && restore_find_copy(restore, config->firmware_vars, variables))
        own.staged_variables = variables;
    if (!r)
        r = machine_trial_run(&own, err);
    memcpy(trial->untried, own.untried, sizeof(trial->untried));
    if (!home->config)
        snapshot_restore_remove_links(home);
    return r;
}
