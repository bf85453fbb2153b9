// Frees the files of interrupted snapshots and restores, for `ferry prune` and for janitors.
#include <fcntl.h>
#include <sys/file.h>

#include "base/cleanup.h"
#include "base/process/janitor.h"
#include "host/disks/disk_files.h"
#include "host/images/prune_list.h"
#include "host/snapshots/snapshot_tree.h"
#include "host/snapshots/snapshots_internal.h"

static bool snapshot_prune_lacks(const struct snapshot_home *home, const char *file)
{
    char path[PATH_MAX];
    return snapshots_path(home, file, path, NULL) == 0 && access(path, F_OK) != 0 &&
           errno == ENOENT;
}

static void snapshot_prune_staged(const struct snapshot_home *home, struct prune_list *list)
{
    char path[PATH_MAX];
    // Once a restore is committed, its copies are the machine's disks.
    if (!snapshot_prune_lacks(home, RESTORING) || snapshots_path(home, STAGING, path, NULL) != 0)
        return;
    json_auto_t *record = snapshots_read_record(home, path, &(struct error){0});
    for (size_t i = 0; i < json_array_size(json_object_get(record, "files")); i++) {
        snapshot_restore_file_at(&(struct snapshot_restore){.record = record}, i, path);
        if (access(path, F_OK) != 0 ||
            !prune_offer(list, "temporary", path, path, prune_measure(AT_FDCWD, path)))
            continue;
        struct error why = {0};
        const int r = disk_files_delete_medium(path, &why);
        prune_record(list, path, r, &why);
    }
}

int snapshot_prune(const struct snapshot_home *home, struct prune_list *list)
{
    char path[PATH_MAX];
    auto_close int fd = snapshots_open(home, false, NULL);
    if (fd < 0 || snapshots_path(home, "snapshots", path, NULL) != 0)
        return 0;
    // The record lock tells snapshots_lock() to wait for this cleanup instead of failing.
    fcntl(fd, F_OFD_SETLK, &(struct flock){.l_type = F_RDLCK});
    if (flock(fd, LOCK_EX | LOCK_NB) != 0)
        return -EBUSY;
    prune_temporary(list, path, SNAPSHOT_PARTIAL, NULL);
    snapshot_prune_staged(home, list);
    flock(fd, LOCK_UN);
    return 0;
}

static int snapshot_prune_all(const void *home)
{
    json_auto_t *items = json_array();
    const int r = snapshot_prune(home, &(struct prune_list){.items = items});
    return r ? r : snapshot_prune(home, &(struct prune_list){.items = items, .is_confirmed = true});
}

int snapshots_start_janitor(const struct snapshot_home *home)
{
    return home->directory ? 0 : janitor_start(snapshot_prune_all, home);
}
