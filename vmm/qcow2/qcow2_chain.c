#include "vmm/qcow2/qcow2_chain.h"

#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/files/confined_path.h"
#include "base/retry.h"
#include "base/text/shell.h"
#include "devices/block/block_image.h"

// ---- locks ----

// QEMU announces what it does with a file, and what it forbids, by shared locks on these bytes.
enum {
    QEMU_READS = 100,
    QEMU_WRITES = 101,
    QEMU_FORBIDS_READS = 200,
    QEMU_LOCKS_END = 300,
    QEMU_FORBIDS_WRITES = 201,
    QEMU_FORBIDS_RESIZE = 203
};

// Unlike block_image_lock(), this takes only QEMU's bytes, and doesn't search /proc for a holder.
int qcow2_chain_lock_for_reading(int fd, const char *path, struct error *err)
{
    static const off_t bytes[] = {QEMU_READS, QEMU_FORBIDS_WRITES, QEMU_FORBIDS_RESIZE, 0};
    struct flock writer = {.l_type = F_WRLCK, .l_start = QEMU_WRITES, .l_len = 1};
    int r = 0;
    for (const off_t *byte = bytes; *byte && !r; byte++)
        r = fcntl(fd, F_OFD_SETLK,
                  &(struct flock){.l_type = F_RDLCK, .l_start = *byte, .l_len = 1});
    if (!r)
        r = fcntl(fd, F_OFD_GETLK, &writer);
    if (r && errno != EAGAIN && errno != EACCES)
        return error_set_errno(err, errno, "cannot lock disk image '%s'", path);
    // A shared lock from the first byte on is that of a raw disk's reader, which is about to
    // release QEMU's bytes.
    if (!r && (writer.l_type == F_UNLCK || writer.l_start == 0))
        return 0;
    return error_set(
        err, EAGAIN,
        "another process or machine is writing to disk image '%s'. Stop it and try again", path);
}

// Afterwards QEMU's bytes claim everything, and allow nothing but `qemu-img info --force-share`.
int qcow2_chain_lock_for_writing(int fd, const char *path, struct error *err)
{
    struct flock shared = {
        .l_type = F_RDLCK, .l_start = QEMU_READS, .l_len = QEMU_LOCKS_END - QEMU_READS};
    struct flock freed = {.l_type = F_UNLCK, .l_start = QEMU_FORBIDS_READS, .l_len = 1};
    int r = block_image_lock(fd, path, false, err);
    if (!r && fcntl(fd, F_OFD_SETLK, &shared) == 0)
        fcntl(fd, F_OFD_SETLK, &freed);
    return r;
}

// The server of a machine that was killed needs a moment to close the file.
static int qcow2_chain_lock(const struct qcow2_layer *layer, struct error *err)
{
    enum { LIMIT_MS = 2000, PAUSE_MS = 16 };
    struct retry retry = retry_begin(LIMIT_MS, PAUSE_MS);
    for (;;) {
        int r = layer->read_only ? qcow2_chain_lock_for_reading(layer->fd, layer->path, err)
                                 : qcow2_chain_lock_for_writing(layer->fd, layer->path, err);
        if (!r && err)
            err->code = 0;
        if (r != -EAGAIN || !retry_pause(&retry))
            return r;
    }
}

// ---- headers ----

int qcow2_chain_read_header(int fd, const char *path, struct qcow2_header *header,
                            char backing[PATH_MAX], struct error *err)
{
    *backing = 0;
    int r = qcow2_header_read(fd, header, err);
    if (r)
        error_prefix(err, "cannot read disk image '%s'", path);
    if (r || !*header->backing)
        return r;
    const int directory = *header->backing == '/' ? 0 : (int)(basename(path) - path);
    return snprintf(backing, PATH_MAX, "%.*s%s", directory, path, header->backing) < PATH_MAX
               ? 0
               : error_set_errno(err, ENAMETOOLONG, "cannot resolve the backing file of '%s'",
                                 path);
}

int qcow2_chain_peek(const char *path, struct qcow2_header *header, char backing[PATH_MAX],
                     struct error *err)
{
    auto_close int fd = path_open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    return fd < 0 ? error_set_errno(err, -fd, "cannot open disk image '%s'", path)
                  : qcow2_chain_read_header(fd, path, header, backing, err);
}

static int qcow2_chain_check_header(const char *path, const struct qcow2_header *header,
                                    struct error *err)
{
    if (header->is_encrypted || header->has_data_file)
        return error_set(
            err, EINVAL,
            "disk image '%s' %s, which isn't supported. Create a plain copy with qemu-img convert",
            path, header->is_encrypted ? "is encrypted" : "has an external data file");
    if (!*header->backing || strcmp(header->backing_format, "raw") == 0 ||
        strcmp(header->backing_format, "qcow2") == 0)
        return 0;
    return error_set(err, EINVAL,
                     "disk image '%s' doesn't specify a supported backing format (raw or qcow2). "
                     "To set it, run: qemu-img rebase -u -b FILE -F FORMAT %s",
                     path, shell_plain_or(path, "IMAGE"));
}

// ---- the chain ----

// Returns the configuration's name for the backing file that the header of `path` names, or NULL.
static const char *qcow2_chain_find_allowed(const struct disk_config *disk, const char *path,
                                            const char *backing, struct error *err)
{
    struct stat named, allowed;
    if (stat(backing, &named) != 0) {
        error_set_errno(err, errno, "cannot access backing file '%s' for disk image '%s'", backing,
                        path);
        return NULL;
    }
    for (unsigned i = 0; i < DISK_BACKING_LIMIT && disk->backing[i]; i++)
        if (stat(disk->backing[i], &allowed) == 0 && allowed.st_dev == named.st_dev &&
            allowed.st_ino == named.st_ino)
            return disk->backing[i];
    error_set(
        err, EPERM,
        "disk image '%s' needs access to its backing file '%s'. To let the guest read that file, "
        "append ',backing=%s' to the --disk value (<backingStore> in libvirt). If the disk "
        "already belongs to a machine, use `ferry set NAME --disk ID,backing=...`",
        path, backing, shell_plain_or(backing, "FILE"));
    return NULL;
}

static int qcow2_chain_add(struct qcow2_chain *chain, const struct disk_config *disk,
                           struct qcow2_layer layer, struct error *err)
{
    const struct block_file_config config = {.read_only = layer.read_only};
    struct stat st = {0};
    if (chain->count == QCOW2_CHAIN_LIMIT)
        return error_set(err, EINVAL, "the backing chain of '%s' contains a loop", disk->path);
    if (stat(layer.path, &st) == 0 && !S_ISREG(st.st_mode) && !S_ISBLK(st.st_mode))
        return error_set(err, EINVAL, "'%s' is not a regular file or block device", layer.path);
    layer.is_device = S_ISBLK(st.st_mode);
    layer.fd = block_image_open(layer.path, &config, err);
    if (layer.fd < 0)
        return layer.fd;
    chain->layers[chain->count++] = layer;
    return 0;
}

int qcow2_chain_open(struct qcow2_chain *chain, const struct disk_config *disk, bool lock,
                     struct error *err)
{
    struct qcow2_layer next = {.path = disk->path, .read_only = disk->read_only};
    while (next.path) {
        struct qcow2_header header;
        char backing[PATH_MAX];
        const struct qcow2_layer *layer = &chain->layers[chain->count];
        int r = qcow2_chain_add(chain, disk, next, err);
        if (!r && lock)
            r = qcow2_chain_lock(layer, err);
        if (r || layer->is_raw)
            return r;
        r = qcow2_chain_read_header(layer->fd, layer->path, &header, backing, err);
        if (r == -ENODATA && chain->count == 1)
            return error_set(err, EINVAL,
                             "disk image '%s' is not in qcow2 format. If it's a raw disk, add "
                             ",format=raw to its --disk option",
                             disk->path);
        if (r)
            return r;
        r = qcow2_chain_check_header(layer->path, &header, err);
        if (r)
            return r;
        if (chain->count == 1)
            chain->size = header.size;
        if (!*backing)
            return 0;
        next =
            (struct qcow2_layer){.path = qcow2_chain_find_allowed(disk, layer->path, backing, err),
                                 .name_crc = crc32c(0, header.backing, strlen(header.backing)),
                                 .is_raw = strcmp(header.backing_format, "raw") == 0,
                                 .read_only = true};
    }
    return -err->code;
}

int qcow2_chain_allow_backing(struct disk_config *disk, qcow2_backing_rule *allows,
                              const void *opaque, struct error *err)
{
    char named[PATH_MAX], path[PATH_MAX];
    const char *file = disk->path;
    for (unsigned i = 0; i < QCOW2_CHAIN_LIMIT; i++) {
        struct qcow2_header header = {0};
        int r = qcow2_chain_peek(file, &header, named, err);
        if (r || !*named)
            return r;
        if (!allows(opaque, named, path))
            return error_set(err, EPERM,
                             "disk image '%s' refers to a backing file that isn't allowed", file);
        r = disk_config_allow_backing(disk, path, err);
        if (r || strcmp(header.backing_format, "qcow2") != 0)
            return r;
        file = path;
    }
    return error_set(err, EINVAL, "the backing chain of '%s' contains a loop", disk->path);
}

void qcow2_chain_close(struct qcow2_chain *chain)
{
    while (chain->count)
        close(chain->layers[--chain->count].fd);
}
