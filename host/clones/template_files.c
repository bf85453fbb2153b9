#include "host/clones/template_files.h"

#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/sync_directory.h"
#include "devices/block/block_base.h"
#include "host/machines/host_path.h"
#include "host/snapshots/snapshot_tree.h"
#include "host/snapshots/snapshots_internal.h"

int template_files_disk_path(const char *directory, unsigned number, char out[PATH_MAX],
                             struct error *err)
{
    char file[24];
    snprintf(file, sizeof(file), "disk%u", number);
    return host_path_join(directory, file, out, err);
}

// The original's process has written the snapshot's files. If a hostile process kept one open, it
// could change its clones later. The kernel grants a read lease only on a file without writers.
static bool template_files_has_no_writer(int fd)
{
    // The default signal for a broken lease would terminate this process.
    return fcntl(fd, F_SETSIG, SIGURG) == 0 && fcntl(fd, F_SETLEASE, F_RDLCK) == 0 &&
           fcntl(fd, F_SETLEASE, F_UNLCK) == 0;
}

static bool template_files_move(const struct snapshot_source *source, const char *file,
                                const char *path)
{
    const char *name;
    auto_close int from = snapshot_tree_open_directory(source->snapshots, source->name);
    auto_close int to = path_open_parent(path, &name);
    return from >= 0 && to >= 0 && renameat(from, file, to, name) == 0;
}

// `file` is the name of the contents in the snapshot's directory, if they are one whole file.
static int template_files_store(const struct snapshot_source *source,
                                struct snapshot_layers *contents, const char *file,
                                const char *path, unsigned flags, struct error *err)
{
    bool is_moved = flags & TEMPLATE_TAKES_FILES && contents->reader.count == 1 &&
                    template_files_has_no_writer(contents->reader.layers[0].fd) &&
                    template_files_move(source, file, path);
    int r = is_moved ? 0 : snapshots_write_file(contents, path, 0, err);
    if (r)
        return r;
    auto_close int fd = path_open(path, O_RDONLY | O_NOFOLLOW | O_CLOEXEC, 0);
    if (fd >= 0)
        fchmod(fd, 0400); // not every file system has modes
    r = fd < 0 ? fd : sync_directory_of(path);
    return r ? error_set_errno(err, -r, "cannot write '%s'", path) : 0;
}

static int template_files_write_disk(const struct snapshot_source *source,
                                     const struct disk_config *then, const char *directory,
                                     unsigned flags, struct error *err)
{
    char path[PATH_MAX], file[SNAPSHOT_FILE_NAME_SIZE];
    auto_layers struct snapshot_layers contents = {0};
    int number = snapshot_find_file(source->record, then->path, err);
    int r = number < 0 ? number : template_files_disk_path(directory, then->number, path, err);
    if (!r)
        r = snapshot_source_open_disk(source, then, !(flags & TEMPLATE_TAKES_FILES),
                                      &contents.reader, err);
    if (!r)
        r = template_files_store(
            source, &contents, snapshot_layers_name((unsigned)number, "", file), path, flags, err);
    if (!r)
        block_base_prepare(path);
    return r;
}

int template_files_write(const struct snapshot_source *source, const char *directory,
                         unsigned flags, struct error *err)
{
    char path[PATH_MAX];
    auto_layers struct snapshot_layers state = {0};
    int r = 0;
    for (unsigned i = 0; i < source->then.disk_count && !r; i++)
        if (!source->then.disks[i].read_only)
            r = template_files_write_disk(source, &source->then.disks[i], directory, flags, err);
    if (!r && snapshot_source_has_variables(source)) {
        r = host_path_join(directory, TEMPLATE_VARIABLES, path, err);
        if (!r)
            r = snapshot_source_copy_file(source, source->then.firmware_vars, path, err);
    }
    if (r || !(flags & TEMPLATE_WITH_MEMORY))
        return r;
    r = host_path_join(directory, TEMPLATE_STATE, path, err);
    if (!r)
        r = snapshot_source_open_state(source, &state, err);
    return r ? r : template_files_store(source, &state, "state", path, flags, err);
}
