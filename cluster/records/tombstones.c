#include "cluster/records/tombstones.h"

#include <stdio.h>
#include <string.h>

#include "base/text/text_list.h"
#include "cluster/worker/cluster_copy.h"
#include "host/pools/pools.h"

// Adds a line to the list of locations, unless it is there already.
static void add_location(char out[RECORD_FILES_SIZE], const char *path, size_t length)
{
    size_t used = strlen(out);
    for (const char *line = out; *line; line += strcspn(line, "\n"), line += *line == '\n')
        if (strcspn(line, "\n") == length && memcmp(line, path, length) == 0)
            return;
    if (used + length + 2 <= RECORD_FILES_SIZE)
        snprintf(out + used, RECORD_FILES_SIZE - used, "%s%.*s", used ? "\n" : "", (int)length,
                 path);
}

// Whether the first `length` bytes of `path` end in a name that the cluster generated for the
// machine `name`, such as "web-1f2e3d4c".
static bool tombstone_ends_in_name(const char *path, size_t length, const char *name)
{
    char text[PATH_MAX];
    const size_t start = pool_name_length(path) + 1; // after "POOL:" or the leading slash
    snprintf(text, sizeof(text), "%.*s", (int)(length - start), path + start);
    const char *volume = basename(text);
    return pool_volume_is_generated(volume) && strncmp(volume, name, strlen(name)) == 0 &&
           strrchr(volume, '-') == volume + strlen(name);
}

bool tombstone_is_named_for(const char *path, const char *name)
{
    return pool_name_length(path) && tombstone_ends_in_name(path, strcspn(path, "/"), name);
}

bool tombstone_deletes_disk(const char *path, const char *name)
{
    const char *key = pool_volume_key(path);
    const bool has_directory = key != path && key == basename(path); // as in "web-1f2e3d4c/disk"
    return key && tombstone_ends_in_name(
                      path, has_directory ? (size_t)(key - 1 - path) : strlen(path), name);
}

// Lists the directories and pools that contain the files which the cluster created for a machine.
static void find_own_files(const char *text, const char *name, char out[RECORD_FILES_SIZE])
{
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, text, NULL);
    const json_t *copy = cluster_copy_of(&spec), *files = json_object_get(copy, "files");
    for (size_t i = 0; copy && i <= json_array_size(files); i++) { // ends with the copy's own
        const char *directory = cluster_copy_directory_of(copy, json_array_get(files, i));
        add_location(out, directory, strlen(directory));
    }
    for (unsigned i = 0; i < spec.config.disk_count; i++) {
        const char *path = spec.config.disks[i].path;
        if (!tombstone_deletes_disk(path, name))
            continue;
        if (!pool_volume_is_generated(basename(path)))
            add_location(out, path, (size_t)(basename(path) - 1 - path));
        else if (pool_name_length(path))
            add_location(out, path, pool_name_length(path) + 1);
        else
            add_location(out, TOMBSTONE_ALL_POOLS, strlen(TOMBSTONE_ALL_POOLS));
    }
}

// Lists all writable disks, so that the disks that are kept can be released for other machines.
static void find_disks(const char *text, char out[RECORD_FILES_SIZE])
{
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, text, NULL);
    for (unsigned i = 0; i < spec.config.disk_count; i++) {
        const struct disk_config *disk = &spec.config.disks[i];
        char line[RECORD_FILES_SIZE];
        int n = disk->read_only ? 0 : snprintf(line, sizeof(line), TOMBSTONE_DISK "%s", disk->path);
        if (n > 0 && (size_t)n < sizeof(line))
            add_location(out, line, (size_t)n);
    }
}

// Lists the configuration's volumes by their keys, because whole paths wouldn't fit into the
// record.
static void tombstone_list_volumes(struct tombstone_record *tombstone, const char *text)
{
    size_t used = 0;
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, text, NULL);
    strcpy(tombstone->volumes, "none"); // no volume has this key
    for (unsigned i = 0; i < spec.config.disk_count; i++) {
        const char *path = spec.config.disks[i].path;
        if (tombstone_deletes_disk(path, tombstone->name) && used < sizeof(tombstone->volumes))
            used += (size_t)snprintf(tombstone->volumes + used, sizeof(tombstone->volumes) - used,
                                     "%s%s", used ? " " : "", pool_volume_key(path));
    }
}

struct tombstone_record *change_add_tombstone(struct change *change,
                                              const struct machine_entry *entry,
                                              enum deleted_disks which)
{
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    change_compare(change, RECORD_TOMBSTONE, entry->uuid, 0);
    struct tombstone_record *tombstone =
        &change_put(change, RECORD_TOMBSTONE, entry->uuid)->tombstone;
    tombstone->epoch = entry->owner.epoch;
    snprintf(tombstone->name, sizeof(tombstone->name), "%s", entry->machine.name);
    snprintf(tombstone->tenant, sizeof(tombstone->tenant), "%s", entry->machine.tenant);
    // An inbound migration may have completed after the backup. Then this cluster has the only copy
    // of the disks, so they are kept.
    bool may_have_arrived = entry->owner.restored && owner_is_arriving(&entry->owner);
    const struct machine_record *machine = &entry->machine;
    tombstone->disks = entry->owner.disks;
    tombstone->failover = entry->owner.replica.failover;
    if (which != DELETE_ALL_DISKS)
        tombstone_list_volumes(tombstone, which == DELETE_NEXT_DISKS && machine->next
                                              ? machine->next
                                              : machine->config_text);
    if (which != DELETE_NO_DISKS && !may_have_arrived) {
        if (which == DELETE_ALL_DISKS)
            strcpy(tombstone->files, TOMBSTONE_ALL_POOLS);
        find_own_files(entry->machine.config_text, machine->name, tombstone->files);
        find_own_files(entry->machine.next, machine->name, tombstone->files);
    }
    find_disks(entry->machine.config_text, tombstone->files);
    find_disks(entry->machine.next, tombstone->files);
    if (entry->owner.mod) // stop counting the machine's usage
        change_put(change, RECORD_OWNER, entry->uuid)->owner = entry->owner;
    return tombstone;
}

// Whether the configuration `text` uses a file that would be removed with `deleted`. This goes by
// the file's name, and only serves to refuse early: each host compares the files before it deletes
// one. Another machine may take over a detached volume for writing, because such a volume stays.
static bool tombstone_deletes_disk_in(const char *text, const struct machine_record *deleted)
{
    if (!text || !strstr(text, deleted->name))
        return false;
    auto_spec struct machine_spec spec = {0}, own = {0};
    machine_spec_parse(&spec, text, NULL);
    machine_spec_parse(&own, deleted->next ? deleted->next : deleted->config_text, NULL);
    for (unsigned i = 0; i < spec.config.disk_count; i++) {
        const struct disk_config *disk = &spec.config.disks[i];
        const bool counts = disk->read_only || machine_config_find_path(&own.config, disk->path);
        if ((counts && tombstone_is_named_for(disk->path, deleted->name)) ||
            (disk->base && tombstone_is_named_for(disk->base, deleted->name)))
            return true;
    }
    return false;
}

bool tombstone_deletes_disk_of(const struct machine_entry *entry, const struct machine_record *user)
{
    if (user != &entry->machine && strcmp(user->name, entry->machine.name) == 0)
        return false; // another tenant's machine may use the same names for its own files
    return tombstone_deletes_disk_in(user->config_text, &entry->machine) ||
           tombstone_deletes_disk_in(user->next, &entry->machine);
}

bool tombstone_deletes_path(const struct tombstone_record *tombstone, const char *path)
{
    const char *key = pool_volume_key(path);
    // The lines of the files to remove come before those of the disks to release.
    const bool deletes_files = tombstone->files[0] && strncmp(tombstone->files, TOMBSTONE_DISK,
                                                              strlen(TOMBSTONE_DISK)) != 0;
    if (!deletes_files || !key || !tombstone_is_named_for(path, tombstone->name))
        return false;
    return !tombstone->volumes[0] || text_list_has(tombstone->volumes, ' ', key);
}
