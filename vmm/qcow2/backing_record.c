#include "vmm/qcow2/backing_record.h"

#include <fcntl.h>
#include <string.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/log.h"
#include "devices/block/block_base.h"

// One entry for each layer. The digest of the disk's own file has only a stamp.
struct backing_entry {
    uint8_t digest[BLOCK_DIGEST_SIZE], name_crc[4];
};

struct backing_layer {
    struct block_digest then, now;
    bool is_renamed, is_modified;
};

const char *backing_record_path(const char *disk, char out[PATH_MAX])
{
    if (snprintf(out, PATH_MAX, "%s.ferry-backing", disk) >= PATH_MAX)
        *out = 0;
    return out;
}

int backing_record_delete(const char *disk)
{
    char path[PATH_MAX];
    return access(backing_record_path(disk, path), F_OK) == 0 ? path_remove(path) : 0;
}

static struct block_digest backing_stamp_of(int fd)
{
    struct stat st = {0};
    const bool is_known = fstat(fd, &st) == 0;
    return (struct block_digest){.is_known = is_known, .stamp = file_stamp_of(&st)};
}

void backing_record_stamp(int record, int image)
{
    const struct block_digest digest = backing_stamp_of(image);
    uint8_t bytes[BLOCK_DIGEST_SIZE];
    block_digest_encode(&digest, bytes);
    file_range_write(record, bytes, sizeof(bytes), 0);
}

// Whether another program also modified a file above layer `changed`, as a commit does. After a
// crash, a restore or a move, that may have been ferry, so the file must also be the newer one.
static bool backing_is_explained(const struct qcow2_chain *chain,
                                 const struct backing_layer *layers, unsigned changed)
{
    const struct file_stamp *base = &layers[changed].now.stamp;
    const bool is_copy = base->inode != layers[changed].then.stamp.inode;
    // With lazy refcounts, a commit ends by clearing a flag in the backing file.
    const uint64_t margin = chain->layers[changed].is_lazy ? 10 * NSEC_PER_SEC : 0;
    for (unsigned i = 0; i < changed; i++) {
        const struct file_stamp *now = &layers[i].now.stamp, *then = &layers[i].then.stamp;
        const bool is_foreign = now->inode == then->inode ? then->ctime_ns != 0 : is_copy;
        if (layers[i].is_modified && (is_foreign || now->mtime_ns + margin >= base->mtime_ns))
            return true;
    }
    return false;
}

// Only the deepest change counts, because a commit or rebase also modifies the files above it.
static int backing_compare(const struct qcow2_chain *chain, const struct backing_layer *layers,
                           struct error *err)
{
    unsigned i = QCOW2_CHAIN_LIMIT - 1;
    while (i > 0 && !layers[i].is_renamed && !layers[i].is_modified)
        i--;
    if (i == 0 || layers[i].is_renamed || backing_is_explained(chain, layers, i))
        return 0;
    return error_set(
        err, ESTALE,
        "cannot use disk '%s': its backing file '%s' changed, so the guest could see a mix of two "
        "images. Restore the original file, or accept the change: ferry disk accept-backing %s",
        chain->layers[0].path, chain->layers[i].path, chain->layers[0].path);
}

int backing_record_check(const struct qcow2_chain *chain, enum backing_use use, int *record,
                         struct error *err)
{
    struct backing_entry entries[QCOW2_CHAIN_LIMIT] = {0};
    struct backing_layer layers[QCOW2_CHAIN_LIMIT] = {0};
    char path[PATH_MAX];
    struct stat st;
    if (chain->count == 1 || fstat(chain->layers[0].fd, &st) != 0 || !S_ISREG(st.st_mode))
        return 0;
    backing_record_path(chain->layers[0].path, path);
    auto_close int fd = block_base_open_record(
        path, &st, O_RDWR | (use == BACKING_CREATE ? O_CREAT : 0), &layers->then);
    if (fd == -EACCES || fd == -EROFS)
        fd = block_base_open_record(path, &st, O_RDONLY, &layers->then);
    if (fd < 0 && use == BACKING_CREATE)
        log_warning("cannot create '%s', so changes to backing files won't be detected", path);
    if (fd < 0)
        return 0;
    file_range_read_all(fd, entries, sizeof(entries), 0); // a new record is empty

    for (unsigned i = 0; i < QCOW2_CHAIN_LIMIT; i++) {
        const struct qcow2_layer *file = &chain->layers[i];
        struct backing_layer *layer = &layers[i];
        layer->is_renamed = bytes_get_u32(entries[i].name_crc) != file->name_crc;
        bytes_put_u32(entries[i].name_crc, file->name_crc);
        if (i >= chain->count || file->is_device)
            continue;
        block_digest_decode(entries[i].digest, &layer->then);
        layer->now = backing_stamp_of(file->fd);
        if (i == 0) {
            layer->is_modified = layer->now.stamp.mtime_ns != layer->then.stamp.mtime_ns;
            if (!file->read_only)
                layer->now.stamp.ctime_ns = 0; // in use, until backing_record_stamp()
        } else if (!file_stamp_equal(&layer->now.stamp, &layer->then.stamp)) {
            struct block_map_header found = {0};
            int r =
                use == BACKING_INHERIT ? 0 : block_base_describe(file->fd, file->path, &found, err);
            if (r || use == BACKING_INHERIT)
                return r;
            layer->now = found.base_digest;
            layer->is_modified =
                layer->then.is_known &&
                memcmp(layer->now.sha256, layer->then.sha256, sizeof(layer->now.sha256)) != 0;
        } else {
            continue;
        }
        block_digest_encode(&layer->now, entries[i].digest);
    }
    int r = backing_compare(chain, layers, err);
    if (r || use == BACKING_COMPARE)
        return r;
    r = use == BACKING_INHERIT ? 0 : file_range_write(fd, entries, sizeof(entries), 0);
    if (r)
        log_warning("cannot update '%s', so changes to backing files may go undetected", path);
    else
        *record = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    return 0;
}
