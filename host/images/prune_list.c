#include "host/images/prune_list.h"

#include <fcntl.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/json_fields.h"
#include "host/images/store_internal.h"

bool prune_offer(struct prune_list *list, const char *kind, const char *name, const char *path,
                 uint64_t bytes)
{
    const bool is_listed = json_list_find(list->items, "path", path) != NULL;
    if (!list->is_confirmed && !is_listed)
        json_array_append_new(list->items, json_pack("{s:s, s:s, s:s, s:I, s:s}", "kind", kind,
                                                     "name", name, "path", path, "stored_bytes",
                                                     (json_int_t)bytes, "state", "unused"));
    return list->is_confirmed && is_listed;
}

void prune_record(struct prune_list *list, const char *path, int result, const struct error *why)
{
    json_t *item = json_list_find(list->items, "path", path);
    json_object_set_new(item, "state", json_string(result ? "failed" : "removed"));
    if (result)
        json_object_set_new(item, "error", json_string(why->message));
}

uint64_t prune_measure(int dir, const char *path)
{
    struct stat st;
    auto_close int fd = openat(dir, path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0)
        return fstatat(dir, path, &st, AT_SYMLINK_NOFOLLOW) == 0 ? (uint64_t)st.st_blocks * 512 : 0;
    uint64_t bytes = 0;
    auto_free char **names = directory_names(fd, ".");
    for (char **name = names; name && *name; name++)
        bytes += prune_measure(fd, *name);
    return bytes;
}

void prune_temporary(struct prune_list *list, const char *directory, const char *entry,
                     const char *lock)
{
    char path[PATH_MAX];
    struct error why = {0};
    if (snprintf(path, sizeof(path), "%s/%s", directory, entry) >= PATH_MAX ||
        access(path, F_OK) != 0)
        return;
    auto_close int dir = open(directory, O_PATH | O_DIRECTORY | O_CLOEXEC);
    auto_close int held = lock ? openat(dir, lock, O_RDWR | O_NOFOLLOW | O_CLOEXEC) : -1;
    if (lock && (held < 0 ? errno != ENOENT : flock(held, LOCK_EX | LOCK_NB) != 0))
        return;
    if (!prune_offer(list, "temporary", path, path, prune_measure(dir, entry)))
        return;
    const int r = image_remove_tree(dir, entry);
    prune_record(list, path, r ? error_set_errno(&why, -r, "cannot delete its files") : 0, &why);
}
