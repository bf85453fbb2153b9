#include "cluster/store/state/backup.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/files/bounded_read.h"

static const char magic[8] = {'F', 'E', 'R', 'R', 'Y', 'B', 'A', 'K'};

static int backup_put(struct backup_writer *w, const void *bytes, size_t length)
{
    w->crc = crc32c(w->crc, bytes, length);
    errno = 0;
    if (fwrite(bytes, 1, length, w->file) != length)
        w->error = errno ? -errno : -EIO;
    return w->error;
}

int backup_begin(struct backup_writer *w, FILE *file)
{
    uint8_t version[4];
    *w = (struct backup_writer){.file = file};
    bytes_put_u32(version, BACKUP_VERSION);
    int r = backup_put(w, magic, sizeof(magic));
    return r ? r : backup_put(w, version, sizeof(version));
}

int backup_piece(void *writer, const void *bytes, size_t length)
{
    struct backup_writer *w = writer;
    w->length += length;
    return backup_put(w, bytes, length);
}

int backup_end(struct backup_writer *w)
{
    uint8_t tail[BACKUP_TAIL];
    bytes_put_u64(tail, w->length);
    int r = backup_put(w, tail, 8);
    bytes_put_u32(tail + 8, w->crc);
    return r ? r : backup_put(w, tail + 8, 4);
}

uint8_t *backup_read_file(const char *kind, const char *path, size_t *length, struct error *err)
{
    char *bytes = NULL;
    auto_close int fd = open(path, O_RDONLY | O_CLOEXEC);
    int r = fd < 0 ? -errno : bounded_read(fd, SSIZE_MAX, &bytes, length);
    if (r)
        error_set_errno(err, -r, "cannot %s %s '%s'", fd < 0 ? "open" : "read", kind, path);
    else if (*length)
        return (uint8_t *)bytes;
    else
        error_set(err, EINVAL, "%s '%s' is empty", kind, path);
    free(bytes);
    return NULL;
}

uint8_t *backup_read(const char *path, const uint8_t **snapshot, size_t *length, struct error *err)
{
    size_t all = 0;
    uint8_t *bytes = backup_read_file("backup", path, &all, err);
    if (!bytes)
        return NULL;
    if (all < sizeof(magic) || memcmp(bytes, magic, sizeof(magic)) != 0)
        error_set(err, EINVAL,
                  "'%s' isn't a cluster backup. To create one, run: ferry cluster backup FILE",
                  path);
    else if (all >= BACKUP_HEAD && bytes_get_u32(bytes + 8) != BACKUP_VERSION)
        error_set(err, EPROTONOSUPPORT, "backup '%s' is from a different version of ferry", path);
    else if (all < BACKUP_HEAD + BACKUP_TAIL ||
             bytes_get_u64(bytes + all - BACKUP_TAIL) != all - BACKUP_HEAD - BACKUP_TAIL ||
             bytes_get_u32(bytes + all - 4) != crc32c(0, bytes, all - 4))
        error_set(err, EBADMSG, "backup '%s' is corrupt or truncated. Use a different backup",
                  path);
    else {
        *snapshot = bytes + BACKUP_HEAD;
        *length = all - BACKUP_HEAD - BACKUP_TAIL;
        return bytes;
    }
    free(bytes);
    return NULL;
}
