#include "host/images/pieces.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/files/json_file.h"
#include "base/files/regular_file.h"
#include "base/text/hex.h"
#include "base/tls/gnutls_library.h"
#include "host/images/sparse.h"
#include "host/images/work_files.h"

enum { HASH_SIZE = 32, PATH_SIZE = IMAGE_WORK_KEY_SIZE + 24 };

// ---- the list ----

static bool piece_hash(const void *bytes, size_t length, uint8_t hash[HASH_SIZE])
{
    const gnutls_datum_t data = {(uint8_t *)(uintptr_t)bytes, (unsigned)length};
    size_t size = HASH_SIZE;
    return gnutls_library_load(NULL) == 0 &&
           gnutls_fingerprint(GNUTLS_DIG_SHA256, &data, hash, &size) == 0;
}

static const uint8_t *piece_entry(const struct piece_list *list, uint32_t index)
{
    return list->entries + (size_t)index * PIECE_ENTRY_SIZE;
}

static size_t piece_length(const struct piece_list *list, uint64_t offset)
{
    return list->size - offset < PIECE_SIZE ? (size_t)(list->size - offset) : PIECE_SIZE;
}

uint64_t piece_list_offset(const struct piece_list *list, uint32_t index)
{
    return bytes_get_u64(piece_entry(list, index));
}

void piece_list_digest(const struct piece_list *list, char *digest)
{
    uint8_t hash[HASH_SIZE];
    if (piece_hash(list->entries, (size_t)list->count * PIECE_ENTRY_SIZE, hash))
        hex_format(hash, sizeof(hash), digest);
    else
        strcpy(digest, "none");
}

bool piece_list_is_valid(const struct piece_list *list, const char *digest)
{
    char found[IMAGE_DIGEST_SIZE];
    uint64_t next = 0;
    for (uint32_t i = 0; i < list->count; i++) {
        uint64_t offset = piece_list_offset(list, i);
        if (offset < next || offset >= list->size || offset % PIECE_SIZE)
            return false;
        next = offset + 1;
    }
    piece_list_digest(list, found);
    return image_digest_is_valid(found) && strcmp(found, digest) == 0;
}

bool piece_list_verify(const struct piece_list *list, uint32_t index, const void *bytes,
                       size_t length)
{
    const uint8_t *entry = piece_entry(list, index);
    uint8_t hash[HASH_SIZE];
    return length == piece_length(list, bytes_get_u64(entry)) && piece_hash(bytes, length, hash) &&
           memcmp(hash, entry + 8, HASH_SIZE) == 0;
}

static int piece_list_read(int dir, struct piece_list *list)
{
    char *entries;
    size_t length;
    int r =
        work_file_read(dir, "pieces", (size_t)PIECES_LIMIT * PIECE_ENTRY_SIZE, &entries, &length);
    if (r)
        return r;
    list->entries = (uint8_t *)entries;
    list->count = (uint32_t)(length / PIECE_ENTRY_SIZE);
    return 0;
}

// Writes the list atomically, so that a power failure leaves no partial file.
static int piece_list_write(int dir, const struct piece_list *list, struct error *err)
{
    auto_close int fd =
        openat(dir, "pieces.new", O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW | O_CLOEXEC, 0600);
    int r = fd < 0 ? -errno
                   : file_stream_write(fd, list->entries, (size_t)list->count * PIECE_ENTRY_SIZE);
    if (!r && (fsync(fd) != 0 || renameat(dir, "pieces.new", dir, "pieces") != 0))
        r = -errno;
    return r ? error_set_errno(err, -r, "cannot write the image's piece list") : 0;
}

static int piece_list_compute(int disk, struct piece_list *list)
{
    auto_free uint8_t *piece = malloc(PIECE_SIZE);
    struct byte_writer entries = {0};
    uint8_t hash[HASH_SIZE];
    int r = piece ? 0 : -ENOMEM;
    for (uint64_t offset = 0; offset < list->size && !r; offset += PIECE_SIZE) {
        const uint64_t data = file_range_skip_hole(disk, offset, list->size);
        if (data == list->size)
            break;
        offset = data - data % PIECE_SIZE;
        size_t length = piece_length(list, offset);
        r = file_range_read_all(disk, piece, length, offset);
        if (r || bytes_are_zero(piece, length))
            continue;
        r = piece_hash(piece, length, hash) ? 0 : -EIO;
        byte_writer_u64(&entries, offset);
        byte_writer_bytes(&entries, hash, sizeof(hash));
    }
    size_t count = entries.length / PIECE_ENTRY_SIZE;
    byte_writer_u8(&entries, 0); // allocate even for an empty list
    list->entries = entries.data;
    list->count = (uint32_t)count;
    if (r)
        return r;
    if (entries.failed)
        return -ENOMEM;
    return count > PIECES_LIMIT ? -EFBIG : 0;
}

int piece_list_obtain(const struct image *image, struct piece_list *list, struct error *err)
{
    *list = (struct piece_list){.size = image->size};
    if (piece_list_read(image->lock, list) == 0)
        return 0;
    auto_close int disk = openat(image->lock, "disk", O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
    int r = disk < 0 ? -errno : piece_list_compute(disk, list);
    r = r ? error_set_errno(err, -r, "cannot read '%s'", image->path)
          : piece_list_write(image->lock, list, err);
    if (r) {
        free(list->entries);
        list->entries = NULL;
    }
    return r;
}

// ---- receiving ----

static void arriving_image_key(const char *digest, char key[IMAGE_WORK_KEY_SIZE])
{
    snprintf(key, IMAGE_WORK_KEY_SIZE, "receive-%.64s", digest);
}

// The previous process's writes may not have reached the disk, so verify every piece again.
static int arriving_image_resume(struct arriving_image *arriving, uint8_t *have)
{
    const struct piece_list *list = &arriving->list;
    auto_free uint8_t *piece = malloc(PIECE_SIZE);
    if (!piece)
        return -ENOMEM;
    for (uint32_t i = 0; i < list->count; i++) {
        uint64_t offset = piece_list_offset(list, i);
        size_t length = piece_length(list, offset);
        have[i] = file_range_read_all(arriving->disk, piece, length, offset) == 0 &&
                  !bytes_are_zero(piece, length) && piece_list_verify(list, i, piece, length);
        // Zero each missing piece. arriving_image_write() skips blocks of zeros, so it wouldn't
        // overwrite all stale bytes.
        int r = have[i] ? 0 : file_range_zero(arriving->disk, length, offset);
        if (r)
            return r;
    }
    return file_range_write(arriving->have, have, list->count, 0);
}

int arriving_image_open(struct arriving_image *arriving, const struct image_store *store,
                        const char *digest, const char *list_digest, uint8_t *have,
                        struct error *err)
{
    const int flags = O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC;
    struct piece_list left = {.size = arriving->list.size};
    char key[IMAGE_WORK_KEY_SIZE];
    arriving_image_key(digest, key);
    int r = image_work_open(store, key, &arriving->work, NULL, NULL, err);
    if (r)
        return r;
    const int dir = arriving->work.fd;
    unlinkat(dir, "have", 0);
    if (piece_list_read(dir, &left) == 0 && left.count == arriving->list.count &&
        piece_list_is_valid(&left, list_digest)) {
        arriving->list = left;
    } else { // the disk may have data where this list has none
        free(left.entries);
        unlinkat(dir, "pieces", 0);
        unlinkat(dir, "disk", 0);
    }
    (void)!fchmodat(dir, "disk", 0600, 0); // image_store_add() may have made it read-only
    arriving->disk = openat(dir, "disk", flags, 0600);
    arriving->have = arriving->disk < 0 ? -1 : openat(dir, "have", flags, 0600);
    if (arriving->have < 0 || ftruncate(arriving->have, arriving->list.count) != 0 ||
        ftruncate(arriving->disk, (off_t)arriving->list.size) != 0)
        r = -errno;
    if (!r && arriving->list.entries)
        r = arriving_image_resume(arriving, have);
    if (r)
        arriving_image_close(arriving, store, true);
    return r ? error_set_errno(err, -r, "cannot create files in '%s/work/%s'", store->path, key)
             : 0;
}

int arriving_image_set_list(struct arriving_image *arriving, uint8_t *entries, struct error *err)
{
    arriving->list.entries = entries;
    return piece_list_write(arriving->work.fd, &arriving->list, err);
}

int arriving_image_write(const struct arriving_image *arriving, uint32_t index, const void *bytes,
                         size_t length)
{
    struct sparse_writer writer = {.fd = arriving->disk,
                                   .offset = piece_list_offset(&arriving->list, index),
                                   .limit = arriving->list.size};
    int r = sparse_write(&writer, bytes, length);
    return r ? r : file_range_write(arriving->have, "\1", 1, index);
}

// The report is only a hint. So errors don't matter, and it needn't survive a power failure.
void arriving_image_report(const struct arriving_image *arriving, const json_t *transfer)
{
    const int dir = arriving->work.fd;
    auto_free char *text = json_dumps(transfer, JSON_COMPACT);
    if (text && work_file_create(dir, "new", text, strlen(text), NULL) == 0)
        renameat(dir, "new", dir, "transfer");
}

int arriving_image_finish(struct arriving_image *arriving, const struct image_store *store,
                          struct image_record *record, struct image *image, struct error *err)
{
    const int dir = arriving->work.fd;
    // image_store_add() moves this directory into the store.
    image_remove_tree(dir, "image");
    if (mkdirat(dir, "image", 0700) != 0)
        return error_set_errno(err, errno, "cannot store the image in '%s'", store->path);
    // If hard links aren't supported, the list is computed again.
    (void)!linkat(dir, "pieces", dir, "image/pieces", 0);
    (void)!linkat(dir, "transfer", dir, "image/transfer", 0);
    return image_store_add(store, &arriving->work, record, "", image, err);
}

void arriving_image_close(struct arriving_image *arriving, const struct image_store *store,
                          bool remove)
{
    cleanup_close(&arriving->disk);
    cleanup_close(&arriving->have);
    free(arriving->list.entries);
    unlinkat(arriving->work.fd, "have", 0);
    image_work_close(store, &arriving->work, remove);
}

// ---- sending ----

// Opens the directory of the image. An incomplete image that no process is receiving is ignored:
// its pieces may not have survived a power failure.
static int piece_source_open_directory(int store, const char *digest, bool *complete)
{
    const int flags = O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC;
    char path[PATH_SIZE], key[IMAGE_WORK_KEY_SIZE];
    if (!image_digest_is_valid(digest))
        return -1;
    snprintf(path, sizeof(path), "images/%s", digest);
    int dir = openat(store, path, flags);
    *complete = dir >= 0;
    arriving_image_key(digest, key);
    snprintf(path, sizeof(path), "work/%s", key);
    return dir < 0 && image_work_is_open(store, key) ? openat(store, path, flags) : dir;
}

int piece_source_open(struct piece_source *source, int store, const char *digest)
{
    bool complete = false;
    struct stat st;
    auto_close int dir = piece_source_open_directory(store, digest, &complete);
    *source = (struct piece_source){.disk = -1, .list = -1, .have = -1};
    if (dir < 0)
        return -ENOENT;
    source->list = regular_file_open(dir, "pieces");
    source->disk = regular_file_open(dir, "disk");
    source->have = complete ? -1 : regular_file_open(dir, "have");
    if (source->list < 0 || source->disk < 0 || (!complete && source->have < 0) ||
        fstat(source->list, &st) != 0 || st.st_size / PIECE_ENTRY_SIZE > PIECES_LIMIT) {
        piece_source_close(source);
        return -ENOENT;
    }
    source->count = (uint32_t)(st.st_size / PIECE_ENTRY_SIZE);
    return 0;
}

void piece_source_close(struct piece_source *source)
{
    cleanup_close(&source->disk);
    cleanup_close(&source->list);
    cleanup_close(&source->have);
    *source = (struct piece_source){.disk = -1, .list = -1, .have = -1};
}

int piece_source_read_list(const struct piece_source *source, struct piece_list *list)
{
    const size_t length = (size_t)source->count * PIECE_ENTRY_SIZE;
    struct stat st;
    if (fstat(source->disk, &st) != 0)
        return -errno;
    *list = (struct piece_list){malloc(length + 1), source->count, (uint64_t)st.st_size};
    int r = list->entries ? file_range_read_all(source->list, list->entries, length, 0) : -ENOMEM;
    if (r) {
        free(list->entries);
        list->entries = NULL;
    }
    return r;
}

int piece_source_list(const struct piece_source *source, uint8_t *have)
{
    if (source->have >= 0)
        return file_range_read_all(source->have, have, source->count, 0);
    memset(have, 1, source->count);
    return 0;
}

ssize_t piece_source_read(const struct piece_source *source, uint32_t index, void *bytes)
{
    uint8_t offset[8];
    int r = file_range_read_all(source->list, offset, sizeof(offset),
                                (uint64_t)index * PIECE_ENTRY_SIZE);
    return r ? r : file_range_read(source->disk, bytes, PIECE_SIZE, bytes_get_u64(offset));
}

json_t *piece_source_read_transfer(int store, const char *digest)
{
    bool complete;
    auto_close int dir = piece_source_open_directory(store, digest, &complete);
    auto_close int fd = dir < 0 ? -1 : regular_file_open(dir, "transfer");
    return fd < 0 ? NULL : json_file_read(fd, 0, NULL);
}
