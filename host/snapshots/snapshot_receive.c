// The target's side of snapshot_transfer.h: which snapshots are needed, and their names.
#include <fcntl.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/directory_names.h"
#include "base/files/sync_directory.h"
#include "base/json_fields.h"
#include "host/images/store_internal.h"
#include "host/snapshots/snapshot_tree.h"
#include "host/snapshots/snapshots_internal.h"
#include "host/snapshots/transfer_internal.h"

enum { OFFERS_LIMIT = 4096 };

struct snapshot_receiver {
    struct transfer_link link;
    const struct snapshot_home *home;
    const struct machine_config *config;
    const json_t *removed;
    uint64_t allowance;
    int snapshots, layers; // the two locks (snapshot_tree.h)
    json_t *offered;       // maps each offered snapshot's name to its ID
    char present[NAME_LIMIT + 1];
    // The changes to undo if the migration fails:
    json_t *renames; // {"from", "to"}; a new snapshot comes from SNAPSHOT_PARTIAL
    json_t *old_notes;
    char old_present[NAME_LIMIT + 1];
    bool has_opened;
};

// ---- names ----

// Returns the records that can be read, by their names, including those of removed snapshots.
static json_t *receive_read_records(int snapshots)
{
    json_t *records = json_object();
    auto_free char **names = directory_names(snapshots, ".");
    for (char **name = names; name && *name; name++)
        if (snapshot_name_is_valid(*name))
            json_object_set_new(records, *name, snapshot_tree_read(snapshots, *name, NULL));
    return records;
}

static const char *receive_name_of(json_t *records, const json_t *id)
{
    const char *name;
    const json_t *record;
    json_object_foreach (records, name, record)
        if (json_equal(transfer_id_of(record), id))
            return name;
    return NULL;
}

// Updates the parent's name in the children of renamed snapshots. This also completes an
// interrupted rename.
static int receive_relink(int snapshots)
{
    json_auto_t *records = receive_read_records(snapshots);
    const char *name;
    json_t *record;
    json_object_foreach (records, name, record) {
        const json_t *id = json_object_get(record, "parent_created_ns");
        const char *parent = receive_name_of(records, id);
        if (!parent || json_equal(id, transfer_id_of(json_object_get(
                                          records, json_field_text(record, "parent")))))
            continue;
        json_object_set_new(record, "parent", json_string(parent));
        auto_close int dir = snapshot_tree_open_directory(snapshots, name);
        int r = dir < 0 ? dir : snapshot_record_save(dir, "snapshot.json", record);
        if (r)
            return r;
    }
    return 0;
}

static bool receive_is_taken(const struct snapshot_receiver *s, const char *name)
{
    return faccessat(s->snapshots, name, F_OK, AT_SYMLINK_NOFOLLOW) == 0;
}

// This can't overwrite a snapshot, because rename() never replaces a non-empty directory.
static int receive_rename(struct snapshot_receiver *s, const char *from, const char *to)
{
    int r = renameat(s->snapshots, from, s->snapshots, to) != 0 ? -errno : 0;
    if (!r) {
        json_array_append_new(s->renames, json_pack("{s:s, s:s}", "from", from, "to", to));
        r = fsync(s->snapshots) != 0 ? -errno : receive_relink(s->snapshots);
    }
    return r ? error_set_errno(&s->link.err, -r, "cannot rename the snapshot to '%s'", to) : 0;
}

// Renames a snapshot of this host to NAME-old, NAME-old2 and so on.
static int receive_set_aside(struct snapshot_receiver *s, const char *name)
{
    char aside[NAME_LIMIT + 1];
    snprintf(aside, sizeof(aside), "%.*s-old", NAME_LIMIT - 14, name);
    for (unsigned i = 2; receive_is_taken(s, aside); i++)
        snprintf(aside, sizeof(aside), "%.*s-old%u", NAME_LIMIT - 14, name, i);
    return receive_rename(s, name, aside);
}

static int receive_give_name(struct snapshot_receiver *s, const char *from, const char *name)
{
    if (strcmp(from, name) == 0)
        return 0;
    int r = receive_is_taken(s, name) ? receive_set_aside(s, name) : 0;
    return r ? r : receive_rename(s, from, name);
}

// ---- the directory ----

// Removes this host's copies of the snapshots in `removed`. Errors are ignored: a copy that remains
// is renamed later by receive_set_aside().
static void receive_apply_removals(int snapshots, const json_t *removed)
{
    json_auto_t *records = receive_read_records(snapshots);
    const char *name;
    const json_t *record;
    json_object_foreach (records, name, record)
        if (json_list_has_value(removed, transfer_id_of(record)))
            snapshot_tree_remove(snapshots, name);
}

void snapshot_receive_removals(const struct snapshot_home *home, const json_t *removed)
{
    auto_close int snapshots = snapshots_open(home, false, &(struct error){0});
    if (snapshots >= 0 && flock(snapshots, LOCK_EX | LOCK_NB) == 0)
        receive_apply_removals(snapshots, removed);
}

static int receive_lock(struct snapshot_receiver *s)
{
    s->snapshots = transfer_lock(&s->link, s->home);
    int r = s->snapshots < 0 ? s->snapshots : receive_relink(s->snapshots);
    if (r)
        return s->snapshots < 0 ? r : error_set_errno(&s->link.err, -r, "cannot rename a snapshot");
    receive_apply_removals(s->snapshots, s->removed);
    // Complete pending removals first, because a removed snapshot may arrive again.
    r = snapshot_tree_merge(s->snapshots, &s->link.err);
    s->layers = r ? r : snapshot_tree_lock(s->snapshots, LOCK_SH, &s->link.err);
    return s->layers < 0 ? s->layers : 0;
}

static void receive_unlock(struct snapshot_receiver *s)
{
    snapshot_tree_unlock(s->layers);
    snapshot_tree_unlock(s->snapshots);
    s->snapshots = s->layers = -1;
}

static int receive_open(struct snapshot_receiver *s)
{
    const char *directory = s->home->directory;
    int r = directory ? path_make_directory(directory, 0700) : 0;
    if (directory && (!r || r == -EEXIST))
        r = sync_directory_of(directory);
    if (r)
        return error_set_errno(&s->link.err, -r, "cannot create '%s'", directory);
    r = receive_lock(s);
    if (r)
        return r;
    s->has_opened = true;
    snapshot_tree_present(s->snapshots, s->old_present);
    // s->layers is the parent directory of "snapshots". Sync it, because "snapshots" may be new.
    return fsync(s->layers) != 0
               ? error_set_errno(&s->link.err, errno, "cannot create the snapshot directory")
               : 0;
}

// Removes the directories if they have neither a snapshot nor removals to pass on.
static void receive_remove_empty(const struct snapshot_receiver *s)
{
    const char *name;
    json_auto_t *list = snapshot_tree_list(s->snapshots);
    if (json_array_size(list) || json_array_size(s->removed))
        return;
    unlinkat(s->snapshots, TRANSFER_NOTES, 0);
    unlinkat(s->snapshots, SNAPSHOT_PRESENT, 0);
    unlinkat(s->layers, "snapshots", AT_REMOVEDIR);
    auto_close int above = s->home->directory ? path_open_parent(s->home->directory, &name) : -1;
    if (above >= 0)
        unlinkat(above, name, AT_REMOVEDIR);
}

// Deletes only what this process has received.
static void receive_undo(struct snapshot_receiver *s)
{
    if (!s->has_opened || (s->layers < 0 && receive_lock(s)))
        return;
    image_remove_tree(s->snapshots, SNAPSHOT_PARTIAL);
    for (size_t i = json_array_size(s->renames); i-- > 0;) {
        const json_t *step = json_array_get(s->renames, i);
        if (renameat(s->snapshots, json_field_text(step, "to"), s->snapshots,
                     json_field_text(step, "from")) != 0 ||
            fsync(s->snapshots) != 0)
            break;
        image_remove_tree(s->snapshots, SNAPSHOT_PARTIAL);
    }
    receive_relink(s->snapshots);
    if (s->old_notes) {
        snapshot_record_save(s->snapshots, TRANSFER_NOTES, s->old_notes);
        snapshot_tree_set_present(s->snapshots, s->old_present);
    }
    receive_remove_empty(s);
}

// ---- messages ----

static int receive_new(struct snapshot_receiver *s, const json_t *offer)
{
    const char *parent_name = json_field_text(offer, "parent");
    auto_source struct snapshot_source parent = {.snapshots = -1, .lock = -1};
    const struct receive_files files = {.link = &s->link,
                                        .config = s->config,
                                        .parent = *parent_name ? &parent : NULL,
                                        .offer = offer,
                                        .snapshots = s->snapshots,
                                        .allowance = &s->allowance};
    int r = image_remove_tree(s->snapshots, SNAPSHOT_PARTIAL);
    if (r || mkdirat(s->snapshots, SNAPSHOT_PARTIAL, 0700) != 0)
        return error_set_errno(&s->link.err, r ? -r : errno, "cannot create its directory");
    r = *parent_name ? snapshot_source_open(&parent, s->home, parent_name, &s->link.err) : 0;
    return r ? r : receive_files_run(&files, SNAPSHOT_PARTIAL);
}

static int receive_offer(struct snapshot_receiver *s)
{
    size_t length = byte_reader_left(&s->link.contents);
    json_auto_t *offer = json_loadb((const char *)byte_reader_view(&s->link.contents, length),
                                    length, JSON_REJECT_DUPLICATES, NULL);
    json_auto_t *records = receive_read_records(s->snapshots);
    const char *name = json_field_text(offer, "name"), *parent = json_field_text(offer, "parent");
    const char *here = receive_name_of(records, transfer_id_of(offer));
    if (!snapshot_name_is_valid(name) || !json_field_number(offer, "created_ns") ||
        json_object_get(s->offered, name) || (here && json_object_get(s->offered, here)) ||
        (*parent && !json_object_get(s->offered, parent)) ||
        json_object_size(s->offered) == OFFERS_LIMIT)
        return transfer_refuse(&s->link, "an invalid snapshot");
    // The source may give up its copy, so this host's copy must be intact. In a cluster,
    // `ferry snapshot rm` would delete the source's good copy, and the record of a failed migration
    // only has space for the remedy.
    if (here && snapshot_verify(s->home, here, &s->link.err) < 0)
        return s->home->directory
                   ? error_set(&s->link.err, EIO,
                               "snapshot '%s' is unreadable there. Run `ferry disk rm "
                               "MACHINE/snapshots --host TARGET`",
                               here)
                   : error_prefix(&s->link.err,
                                  "snapshot '%s' is corrupt on the destination (remove it with "
                                  "`ferry snapshot rm` on that host)",
                                  here);
    if ((!here && receive_new(s, offer)) ||
        receive_give_name(s, here ? here : SNAPSHOT_PARTIAL, name))
        return error_prefix(&s->link.err, "cannot receive snapshot '%s'", name);
    json_object_set(s->offered, name, transfer_id_of(offer));
    if (json_is_true(json_object_get(offer, "present")))
        snprintf(s->present, sizeof(s->present), "%s", name);
    return transfer_send(&s->link, SNAPSHOT_STORED, NULL, 0);
}

// A snapshot that has left with the machine and doesn't come back was probably removed elsewhere.
// The source isn't trusted enough for this host to delete the snapshot. It is renamed instead, and
// no longer migrates.
static int receive_list_end(struct snapshot_receiver *s)
{
    json_auto_t *records = receive_read_records(s->snapshots), *stale = json_array();
    const char *name;
    const json_t *record;
    s->old_notes = transfer_read_notes(s->snapshots);
    json_object_foreach (records, name, record) {
        bool was_sent = transfer_is_noted(s->old_notes, "sent", record);
        if (json_object_get(s->offered, name))
            continue;
        if (was_sent && !json_list_find(s->renames, "to", name) && receive_set_aside(s, name))
            return -s->link.err.code;
        if (was_sent || transfer_is_noted(s->old_notes, "stale", record))
            json_array_append(stale, transfer_id_of(record));
    }
    json_t *arrived = json_array(), *id;
    json_object_foreach (s->offered, name, id)
        json_array_append(arrived, id);
    json_auto_t *notes = json_pack("{s:[], s:O, s:O*, s:o}", "sent", "stale", stale, "removed",
                                   s->removed, "arrived", arrived);
    int r = snapshot_record_save(s->snapshots, TRANSFER_NOTES, notes);
    if (!r)
        r = snapshot_tree_set_present(s->snapshots, s->present);
    receive_remove_empty(s);
    return r ? error_set_errno(&s->link.err, -r, "cannot save the snapshot list")
             : transfer_send(&s->link, SNAPSHOT_STORED, NULL, 0);
}

// `kind` is that of the first message.
static int receive_all(struct snapshot_receiver *s, int kind)
{
    int r = receive_open(s);
    while (!r && kind == SNAPSHOT_OFFER && !(r = receive_offer(s)))
        kind = transfer_receive(&s->link);
    if (!r)
        r = kind == SNAPSHOT_LIST_END ? receive_list_end(s)
                                      : transfer_refuse(&s->link, "an unexpected message");
    return r ? r : transfer_expect(&s->link, SNAPSHOT_END);
}

// If a machine arrives without snapshots, this host's snapshots may be the last copies, so they no
// longer count as sent.
static void receive_forget_sent(const struct snapshot_home *home)
{
    struct error ignored = {0};
    auto_close int snapshots = snapshots_open(home, false, &ignored);
    json_auto_t *notes = snapshots < 0 ? NULL : transfer_read_notes(snapshots);
    json_t *sent = json_object_get(notes, "sent");
    if (json_array_size(sent) && json_array_clear(sent) == 0)
        snapshot_record_save(snapshots, TRANSFER_NOTES, notes);
}

void snapshot_receive_serve(int socket, const struct snapshot_home *home,
                            const struct machine_config *config, uint64_t limit,
                            const json_t *removed)
{
    json_auto_t *offered = json_object(), *renames = json_array();
    struct snapshot_receiver s = {.link.socket = socket,
                                  .home = home,
                                  .config = config,
                                  .removed = removed,
                                  .allowance = limit,
                                  .snapshots = -1,
                                  .layers = -1,
                                  .offered = offered,
                                  .renames = renames};
    int kind = transfer_receive(&s.link);
    int r = kind > SNAPSHOT_END ? receive_all(&s, kind) : 0;
    if (!r && kind >= SNAPSHOT_END) {
        receive_unlock(&s); // snapshot commands may run as soon as the machine is here
        r = transfer_send(&s.link, SNAPSHOT_END, NULL, 0);
        kind = transfer_receive(&s.link);
    }
    if (r)
        transfer_report(&s.link);
    if (r || kind == SNAPSHOT_HELPER_NOT_MIGRATED)
        receive_undo(&s);
    else if (!s.has_opened)
        receive_forget_sent(home);
    receive_unlock(&s);
    json_decref(s.old_notes);
}
