#include "host/disks/qcow2_contents.h"

#include <fcntl.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/files/file_stamp.h"
#include "base/files/free_space.h"
#include "base/files/sync_directory.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "devices/block/block_nbd.h"
#include "host/disks/disk_files.h"
#include "host/images/sparse.h"
#include "vmm/qcow2/backing_record.h"
#include "vmm/qcow2/qcow2_helper.h"

enum { BLOCK = BLOCK_READER_BLOCK, SECTOR = 512, READ_LIMIT = 1 << 20, CALL_MS = 180000 };

struct qcow2_source {
    struct block_source source; // first
    struct block_backend *server;
    // Without a server of its own:
    struct control_client *machine;
    json_t *path;
    int buffer; // a file in memory that the machine fills
};

static void qcow2_source_close(struct block_source *source)
{
    struct qcow2_source *s = (struct qcow2_source *)source;
    if (s->server)
        s->server->ops->destroy(s->server);
    cleanup_close(&s->buffer);
    json_decref(s->path);
    free(s);
}

// With a `length` of 0, asks for the next data. The answer may be hostile.
static int qcow2_source_ask(const struct qcow2_source *s, uint64_t offset, size_t length,
                            json_t **answer, struct error *err)
{
    json_t *params = json_pack("{s:O, s:I, s:I, s:{s:i}}", "path", s->path, "offset",
                               (json_int_t)offset, "length", (json_int_t)length, "file", "fd", 0);
    return control_client_call(s->machine, "changes.read", params, &s->buffer, 1, CALL_MS, answer,
                               err);
}

static int qcow2_source_read(struct block_source *source, uint8_t *buffer, size_t length,
                             uint64_t offset)
{
    const struct qcow2_source *s = (struct qcow2_source *)source;
    int r = 0;
    for (size_t done = 0, piece; done < length && !r; done += piece) {
        piece = MIN(length - done, READ_LIMIT);
        r = s->server ? block_nbd_read(s->server, buffer + done, piece, offset + done)
                      : qcow2_source_ask(s, offset + done, piece, NULL, &(struct error){0});
        if (!r && !s->server)
            r = file_range_read_all(s->buffer, buffer + done, piece, 0);
    }
    return r;
}

// If in doubt, all the rest is data. Reading it then reports the failure.
static uint64_t qcow2_source_find_data(struct block_source *source, uint64_t *offset)
{
    const struct qcow2_source *s = (struct qcow2_source *)source;
    json_auto_t *answer = NULL;
    if (*offset >= source->size)
        return 0;
    if (s->server)
        return block_nbd_find_data(s->server, offset, source->size);
    const bool is_known = qcow2_source_ask(s, *offset, 0, &answer, &(struct error){0}) == 0;
    const uint64_t begin = json_field_number(answer, "offset");
    if (!is_known || begin < *offset || begin > source->size)
        return source->size - *offset;
    *offset = begin;
    return MIN(json_field_number(answer, "length"), source->size - begin);
}

// The size is the file's, so that the machine can't choose it. The machine's must be the same.
static int qcow2_source_connect(struct qcow2_source *s, const struct disk_config *disk, int image,
                                struct error *err)
{
    const uint32_t sector = disk->sector_size ? disk->sector_size : SECTOR;
    struct qcow2_header header;
    char backing[PATH_MAX];
    json_auto_t *answer = NULL;
    s->path = json_string(disk->path);
    s->buffer = memfd_create("contents", MFD_CLOEXEC);
    if (s->buffer < 0)
        return error_set_errno(err, errno, "cannot create an in-memory file");
    int r = qcow2_chain_read_header(image, disk->path, &header, backing, err)
                ?: backing_record_check_disk(disk, BACKING_LIVE, err);
    if (r)
        return r;
    s->source.size = header.size - header.size % sector;
    r = qcow2_source_ask(s, 0, 0, &answer, err);
    if (!r && json_field_number(answer, "size") != s->source.size)
        r = error_set(err, EAGAIN, "'%s' was resized or replaced. Try again", disk->path);
    return r;
}

int qcow2_contents_open_file(struct block_reader *reader, const struct disk_config *disk, int image,
                             struct control_client *machine, struct error *err)
{
    struct disk_config reading = *disk;
    struct qcow2_source *s = malloc(sizeof(*s));
    if (!s)
        return error_set(err, ENOMEM, "out of memory");
    *s = (struct qcow2_source){.source = {.read = qcow2_source_read,
                                          .find_data = qcow2_source_find_data,
                                          .close = qcow2_source_close},
                               .machine = machine,
                               .buffer = -1};
    reading.read_only = true;
    int r = machine ? qcow2_source_connect(s, disk, image, err)
                    : qcow2_helper_connect(&reading, &s->server, err);
    if (r) {
        qcow2_source_close(&s->source);
        return r;
    }
    if (s->server)
        s->source.size = s->server->size;
    return block_reader_open_source(reader, &s->source) ? error_set(err, ENOMEM, "out of memory")
                                                        : 0;
}

int qcow2_contents_open(struct block_reader *reader, const struct disk_config *disk,
                        struct control_client *machine, struct error *err)
{
    auto_close int image =
        machine ? path_open(disk->path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0) : -1;
    if (machine && image < 0)
        return error_set_errno(err, -image, "cannot open disk image '%s'", disk->path);
    return qcow2_contents_open_file(reader, disk, image, machine, err);
}

// ---- new contents ----

int qcow2_contents_check(const struct disk_config *disk, struct error *err)
{
    auto_chain struct qcow2_chain chain = {0};
    struct free_space space;
    int r = qcow2_chain_open(&chain, disk, false, err)
                ?: backing_record_check(&chain, BACKING_COMPARE, NULL, err);
    auto_free char *target = disk_files_link_target(disk->path) ?: strdup(disk->path);
    auto_free char *directory =
        target ? strndup(target, (size_t)(basename(target) - target)) : NULL;
    if (!r && directory && access(directory, W_OK) != 0)
        return error_set_errno(err, errno, "cannot create a temporary copy in '%s'", directory);
    if (r || free_space_measure(chain.layers[0].fd, NULL, &space) != 0 ||
        disk_files_measure_copy(disk->path) <= space.available)
        return r;
    return error_set_errno(err, ENOSPC, "cannot create a temporary copy next to '%s'", disk->path);
}

static int qcow2_contents_copy_file(const char *path, const char *copy, bool is_in_use)
{
    auto_close int from = path_open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
    auto_close int to =
        from < 0 ? -1 : path_open(copy, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (to < 0)
        return -errno;
    int r = sparse_copy(from,
                        &(struct sparse_writer){.fd = to, .limit = UINT64_MAX, .will_sync = true});
    if (!r && is_in_use) // the current bitmaps exist only in the server's memory
        r = qcow2_header_drop_bitmaps(to);
    if (r > 0)
        log_warning("dirty bitmaps in '%s' won't survive the restore because the machine is "
                    "running. Tools that use them will need a full backup",
                    path);
    if (r >= 0 && fsync(to) != 0)
        r = -errno;
    return r < 0 ? r : sync_directory_of(copy);
}

int qcow2_contents_prepare(const struct disk_config *disk, const char *path, uint64_t size,
                           bool is_in_use, struct error *err)
{
    auto_chain struct qcow2_chain chain = {0};
    struct disk_config file = *disk; // shares its strings
    file.path = (char *)path;
    file.read_only = false;
    // The new contents will depend on the current backing files, so the record has to match them.
    int r = backing_record_check_disk(disk, BACKING_UPDATE, err);
    if (r)
        return r;
    const struct file_stamp before = file_stamp_read(disk->path);
    r = strcmp(path, disk->path) == 0 ? 0 : qcow2_contents_copy_file(disk->path, path, is_in_use);
    if (r)
        return error_set_errno(err, -r, "cannot copy '%s' to '%s'", disk->path, path);
    const struct file_stamp after = file_stamp_read(disk->path);
    if (!file_stamp_equal(&before, &after))
        return error_set(err, EBUSY, "cannot copy '%s': it's being modified. Try again",
                         disk->path);
    // Damaged metadata may be the very reason for a restore, so the copy must not inherit it.
    if (strcmp(path, disk->path) != 0 && qcow2_helper_repair(&file, err) != 0)
        return error_prefix(err,
                            "cannot reuse '%s' (if it's corrupt, replace it using qemu-img create)",
                            disk->path);
    r = qcow2_chain_open(&chain, &file, false, err);
    size -= size % SECTOR; // as a guest sees it
    return r || chain.size == size ? r : qcow2_helper_resize(&file, size, true, err);
}

struct qcow2_writing {
    struct block_backend *server;
    uint8_t *before; // BLOCK_READER_PIECE
    uint64_t done;   // the offset up to which the file is written
};

enum qcow2_block { QCOW2_SAME, QCOW2_ZERO, QCOW2_DATA };

static enum qcow2_block qcow2_classify(const uint8_t *now, const uint8_t *before, size_t left)
{
    const size_t length = MIN(left, BLOCK);
    if (memcmp(now, before, length) == 0)
        return QCOW2_SAME;
    return bytes_are_zero(now, length) ? QCOW2_ZERO : QCOW2_DATA;
}

static int qcow2_write_differences(void *opaque, const uint8_t *data, size_t length,
                                   uint64_t offset)
{
    struct qcow2_writing *w = opaque;
    int r = block_nbd_write(w->server, NULL, offset - w->done, w->done);
    w->done = offset + length;
    if (!r)
        r = block_nbd_read(w->server, w->before, length, offset);
    for (size_t at = 0, end; at < length && !r; at = end) {
        const enum qcow2_block kind = qcow2_classify(data + at, w->before + at, length - at);
        end = at + BLOCK;
        while (end < length && qcow2_classify(data + end, w->before + end, length - end) == kind)
            end += BLOCK;
        end = MIN(end, length);
        if (kind != QCOW2_SAME)
            r = block_nbd_write(w->server, kind == QCOW2_DATA ? data + at : NULL, end - at,
                                offset + at);
    }
    return r;
}

int qcow2_contents_write(const struct disk_config *disk, const char *path,
                         struct block_reader *contents, struct error *err)
{
    const uint64_t size = contents->size - contents->size % SECTOR; // as a guest sees it
    auto_free uint8_t *before = malloc(BLOCK_READER_PIECE);
    struct qcow2_writing w = {.before = before};
    struct disk_config file = *disk; // shares its strings
    file.path = (char *)path;
    file.read_only = false;
    file.sector_size = 0;
    int r = before ? qcow2_helper_connect(&file, &w.server, err)
                   : error_set(err, ENOMEM, "out of memory");
    if (r)
        return r;
    r = block_reader_visit(contents, 0, size, qcow2_write_differences, &w);
    if (!r)
        r = block_nbd_write(w.server, NULL, size - w.done, w.done);
    if (!r)
        r = block_nbd_flush(w.server);
    w.server->ops->destroy(w.server);
    return r ? error_set_errno(err, -r, "cannot write to '%s'", disk->path) : 0;
}
