#include "vmm/qcow2/backing_record.h"

#include <fcntl.h>
#include <string.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/log.h"
#include "base/text/shell.h"
#include "devices/block/block_base.h"

enum { SLOW_DIGEST_BYTES = 256 << 20 };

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

void backing_record_stamp(int record, int image, bool is_in_use)
{
    struct block_digest digest = backing_stamp_of(image);
    uint8_t bytes[BLOCK_DIGEST_SIZE];
    if (is_in_use)
        digest.stamp.inode = 0;
    block_digest_encode(&digest, bytes);
    if (lseek(record, 0, SEEK_END) > 0) // a full file system can leave the record empty
        file_range_write(record, bytes, sizeof(bytes), 0);
}

// A commit empties the file above. After several commits, a middle file may look as it did before.
static bool backing_is_committed(const struct qcow2_chain *chain,
                                 const struct backing_layer *layers, unsigned changed)
{
    for (unsigned i = changed; i-- > 0 && qcow2_header_is_empty(chain->layers[i].fd);)
        if (layers[i].is_modified)
            return true;
    return false;
}

// A rebase that keeps the name only shows as a later write to the disk's file. The inode rules out
// ferry's own writes: it differs after a restore or a copy, and is recorded as 0 during use.
static bool backing_is_rebased(const struct backing_layer *layers, unsigned changed)
{
    const struct file_stamp *top = &layers[0].now.stamp;
    if (layers[changed].is_renamed)
        return true;
    return changed == 1 && layers[0].is_modified && top->inode &&
           top->inode == layers[0].then.stamp.inode && top->mtime_ns > layers[1].now.stamp.ctime_ns;
}

// Only the deepest change counts, because a commit or rebase also modifies the files above it.
static int backing_compare(const struct qcow2_chain *chain, const struct backing_layer *layers,
                           enum backing_use use, struct error *err)
{
    unsigned i = QCOW2_CHAIN_LIMIT - 1;
    while (i > 0 && !layers[i].is_renamed && !layers[i].is_modified)
        i--;
    if (i == 0 || !layers[i].is_modified || backing_is_committed(chain, layers, i))
        return 0;
    // A later commit may have refilled a middle file that an earlier one had emptied.
    bool is_refilled = false;
    for (unsigned middle = i - 1; middle > 0 && layers[middle].is_modified; middle--)
        is_refilled |= backing_is_committed(chain, layers, middle);
    // Commits write in place.
    is_refilled &= layers[i].now.stamp.inode == layers[i].then.stamp.inode;
    if (!is_refilled && !backing_is_rebased(layers, i))
        return error_set(
            err, ESTALE,
            "disk '%s' isn't safe to use because its backing file '%s' has changed. Restore the "
            "original backing file or accept the change. Accepting it is safe only if the file was "
            "simply recompressed, if the disk was committed, rebased or recreated, or if you plan "
            "to overwrite the disk. To accept, run: ferry disk accept-backing %s",
            basename(chain->layers[0].path), chain->layers[i].path,
            shell_plain_or(chain->layers[0].path, "DISK"));
    if (use >= BACKING_UPDATE)
        fprintf(
            stderr,
            "warning: '%s' differs from the previous backing file of '%s'. Unless you committed "
            "that overlay, or rebased it without -u, the guest may see a mix of two images\n",
            chain->layers[i].path, chain->layers[i - 1].path);
    return 0;
}

// Copies the disk's owner and mode, so that one start with sudo doesn't lock the owner out.
static void backing_create(const char *path, const struct stat *disk)
{
    auto_close int fd = path_open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd >= 0 && fchown(fd, disk->st_uid, disk->st_gid) == 0)
        fchmod(fd, 0600 | (disk->st_mode & 0066));
    if (fd < 0 && fd != -EEXIST)
        log_warning("cannot create '%s', so changes to backing files won't be detected", path);
}

// Compares the chain with the recorded `entries`, and brings them up to date.
static int backing_examine(const struct qcow2_chain *chain, enum backing_use use,
                           struct backing_entry *entries, struct error *err)
{
    struct backing_layer layers[QCOW2_CHAIN_LIMIT] = {0};
    for (unsigned i = 0; i < QCOW2_CHAIN_LIMIT; i++) {
        const struct qcow2_layer *file = &chain->layers[i];
        struct backing_layer *layer = &layers[i];
        layer->is_renamed = bytes_get_u32(entries[i].name_crc) != file->name_crc;
        bytes_put_u32(entries[i].name_crc, file->name_crc);
        if (i >= chain->count || file->is_device)
            continue;
        block_digest_decode(entries[i].digest, &layer->then);
        layer->now = backing_stamp_of(file->fd);
        if (file_stamp_equal(&layer->now.stamp, &layer->then.stamp) ||
            (use == BACKING_LIVE && layer->now.stamp.inode != layer->then.stamp.inode))
            continue;
        if (i == 0) {
            layer->is_modified = layer->now.stamp.mtime_ns != layer->then.stamp.mtime_ns;
            if (!layer->then.stamp.inode)
                layer->now.stamp.inode = 0; // only the helper knows when the disk is closed
        } else {
            struct block_map_header found = {0};
            if (use == BACKING_CREATE && layer->now.stamp.size >= SLOW_DIGEST_BYTES)
                fprintf(stderr, "note: checking the backing file '%s', which may take a while\n",
                        file->path);
            const int r = block_base_describe(file->fd, file->path, &found, err);
            if (r)
                return r;
            layer->now = found.base_digest;
            layer->is_modified =
                layer->then.is_known &&
                memcmp(layer->now.sha256, layer->then.sha256, sizeof(layer->now.sha256)) != 0;
        }
        block_digest_encode(&layer->now, entries[i].digest);
    }
    return backing_compare(chain, layers, use, err);
}

int backing_record_check(const struct qcow2_chain *chain, enum backing_use use, int *record,
                         struct error *err)
{
    struct backing_entry entries[QCOW2_CHAIN_LIMIT] = {0};
    struct block_digest first;
    char path[PATH_MAX];
    struct stat st;
    if (chain->count == 1 || fstat(chain->layers[0].fd, &st) != 0 || !S_ISREG(st.st_mode))
        return 0;
    backing_record_path(chain->layers[0].path, path);
    if (use == BACKING_CREATE)
        backing_create(path, &st);
    if (access(path, F_OK) != 0)
        return 0;
    auto_close int fd = block_base_open_record(path, &st, O_RDWR, &first);
    if (fd < 0)
        fd = block_base_open_record(path, &st, O_RDONLY, &first);
    if (record && fd >= 0)
        *record = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (use == BACKING_INHERIT)
        return 0;
    if (fd < 0 || (first.is_known && file_range_read_all(fd, entries, sizeof(entries), 0) != 0))
        return error_set(
            err, EBADMSG,
            "cannot verify the disk's backing files: metadata file '%s' is unreadable, corrupt or "
            "not owned by the disk's owner. If you're sure the backing files are unmodified, "
            "regenerate it: ferry disk accept-backing %s",
            path, shell_plain_or(chain->layers[0].path, "DISK"));
    const int r = backing_examine(chain, use, entries, err);
    if (!r && use >= BACKING_UPDATE &&
        (file_range_write(fd, entries, sizeof(entries), 0) != 0 || fdatasync(fd) != 0))
        log_warning("cannot update '%s', so changes to backing files may go undetected", path);
    return r;
}

int backing_record_check_disk(const struct disk_config *disk, enum backing_use use,
                              struct error *err)
{
    auto_chain struct qcow2_chain chain = {0};
    if (qcow2_chain_open(&chain, disk, false, &(struct error){0}) != 0)
        return 0;
    return backing_record_check(&chain, use, NULL, err);
}
