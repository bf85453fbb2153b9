#include "cluster/agent/identity_note.h"

#include <stdio.h>

#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/files/data_dir.h"
#include "cluster/agent/other_cluster.h"
#include "cluster/records/host_copy.h"
#include "cluster/records/host_directory.h"

#define NOTE_FILE "note.json"

static int identity_note_directory(const char *identity, char out[PATH_MAX], struct error *err)
{
    char entry[sizeof("identities/") + UUID_TEXT_SIZE];
    struct uuid uuid;
    if (uuid_parse(identity, &uuid))
        return error_set(err, EINVAL, "invalid host identity '%s'", identity);
    snprintf(entry, sizeof(entry), "identities/%s", identity);
    return data_dir_path(entry, out, err);
}

static uint32_t identity_note_checksum(const struct record_view *view, const json_t *clusters)
{
    const json_t *name;
    uint32_t sum = 1;
    size_t i;
    for (i = 0; i < view->host_count; i++)
        sum = crc32c(sum, view->hosts[i].status.identity, strlen(view->hosts[i].status.identity));
    json_array_foreach (clusters, i, name)
        sum = crc32c(sum, json_string_value(name), json_string_length(name) + 1);
    return sum;
}

static char *identity_note_encode(const struct record_view *view, json_t *clusters)
{
    json_auto_t *hosts = json_object();
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        if (host->status.mod &&
            json_object_set_new(hosts, host->name, json_string(host->status.identity)))
            return NULL;
    }
    json_auto_t *note = json_pack("{s:O, s:O}", "hosts", hosts, "clusters", clusters);
    return json_dumps(note, JSON_COMPACT);
}

int identity_note_update(const char *identity, const struct record_view *view, const char *clusters,
                         uint32_t *checksum, struct error *err)
{
    char directory[PATH_MAX];
    json_auto_t *names = other_cluster_names(clusters);
    uint32_t sum = identity_note_checksum(view, names);
    if (sum == *checksum)
        return 0;
    int r = identity_note_directory(identity, directory, err);
    if (r)
        return r;
    auto_free char *text = identity_note_encode(view, names);
    r = text ? data_dir_create(directory) : -ENOMEM;
    if (r)
        return error_set_errno(err, -r, "cannot write to '%s'", directory);
    r = host_copy_check(directory, err);
    if (!r)
        r = host_file_write(directory, NOTE_FILE, text, err);
    if (!r)
        *checksum = sum;
    return r;
}

json_t *identity_note_read(const char *identity)
{
    char directory[PATH_MAX], path[PATH_MAX + sizeof(NOTE_FILE)];
    struct error err;
    if (identity_note_directory(identity, directory, &err) || !host_copy_is_own(directory))
        return NULL;
    snprintf(path, sizeof(path), "%s/" NOTE_FILE, directory);
    return json_load_file(path, 0, NULL);
}
