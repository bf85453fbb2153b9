// Takes files that are known to be damaged out of a repository, so that no new backup depends on
// them (docs/internals/backups.md#damage).
#include "host/backups/backup.h"
#include "host/backups/repository.h"

static int backup_open_and_list(struct backup *backup, const struct backup_target *target,
                                const char *uuid, struct error *err)
{
    struct error why = {0};
    int r = repository_open(&backup->repository, target, REPOSITORY_WRITE, &backup->observer, err);
    if (r)
        return r;
    r = repository_list(backup->repository, uuid, &backup->list, &why);
    if (r && r != -EBADMSG) {
        *err = why;
        return r;
    }
    if (r)
        backup_observer_note(&backup->observer, "%s", why.message);
    return 0;
}

// ferry does without that, but restic would look for blocks in the removed files.
static void backup_rebuild_index(const struct backup_target *target,
                                 const struct backup_observer *observer)
{
    struct error why = {0};
    if (backup_run_restic(target,
                          (const char *const[]){"restic", "rebuild-index", "--no-cache", NULL},
                          &why) != 0)
        backup_observer_note(observer, "the index still lists the corrupt files: %s", why.message);
}

int backup_open_for_writing(struct backup *backup, const struct backup_target *target,
                            const char *uuid, const struct backup_observer *observer,
                            struct error *err)
{
    const struct backup_observer kept = observer ? *observer : (struct backup_observer){0};
    unsigned removed = 0;
    *backup = (struct backup){.observer = kept};
    int r = backup_open_and_list(backup, target, uuid, err);
    if (!r)
        r = repository_salvage(backup->repository, &removed, err);
    if (r || !removed)
        return r;
    backup_observer_note(
        &kept,
        "removed %u corrupt file%s from the repository and salvaged the intact blocks. Lost blocks "
        "will be backed up again if they're still on the disks",
        removed, removed == 1 ? "" : "s");
    backup_close(backup);
    backup_rebuild_index(target, &kept);
    backup->observer = kept;
    return backup_open_and_list(backup, target, uuid, err);
}
