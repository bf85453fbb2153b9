#include "devices/block/block_base.h"

#include <fcntl.h>
#include <string.h>
#include <sys/single_threaded.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/confined_path.h"
#include "base/files/digest_input.h"
#include "base/files/file_range.h"
#include "base/sandbox/helper_process.h"
#include "base/tls/gnutls_library.h"

enum { CACHE_WORTH_BYTES = 64 << 20 }; // a base with less data is read in a moment

static bool base_is_untouched(const struct block_digest *digest, const struct stat *st)
{
    const struct file_stamp now = file_stamp_of(st);
    return digest->is_known && file_stamp_equal(&digest->stamp, &now);
}

// ---- computing ----

static int base_hash_add(void *hash, const void *bytes, size_t length)
{
    return gnutls_hash(hash, bytes, length) == 0 ? 0 : -EIO;
}

static int base_hash(int fd, struct block_digest *digest, struct error *err)
{
    gnutls_hash_hd_t hash;
    int r = gnutls_library_load(err);
    if (r)
        return r;
    if (gnutls_hash_init(&hash, GNUTLS_DIG_SHA256) != 0)
        return error_set(err, EIO, "cannot initialize SHA-256 in GnuTLS");
    r = digest_input_read(&(struct digest_input){.fd = fd,
                                                 .size = digest->stamp.size,
                                                 .of_data = true,
                                                 .add = base_hash_add,
                                                 .opaque = hash});
    gnutls_hash_deinit(hash, digest->sha256);
    digest->is_known = r == 0;
    return r ? error_set_errno(err, -r, "cannot read the file") : 0;
}

static int base_helper_prepare(void *digest, struct error *err)
{
    return gnutls_library_load(err);
}

static int base_helper_run(void *digest, struct error *err)
{
    return base_hash(HELPER_FIRST_FD, digest, err);
}

HELPER_KIND(base_helper, .name = "ferry-base-hash", .prepare = base_helper_prepare,
            .run = base_helper_run);

// A process that becomes a machine would keep GnuTLS in its memory for good.
static int base_hash_in_helper(int fd, struct block_digest *digest, struct error *err)
{
    const struct helper_request request = {.kind = &base_helper,
                                           .arguments = digest,
                                           .size = sizeof(*digest),
                                           .fds = {fd},
                                           .fd_count = 1};
    struct helper_child child;
    int r = helper_child_start(&request, &child, err);
    if (!r)
        r = helper_child_wait(&child, err);
    if (!r)
        memcpy(digest, child.shared, sizeof(*digest));
    helper_child_close(&child);
    return r;
}

static int base_compute(const char *base, int fd, const struct stat *st,
                        struct block_digest *digest, struct error *err)
{
    struct stat after;
    *digest = (struct block_digest){.stamp = file_stamp_of(st)};
    bool may_become_machine = __libc_single_threaded && helper_can_start();
    int r = (may_become_machine ? base_hash_in_helper : base_hash)(fd, digest, err);
    if (r)
        error_prefix(err, "cannot verify backing file '%s'", base);
    else if (fstat(fd, &after) != 0 || !base_is_untouched(digest, &after))
        return error_set(err, EBUSY,
                         "another program is modifying backing file '%s'. Try again later", base);
    return r;
}

// ---- the cache ----

int block_base_open_record(const char *path, const struct stat *of_base, int flags,
                           struct block_digest *cached)
{
    uint8_t bytes[BLOCK_DIGEST_SIZE];
    struct stat st;
    *cached = (struct block_digest){0};
    int fd = path_open(path, flags | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0600);
    if (fd < 0)
        return fd;
    if (fstat(fd, &st) == 0 && S_ISREG(st.st_mode) &&
        (st.st_uid == geteuid() || st.st_uid == of_base->st_uid)) {
        if (file_range_read_all(fd, bytes, sizeof(bytes), 0) == 0)
            block_digest_decode(bytes, cached);
        if (cached->is_known || st.st_size == 0)
            return fd;
    }
    close(fd);
    return -EEXIST;
}

static int base_find_digest(int fd, const char *base, const struct stat *st, bool wants_cache,
                            struct block_digest *digest, struct error *err)
{
    uint8_t bytes[BLOCK_DIGEST_SIZE];
    struct block_digest old;
    char path[PATH_MAX + sizeof(".ferry-digest")];
    snprintf(path, sizeof(path), "%s.ferry-digest", base);
    auto_close int cache = block_base_open_record(path, st, O_RDONLY, digest);
    if (cache >= 0 && base_is_untouched(digest, st))
        return 0;
    // A base that was only just written must survive a power failure, as the guest's writes do.
    // Read-only file systems may not support fsync().
    if (fsync(fd) != 0 && errno != EINVAL && errno != EROFS)
        return error_set_errno(err, errno, "cannot flush backing file '%s'", base);
    int r = base_compute(base, fd, st, digest, err);
    if (r)
        return r;
    wants_cache |= st->st_blocks >= CACHE_WORTH_BYTES / 512;
    auto_close int out =
        block_base_open_record(path, st, O_RDWR | (wants_cache ? O_CREAT : 0), &old);
    block_digest_encode(digest, bytes);
    if (out >= 0)
        file_range_write(out, bytes, sizeof(bytes), 0);
    return 0;
}

void block_base_prepare(const char *base)
{
    struct block_digest digest;
    struct error ignored = {0};
    struct stat st;
    auto_close int fd = path_open(base, O_RDONLY | O_NOFOLLOW | O_CLOEXEC, 0);
    if (fd >= 0 && fstat(fd, &st) == 0)
        base_find_digest(fd, base, &st, true, &digest, &ignored);
}

// ---- maps ----

// Nothing shows when a block device has changed, so only its size counts.
static int base_read_status(int fd, struct stat *st, struct block_map_header *header)
{
    off_t end = lseek(fd, 0, SEEK_END);
    if (end < 0 || fstat(fd, st) < 0)
        return -errno;
    header->base_size = (uint64_t)end;
    header->base_changed_ns = S_ISREG(st->st_mode) ? file_stamp_of(st).mtime_ns : 0;
    return 0;
}

int block_base_describe(int base_fd, const char *base, struct block_map_header *header,
                        struct error *err)
{
    struct stat st = {0};
    int r = base_read_status(base_fd, &st, header);
    if (r)
        return error_set_errno(err, -r, "cannot determine the backing file size");
    return base && S_ISREG(st.st_mode)
               ? base_find_digest(base_fd, base, &st, false, &header->base_digest, err)
               : 0;
}

static int base_refuse(const char *base, const char *path, const char *how, struct error *err)
{
    return error_set(err, ESTALE,
                     "backing file '%s' has %s since disk '%s' was created. To avoid corrupting "
                     "the disk, restore the original backing file and its timestamp",
                     base, how, path);
}

int block_base_check(int base_fd, const char *base, const char *path,
                     struct block_map_header *header, struct error *err)
{
    struct block_map_header now = {0};
    struct block_digest *known = &header->base_digest, found = {0};
    struct stat st = {0};
    uint64_t then = header->base_changed_ns;
    int r = base_read_status(base_fd, &st, &now);
    if (r)
        return error_set_errno(err, -r, "cannot access disk image '%s'", base);
    if (now.base_size != header->base_size)
        return base_refuse(base, path, "changed size", err);
    if (base_is_untouched(known, &st))
        return 0;
    // A map without a digest has only the time, of which tar keeps the seconds.
    if (!known->is_known && now.base_changed_ns != then &&
        now.base_changed_ns != then - then % NSEC_PER_SEC)
        return base_refuse(base, path, "been modified", err);
    r = S_ISREG(st.st_mode) ? base_find_digest(base_fd, base, &st, false, &found, err) : 0;
    if (!r && known->is_known && memcmp(known->sha256, found.sha256, sizeof(found.sha256)) != 0)
        r = base_refuse(base, path, "changed", err);
    if (!r)
        *known = found;
    return r;
}
