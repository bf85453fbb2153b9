#include "host/snapshots/snapshot_tree.h"

#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/directory_names.h"
#include "base/files/regular_file.h"
#include "base/files/replace_file.h"
#include "base/json_fields.h"
#include "host/images/store_internal.h"
#include "host/snapshots/snapshots.h"

#define MERGED  ".merged"
#define RECORD  "snapshot.json"
#define REMOVED "removed"

enum { ENTRY_SIZE = NAME_LIMIT + 32 }; // the size of "SNAPSHOT/FILE"

// ---- locks and records ----

int snapshot_tree_lock(int snapshots, int how, struct error *err)
{
    int fd = openat(snapshots, "..", O_RDONLY | O_DIRECTORY | O_CLOEXEC), r = -1;
    while (fd >= 0 && (r = flock(fd, how)) != 0 && errno == EINTR)
        continue;
    if (r == 0)
        return fd;
    r = error_set_errno(err, errno, "cannot lock the snapshots");
    snapshot_tree_unlock(fd);
    return r;
}

void snapshot_tree_unlock(int fd)
{
    if (fd < 0)
        return;
    flock(fd, LOCK_UN); // a child of this process may still have the descriptor
    close(fd);
}

static char *tree_entry(const char *name, const char *file, char out[ENTRY_SIZE])
{
    snprintf(out, ENTRY_SIZE, "%.*s/%s", NAME_LIMIT, name, file);
    return out;
}

int snapshot_tree_open_directory(int snapshots, const char *name)
{
    int fd = openat(snapshots, name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

json_t *snapshot_tree_read_file(int dir, const char *path, struct error *err)
{
    json_error_t why;
    int fd = regular_file_open(dir, path);
    FILE *file = fd < 0 ? NULL : fdopen(fd, "r"); // json_loadfd() would read single bytes
    json_t *record = file ? json_loadf(file, 0, &why) : NULL;
    if (fd < 0)
        error_set_errno(err, -fd, "cannot read '%s'", path);
    else if (!file || ferror(file))
        error_set_errno(err, file ? EIO : ENOMEM, "cannot read '%s'", path);
    else if (!record)
        error_set(err, EINVAL, "'%s' is corrupt: %s", path, why.text);
    if (file)
        fclose(file);
    else
        cleanup_close(&fd);
    return snapshot_record_check(record, path, err);
}

json_t *snapshot_tree_read(int snapshots, const char *name, struct error *err)
{
    auto_close int dir = snapshot_tree_open_directory(snapshots, name);
    if (dir >= 0)
        return snapshot_tree_read_file(dir, RECORD, err);
    error_set_errno(err, -dir, "cannot read '%s/" RECORD "'", name);
    return NULL;
}

bool snapshot_tree_is_removed(int snapshots, const char *name)
{
    char path[ENTRY_SIZE];
    return faccessat(snapshots, tree_entry(name, REMOVED, path), F_OK, 0) == 0;
}

// Returns "" if there is none.
static const char *tree_parent_of(const json_t *record)
{
    const char *parent = json_string_value(json_object_get(record, "parent"));
    return parent && snapshot_name_is_valid(parent) ? parent : "";
}

// Returns the names in a directory that `is_wanted` accepts, or NULL with errno.
static json_t *tree_names(int dir, bool (*is_wanted)(const char *name))
{
    auto_free char **all = directory_names(dir, ".");
    json_auto_t *names = all ? json_array() : NULL;
    for (char **name = all; name && *name; name++)
        if (is_wanted(*name) && json_array_append_new(names, json_string(*name)) != 0) {
            errno = ENOMEM;
            return NULL;
        }
    return json_incref(names);
}

static const char *tree_name_at(const json_t *names, size_t index)
{
    return json_string_value(json_array_get(names, index));
}

// ---- what users see ----

// The children of a removed snapshot are shown as children of its parent.
static void tree_skip_removed(int snapshots, char name[NAME_LIMIT + 1])
{
    enum { STEPS_LIMIT = 100000 }; // damaged records may form a cycle
    for (int i = 0; *name && snapshot_tree_is_removed(snapshots, name); i++) {
        json_auto_t *record = i < STEPS_LIMIT ? snapshot_tree_read(snapshots, name, NULL) : NULL;
        snprintf(name, NAME_LIMIT + 1, "%s", tree_parent_of(record));
    }
}

static void tree_read_present(int snapshots, char name[NAME_LIMIT + 1])
{
    auto_close int fd = regular_file_open(snapshots, SNAPSHOT_PRESENT);
    ssize_t n = fd < 0 ? 0 : read(fd, name, NAME_LIMIT);
    name[n > 0 ? n : 0] = 0;
    if (!snapshot_name_is_valid(name))
        name[0] = 0;
}

void snapshot_tree_present(int snapshots, char name[NAME_LIMIT + 1])
{
    tree_read_present(snapshots, name);
    tree_skip_removed(snapshots, name);
}

int snapshot_tree_set_present(int snapshots, const char *name)
{
    return replace_file(snapshots, SNAPSHOT_PRESENT, name, 0600);
}

static uint64_t tree_bytes_of(int snapshots, const char *name)
{
    uint64_t bytes = 0;
    struct stat st;
    auto_close int dir = snapshot_tree_open_directory(snapshots, name);
    json_auto_t *files = dir < 0 ? NULL : tree_names(dir, name_is_valid);
    for (size_t i = 0; i < json_array_size(files); i++)
        if (fstatat(dir, tree_name_at(files, i), &st, AT_SYMLINK_NOFOLLOW) == 0)
            bytes += (uint64_t)st.st_blocks * 512;
    return bytes;
}

static json_t *tree_describe(int snapshots, const char *name, const char *present)
{
    char parent[NAME_LIMIT + 1];
    json_auto_t *record = snapshot_tree_read(snapshots, name, NULL);
    if (!record || snapshot_tree_is_removed(snapshots, name))
        return NULL;
    snprintf(parent, sizeof(parent), "%s", tree_parent_of(record));
    tree_skip_removed(snapshots, parent);
    return json_pack(
        "{s:s, s:O*, s:O*, s:I, s:O*, s:s, s:b}", "name", name, "created",
        json_object_get(record, "created"), "created_ns", json_object_get(record, "created_ns"),
        "bytes", (json_int_t)tree_bytes_of(snapshots, name), "memory",
        json_object_get(record, "memory"), "parent", parent, "present", strcmp(name, present) == 0);
}

static json_int_t tree_time_of(const json_t *snapshot)
{
    return json_integer_value(json_object_get(snapshot, "created_ns"));
}

static json_t *tree_describe_all(int snapshots, const json_t *names)
{
    char present[NAME_LIMIT + 1];
    json_t *list = json_array();
    snapshot_tree_present(snapshots, present);
    for (size_t i = 0; i < json_array_size(names); i++) {
        json_t *snapshot = tree_describe(snapshots, tree_name_at(names, i), present);
        size_t at = json_array_size(list);
        while (at > 0 && tree_time_of(json_array_get(list, at - 1)) > tree_time_of(snapshot))
            at--;
        if (snapshot)
            json_array_insert_new(list, at, snapshot);
    }
    return list;
}

// Takes no lock. If a merge ended meanwhile, the list could name a parent that no longer exists, so
// retry until the directory's entries are the same before and after.
json_t *snapshot_tree_list(int snapshots)
{
    for (;;) {
        json_auto_t *names = tree_names(snapshots, snapshot_name_is_valid);
        if (!names)
            return NULL;
        json_t *list = tree_describe_all(snapshots, names);
        json_auto_t *again = tree_names(snapshots, snapshot_name_is_valid);
        if (!again || json_equal(names, again))
            return list;
        json_decref(list);
    }
}

// ---- layers ----

// `child` is the record of the layer above; NULL: none. Returns the snapshot's record, or NULL with
// a message.
static json_t *tree_add_layer(int snapshots, const char *name, const json_t *child,
                              const char *path, int flags, struct snapshot_layers *layers,
                              struct error *err)
{
    json_auto_t *record = snapshot_tree_read(snapshots, name, err);
    if (!record)
        return NULL;
    // A user may have deleted the parent's directory, and used its name again.
    if (child && !json_equal(json_object_get(child, "parent_created_ns"),
                             json_object_get(record, "created_ns"))) {
        error_set(err, ESTALE, "it was replaced after its child snapshots were taken");
        return NULL;
    }
    int number = snapshot_find_file(record, path, err);
    if (number < 0)
        return NULL;
    auto_close int dir = snapshot_tree_open_directory(snapshots, name);
    int r = dir < 0 ? error_set_errno(err, -dir, "cannot open its directory")
                    : snapshot_layers_add(layers, dir, (unsigned)number, flags, err);
    return r ? NULL : json_incref(record);
}

int snapshot_tree_add_parents(int snapshots, json_t *top, const char *path, int flags,
                              struct snapshot_layers *layers, struct error *err)
{
    json_auto_t *record = json_incref(top);
    for (; !block_reader_is_complete(&layers->reader); flags = O_RDONLY) {
        const char *name = tree_parent_of(record);
        if (!*name)
            return error_set(err, EBADMSG, "corrupt snapshot: a layer has no parent");
        json_auto_t *child = record;
        record = tree_add_layer(snapshots, name, child, path, flags, layers, err);
        if (!record)
            return error_prefix(err, "cannot read parent snapshot '%s'", name);
    }
    return 0;
}

int snapshot_tree_load_sums(int dir, const char *name, const json_t *entry,
                            struct snapshot_layers *layers, struct error *err)
{
    const uint64_t size = layers->reader.size;
    if (json_object_get(entry, "size") && json_field_number(entry, "size") != size)
        return error_set(err, EBADMSG, "corrupt snapshot: file size doesn't match the metadata");
    layers->has_sums = json_object_get(entry, "sums") || faccessat(dir, name, F_OK, 0) == 0;
    int r = layers->has_sums ? snapshot_sums_load(&layers->sums, dir, name, size,
                                                  (uint32_t)json_field_number(entry, "sums"))
                             : 0;
    if (r == -EBADMSG)
        return error_set(err, EBADMSG, "checksum file '%s' is corrupt", name);
    return r ? error_set_errno(err, -r, "cannot read checksum file '%s'", name) : 0;
}

// With O_RDWR, the first two layers can be changed, and the checksums aren't needed.
static int tree_open_layers(int snapshots, const char *name, const char *path, int flags,
                            struct snapshot_layers *layers, struct error *err)
{
    char sums[SNAPSHOT_FILE_NAME_SIZE];
    json_auto_t *record = tree_add_layer(snapshots, name, NULL, path, flags, layers, err);
    int r =
        record ? snapshot_tree_add_parents(snapshots, record, path, flags, layers, err) : -EINVAL;
    if (!r && flags == O_RDONLY) {
        auto_close int dir = snapshot_tree_open_directory(snapshots, name);
        unsigned number = layers->numbers[0];
        r = snapshot_tree_load_sums(dir, snapshot_layers_name(number, ".sums", sums),
                                    json_array_get(json_object_get(record, "files"), number),
                                    layers, err);
    }
    return r ? error_prefix(err, "snapshot '%s'", name) : 0;
}

int snapshot_tree_open(int snapshots, const char *name, const char *path,
                       struct snapshot_layers *layers, struct error *err)
{
    return tree_open_layers(snapshots, name, path, O_RDONLY, layers, err);
}

// ---- removing ----

int snapshot_tree_remove(int snapshots, const char *name)
{
    auto_close int dir = snapshot_tree_open_directory(snapshots, name);
    if (dir < 0)
        return dir;
    auto_close int fd =
        openat(dir, REMOVED, O_RDONLY | O_CREAT | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC, 0600);
    return fd < 0 || fsync(fd) != 0 || fsync(dir) != 0 ? -errno : 0;
}

unsigned snapshot_tree_count_removed(int snapshots)
{
    json_auto_t *names = tree_names(snapshots, snapshot_name_is_valid);
    unsigned count = 0;
    for (size_t i = 0; i < json_array_size(names); i++)
        count += snapshot_tree_is_removed(snapshots, tree_name_at(names, i));
    return count;
}

// Adds the names of a snapshot's children to `children`. Fails if another snapshot's record can't
// be read, because that snapshot may be a child. Damaged records of removed snapshots are ignored.
static int tree_find_children(int snapshots, const char *name, json_t *children, struct error *err)
{
    json_auto_t *names = tree_names(snapshots, snapshot_name_is_valid);
    if (!names)
        return error_set_errno(err, errno, "cannot list snapshots");
    for (size_t i = 0; i < json_array_size(names); i++) {
        struct error why = {0};
        const char *other = tree_name_at(names, i);
        json_auto_t *record = snapshot_tree_read(snapshots, other, &why);
        bool is_none = why.code == ENOENT || why.code == ENOTDIR;
        if (!record && !is_none &&
            !(why.code == EINVAL && snapshot_tree_is_removed(snapshots, other)))
            return error_set(err, why.code, "%s", why.message);
        if (strcmp(tree_parent_of(record), name) == 0 &&
            json_array_append(children, json_array_get(names, i)) != 0)
            return error_set(err, ENOMEM, "out of memory");
    }
    return 0;
}

struct tree_merge {
    int snapshots, dir; // the directories of all snapshots and of the removed one
    const json_t *record;
    const char *child;
    int child_dir;
    bool is_last; // this is the last child
};

static int tree_merge_file(const struct tree_merge *m, unsigned number, const char *path,
                           struct error *err)
{
    int r = snapshot_layers_is_layer(m->child_dir, number);
    if (r == 0) // a whole copy; an interrupted merge may have left its former layer
        snapshot_layers_remove(m->child_dir, number);
    if (r <= 0)
        return r ? error_set_errno(err, -r, "cannot read snapshot '%s'", m->child) : 0;
    struct snapshot_layers layers = {0};
    r = tree_open_layers(m->snapshots, m->child, path ? path : "", O_RDWR, &layers, err);
    if (!r && layers.reader.count > 1) {
        r = snapshot_layers_merge(&layers, m->child_dir, m->dir, m->is_last);
        if (r)
            error_set_errno(err, -r, "cannot merge its data into '%s'", m->child);
    }
    snapshot_layers_close(&layers);
    return r;
}

// Afterwards the child's parent is the removed snapshot's parent.
static int tree_merge_child(struct tree_merge *m, struct error *err)
{
    json_auto_t *record = snapshot_tree_read(m->snapshots, m->child, err);
    if (!record)
        return -err->code;
    auto_close int dir = m->child_dir = snapshot_tree_open_directory(m->snapshots, m->child);
    const json_t *files = json_object_get(record, "files");
    int r = dir < 0 ? error_set_errno(err, -dir, "cannot open snapshot '%s'", m->child) : 0;
    for (unsigned i = 0; i < json_array_size(files) && !r; i++)
        r = tree_merge_file(m, i, snapshot_path_of(json_array_get(files, i)), err);
    if (r)
        return r;
    json_t *created = json_object_get(m->record, "parent_created_ns");
    r = json_object_set_new(record, "parent", json_string(tree_parent_of(m->record))) ||
                json_object_set(record, "parent_created_ns", created ? created : json_null())
            ? -ENOMEM
            : snapshot_record_save(dir, RECORD, record);
    return r ? error_set_errno(err, -r, "cannot write metadata for '%s'", m->child) : 0;
}

static bool tree_is_data(const char *file)
{
    return name_is_valid(file) && strcmp(file, RECORD) != 0 && strcmp(file, REMOVED) != 0;
}

// Delete the data first: on a full file system, there is no space to write anything until then.
static int tree_delete(const struct tree_merge *m, const char *name)
{
    char present[NAME_LIMIT + 1];
    json_auto_t *files = tree_names(m->dir, tree_is_data);
    for (size_t i = 0; i < json_array_size(files); i++)
        unlinkat(m->dir, tree_name_at(files, i), 0);
    tree_read_present(m->snapshots, present);
    int r = strcmp(present, name) == 0
                ? snapshot_tree_set_present(m->snapshots, tree_parent_of(m->record))
                : 0;
    if (r)
        return r;
    // NFS and FUSE keep a deleted file while it is open, and a restored machine has its memory file
    // open. So MERGED may outlast a merge, and then takes further snapshots.
    char waste[64] = MERGED;
    if (image_remove_tree(m->snapshots, MERGED) != 0)
        snprintf(waste, sizeof(waste), MERGED "/%" PRIu64, clock_realtime_ns());
    // Rename the snapshot durably before deleting its "removed" file, so that it can't reappear.
    if (renameat(m->snapshots, name, m->snapshots, waste) != 0 || fsync(m->snapshots) != 0)
        return -errno;
    r = image_remove_tree(m->snapshots, waste);
    return r == -ENOTEMPTY || r == -EBUSY ? 0 : r;
}

// Returns 1 if the snapshot was deleted, 0 if `only_leaf` has kept it, or -errno with a message.
static int tree_merge_one(int snapshots, const char *name, bool only_leaf, struct error *err)
{
    json_auto_t *record = snapshot_tree_read(snapshots, name, NULL);
    json_auto_t *children = json_array();
    auto_close int dir = snapshot_tree_open_directory(snapshots, name);
    struct tree_merge m = {.snapshots = snapshots, .dir = dir, .record = record};
    if (dir < 0)
        return error_set_errno(err, -dir, "cannot open its directory");
    // The merge changes the snapshot's files, so the removal must be durable.
    int r = snapshot_tree_remove(snapshots, name);
    if (r)
        return error_set(err, -r, "cannot update its metadata (%s)", strerror(-r));
    unlinkat(dir, "state", 0); // no child needs the memory file, and the merge may need its space
    r = tree_find_children(snapshots, name, children, err);
    size_t count = json_array_size(children);
    if (r || (count && only_leaf))
        return r;
    if (count && !record)
        return error_set(err, EBADMSG, "its metadata is unreadable, and '%s' depends on it",
                         tree_name_at(children, 0));
    for (size_t i = 0; i < count && !r; i++) {
        m.child = tree_name_at(children, i);
        m.is_last = i + 1 == count;
        r = tree_merge_child(&m, err);
    }
    if (r)
        return r;
    r = tree_delete(&m, name);
    return r ? error_set_errno(err, -r, "cannot delete the snapshot") : 1;
}

// Returns whether a snapshot was deleted.
static bool tree_merge_round(int snapshots, bool only_leaves, struct error *err)
{
    json_auto_t *names = tree_names(snapshots, snapshot_name_is_valid);
    bool progress = false;
    for (size_t i = 0; i < json_array_size(names); i++) {
        struct error why = {0};
        const char *name = tree_name_at(names, i);
        int r = snapshot_tree_is_removed(snapshots, name)
                    ? tree_merge_one(snapshots, name, only_leaves, &why)
                    : 0;
        if (r < 0)
            error_set(err, -r, "cannot finish removing snapshot '%s': %s", name, why.message);
        progress |= r > 0;
    }
    return progress;
}

int snapshot_tree_merge(int snapshots, struct error *err)
{
    struct error why = {0};
    if (!snapshot_tree_count_removed(snapshots) && faccessat(snapshots, MERGED, F_OK, 0) != 0)
        return 0;
    int lock = snapshot_tree_lock(snapshots, LOCK_EX, err);
    if (lock < 0)
        return lock;
    image_remove_tree(snapshots, MERGED);
    // Merge leaves first: that frees space, and avoids copying data into snapshots that are also
    // removed.
    do
        why = (struct error){0};
    while (tree_merge_round(snapshots, true, &why) || tree_merge_round(snapshots, false, &why));
    snapshot_tree_unlock(lock);
    return why.code ? error_set(err, why.code, "%s", why.message) : 0;
}
