#include "vmm/disks/disk_epoch.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/files/sync_directory.h"
#include "base/log.h"
#include "base/wait_ready.h"

enum {
    SLOT_SIZE = 4096,
    SLOTS = 2,
    MAGIC_SIZE = 8,
    UUID_AT = 8,
    EPOCH_AT = 24,
    CRC_AT = 32,
    RECORD_SIZE = 36,
    MARK_EPOCH_AT = 36,
    MARK_SIZE_AT = 44,
    MARK_MTIME_AT = 52,
    MARK_CTIME_AT = 60,
    MARK_CRC_AT = 68,
    MARK_END = 72,
    LABEL_OFFSET = SLOTS * SLOT_SIZE,
    BRANCH_AT = 24,
    FLAGS_AT = 28,
    BINDING_OFFSET = LABEL_OFFSET + RECORD_SIZE,
    BINDING_SIZE = 24,
    FORCED_OFFSET = LABEL_OFFSET + 512,
    FORCED_SIZE = MAGIC_SIZE + 8,
};
static const char label_magic[MAGIC_SIZE + 1] = "ferryDL1";
static const char magic[MAGIC_SIZE + 1] = "ferryEP1";
static const char forced_magic[MAGIC_SIZE + 1] = "ferryFU1";
// No owner ever has these epochs, nor the first one of a generation (disk_epoch_undecided()).
#define DISOWNED   UINT64_MAX
#define INCOMPLETE (UINT64_MAX - 1)
#define REPLICA    (UINT64_MAX - 2)

static uint64_t disk_epoch_undecided(uint64_t epoch)
{
    return epoch >> 32 << 32;
}

// LVM's names in /dev are links, and only root can make some there.
static int open_existing(const char *name, int flags)
{
    bool is_device = strncmp(name, "/dev/", 5) == 0;
    return path_open(name, flags | O_CLOEXEC | O_NOCTTY | O_NONBLOCK | (is_device ? 0 : O_NOFOLLOW),
                     0);
}

struct record {
    struct uuid uuid;
    uint64_t epoch;
    // Of a copy; all 0 if they aren't known.
    uint64_t marked_epoch;
    struct disk_stamp stamp;
};

static bool read_slot(int fd, unsigned slot, struct record *record)
{
    uint8_t bytes[MARK_END] = {0};
    if (pread(fd, bytes, sizeof(bytes), (off_t)slot * SLOT_SIZE) < RECORD_SIZE ||
        memcmp(bytes, magic, MAGIC_SIZE) != 0 ||
        bytes_get_u32(bytes + CRC_AT) != crc32c(0, bytes, CRC_AT))
        return false;
    memcpy(record->uuid.bytes, bytes + UUID_AT, sizeof(record->uuid.bytes));
    record->epoch = bytes_get_u64(bytes + EPOCH_AT);
    record->marked_epoch = bytes_get_u64(bytes + MARK_EPOCH_AT);
    record->stamp.size = bytes_get_u64(bytes + MARK_SIZE_AT);
    record->stamp.mtime_ns = bytes_get_u64(bytes + MARK_MTIME_AT);
    record->stamp.ctime_ns = bytes_get_u64(bytes + MARK_CTIME_AT);
    // No image has this size, so a damaged mark can't prove that its image is unchanged.
    if ((record->marked_epoch || record->stamp.mtime_ns) &&
        bytes_get_u32(bytes + MARK_CRC_AT) != crc32c(0, bytes, MARK_CRC_AT)) {
        record->marked_epoch = 0;
        record->stamp.size = record->stamp.mtime_ns = UINT64_MAX;
    }
    return true;
}

// A new volume of a storage pool, or a file whose first record was never written.
static bool has_only_zeros(int fd)
{
    uint8_t bytes[SLOTS][RECORD_SIZE] = {0};
    static const uint8_t zeros[sizeof(bytes)];
    for (unsigned i = 0; i < SLOTS; i++)
        if (pread(fd, bytes[i], RECORD_SIZE, (off_t)i * SLOT_SIZE) < 0)
            return false;
    return memcmp(bytes, zeros, sizeof(zeros)) == 0;
}

// Reads the newest valid record and its slot. Returns 1 if there is one, 0 if the file is empty, or
// -EBADMSG if it is damaged.
static int disk_epoch_read_record(int fd, struct record *newest, unsigned *slot)
{
    bool found = false;
    for (unsigned i = 0; i < SLOTS; i++) {
        struct record record = {0};
        if (!read_slot(fd, i, &record) || (found && record.epoch < newest->epoch))
            continue;
        *newest = record;
        *slot = i;
        found = true;
    }
    if (found)
        return 1;
    return has_only_zeros(fd) ? 0 : -EBADMSG;
}

// A corrupt epoch file may be overwritten, so a planted link could destroy any file.
static bool disk_epoch_is_foreign_link(int fd)
{
    struct stat st;
    return fstat(fd, &st) == 0 && st.st_nlink > 1 &&
           disk_epoch_read_record(fd, &(struct record){0}, &(unsigned){0}) == -EBADMSG;
}

int disk_epoch_open(int image_fd, const char *path, bool create, struct error *err)
{
    struct stat st;
    char name[PATH_MAX];
    if (image_fd >= 0 && fstat(image_fd, &st) < 0)
        return error_set_errno(err, errno, "cannot access disk image '%s'", path);
    if (image_fd >= 0 && !S_ISREG(st.st_mode))
        return error_set(err, ENOTSUP,
                         "disk '%s' is not a regular file. Cluster machines can only write to "
                         "files, because device locks aren't visible to other hosts",
                         path);
    if (snprintf(name, sizeof(name), "%s.epoch", path) >= (int)sizeof(name))
        return error_set(err, ENAMETOOLONG,
                         "disk image '%s': the path is too long to append '.epoch'", path);
    int fd = path_open(name, O_RDWR | O_CLOEXEC | O_NOFOLLOW | O_NOCTTY, 0);
    if (fd >= 0 && disk_epoch_is_foreign_link(fd)) {
        close(fd);
        return error_set(err, EMLINK,
                         "cannot use '%s': it has other hard links and isn't a valid epoch file",
                         name);
    }
    if (fd >= 0)
        return fd;
    if (fd != -ENOENT)
        return error_set_errno(err, -fd, "cannot open disk ownership record '%s'", name);
    if (!create)
        return error_set(err, ENOENT,
                         "cannot verify that '%s' belongs to this machine: its metadata file "
                         "(.epoch) is missing. Check that the storage is mounted, or detach and "
                         "reattach the disk",
                         path);
    fd = path_open(name, O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW | O_NOCTTY, 0600);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot create '%s'", name);
    int r = sync_directory_of(name);
    if (r < 0) {
        close(fd);
        return error_set_errno(err, -r, "cannot create '%s'", name);
    }
    return fd;
}

static int disk_epoch_open_beside(const char *path)
{
    char name[PATH_MAX];
    return snprintf(name, sizeof(name), "%s.epoch", path) < (int)sizeof(name)
               ? open_existing(name, O_RDONLY)
               : -ENAMETOOLONG;
}

// Reads the record beside an image. Returns as above, or -ENOENT if there is no epoch file.
static int read_beside(const char *path, struct record *record)
{
    unsigned slot;
    auto_close int fd = disk_epoch_open_beside(path);
    return fd < 0 ? fd : disk_epoch_read_record(fd, record, &slot);
}

static bool disk_epoch_is_beside(const char *path)
{
    char name[PATH_MAX];
    struct stat st;
    return snprintf(name, sizeof(name), "%s.epoch", path) < (int)sizeof(name) &&
           stat(name, &st) == 0 &&
           (S_ISBLK(st.st_mode) || (st.st_size > 0 && read_beside(path, &(struct record){0}) != 0));
}

// Returns the path beside which the image's epoch file is, or NULL. `path` may be a symbolic link
// to the path that the cluster uses.
static const char *disk_epoch_locate(const char *path, char real[PATH_MAX])
{
    struct stat st;
    if (disk_epoch_is_beside(path))
        return path;
    const bool is_link = lstat(path, &st) == 0 && S_ISLNK(st.st_mode);
    return is_link && realpath(path, real) && disk_epoch_is_beside(real) ? real : NULL;
}

bool disk_epoch_exists(const char *path)
{
    char real[PATH_MAX];
    return disk_epoch_locate(path, real) != NULL;
}

bool disk_epoch_is_of_another(const char *path, const struct uuid *uuid)
{
    struct record record = {0};
    int r = read_beside(path, &record);
    return (r < 0 && r != -ENOENT) || (r > 0 && !uuid_equal(&record.uuid, uuid));
}

static enum disk_copy disk_epoch_copy_of(uint64_t epoch)
{
    return epoch == DISOWNED                      ? DISK_COPY_OLD
           : epoch == INCOMPLETE                  ? DISK_COPY_INCOMPLETE
           : epoch == REPLICA                     ? DISK_COPY_REPLICA
           : epoch == disk_epoch_undecided(epoch) ? DISK_COPY_UNDECIDED
                                                  : DISK_COPY_NONE;
}

enum disk_copy disk_epoch_find_copy(const char *path, const struct uuid *uuid)
{
    struct record record = {0};
    if (read_beside(path, &record) <= 0 || !uuid_equal(&record.uuid, uuid))
        return DISK_COPY_NONE;
    return disk_epoch_copy_of(record.epoch);
}

static void disk_epoch_read_label(int fd, struct disk_label *label)
{
    uint8_t bytes[RECORD_SIZE];
    if (pread(fd, bytes, sizeof(bytes), LABEL_OFFSET) != (ssize_t)sizeof(bytes) ||
        memcmp(bytes, label_magic, MAGIC_SIZE) != 0 ||
        bytes_get_u32(bytes + CRC_AT) != crc32c(0, bytes, CRC_AT))
        return;
    memcpy(label->uuid.bytes, bytes + UUID_AT, sizeof(label->uuid.bytes));
    label->branch = bytes_get_u32(bytes + BRANCH_AT);
    label->made_by_ferry = bytes_get_u32(bytes + FLAGS_AT) & 1;
    label->is_only_copy = bytes_get_u32(bytes + FLAGS_AT) & 2;
    label->awaits_base = bytes_get_u32(bytes + FLAGS_AT) & 4;
}

static int disk_epoch_write_at(const char *path, const uint8_t *bytes, size_t size, uint64_t offset,
                               struct error *err)
{
    auto_close int fd = disk_epoch_open(-1, path, true, err);
    if (fd < 0)
        return fd;
    int r = file_range_write(fd, bytes, size, offset);
    if (!r && fsync(fd) != 0)
        r = -errno;
    return r ? error_set_errno(err, -r, "cannot write '%s.epoch'", path) : 0;
}

int disk_epoch_write_label(const char *path, const struct disk_label *label, struct error *err)
{
    uint8_t bytes[RECORD_SIZE + BINDING_SIZE] = {0};
    memcpy(bytes, label_magic, MAGIC_SIZE);
    memcpy(bytes + UUID_AT, label->uuid.bytes, sizeof(label->uuid.bytes));
    bytes_put_u32(bytes + BRANCH_AT, label->branch);
    bytes_put_u32(bytes + FLAGS_AT, (label->made_by_ferry ? 1 : 0) | (label->is_only_copy ? 2 : 0) |
                                        (label->awaits_base ? 4 : 0));
    bytes_put_u32(bytes + CRC_AT, crc32c(0, bytes, CRC_AT));
    return disk_epoch_write_at(path, bytes, sizeof(bytes), LABEL_OFFSET, err);
}

struct disk_binding disk_epoch_read_binding(const char *path)
{
    uint8_t bytes[BINDING_SIZE];
    auto_close int fd = disk_epoch_open_beside(path);
    if (file_range_read_all(fd, bytes, sizeof(bytes), BINDING_OFFSET) != 0)
        return (struct disk_binding){0};
    return (struct disk_binding){bytes_get_u64(bytes), bytes_get_u64(bytes + 8),
                                 bytes_get_u64(bytes + 16)};
}

int disk_epoch_bind(const char *path, struct disk_binding binding, struct error *err)
{
    uint8_t bytes[BINDING_SIZE];
    const struct disk_binding old = disk_epoch_read_binding(path);
    if (memcmp(&old, &binding, sizeof(old)) == 0)
        return 0;
    bytes_put_u64(bytes, binding.epoch_file);
    bytes_put_u64(bytes + 8, binding.image);
    bytes_put_u64(bytes + 16, binding.size);
    return disk_epoch_write_at(path, bytes, sizeof(bytes), BINDING_OFFSET, err);
}

void disk_epoch_examine(const char *path, struct disk_evidence *evidence)
{
    struct record record = {0};
    unsigned slot;
    auto_close int fd = disk_epoch_open_beside(path);
    int r = fd < 0 ? fd : disk_epoch_read_record(fd, &record, &slot);
    *evidence = (struct disk_evidence){.status = DISK_EVIDENCE_UNREADABLE};
    if (r == 0 || r == -ENOENT)
        evidence->status = DISK_EVIDENCE_UNCLAIMED;
    if (r >= 0)
        disk_epoch_read_label(fd, &evidence->label);
    if (r <= 0)
        return;
    evidence->status = DISK_EVIDENCE_CLAIMED;
    evidence->machine = record.uuid;
    evidence->copy = disk_epoch_copy_of(record.epoch);
    evidence->epoch = evidence->copy ? record.marked_epoch : record.epoch;
    if (evidence->copy && record.stamp.mtime_ns && (access(path, F_OK) == 0 || errno != ENOENT))
        evidence->change = disk_stamp_compare(&record.stamp, path);
}

int disk_epoch_read(const char *path, const struct uuid *uuid, uint64_t *epoch, struct error *err)
{
    struct record record = {0};
    const int r = read_beside(path, &record);
    *epoch = record.epoch;
    if (r > 0 && uuid_equal(&record.uuid, uuid) && !disk_epoch_find_copy(path, uuid))
        return 0;
    if (access(path, F_OK) != 0 && errno == ENOENT)
        return error_set(err, ESTALE, "disk '%s' is missing. Move it back, or restore a backup",
                         path);
    if (r == -EIO)
        return error_set(err, EIO, "cannot read disk '%s': its storage reports I/O errors", path);
    return error_set(err, ESTALE,
                     "cannot determine when the machine last used disk '%s'. Start the machine "
                     "once to record this (not supported on sanlock pools)",
                     path);
}

static int disk_epoch_write_record(int fd, unsigned slot, const struct record *record)
{
    uint8_t bytes[MARK_END];
    memcpy(bytes, magic, MAGIC_SIZE);
    memcpy(bytes + UUID_AT, record->uuid.bytes, sizeof(record->uuid.bytes));
    bytes_put_u64(bytes + EPOCH_AT, record->epoch);
    bytes_put_u32(bytes + CRC_AT, crc32c(0, bytes, CRC_AT));
    bytes_put_u64(bytes + MARK_EPOCH_AT, record->marked_epoch);
    bytes_put_u64(bytes + MARK_SIZE_AT, record->stamp.size);
    bytes_put_u64(bytes + MARK_MTIME_AT, record->stamp.mtime_ns);
    bytes_put_u64(bytes + MARK_CTIME_AT, record->stamp.ctime_ns);
    bytes_put_u32(bytes + MARK_CRC_AT, crc32c(0, bytes, MARK_CRC_AT));
    ssize_t n = pwrite(fd, bytes, sizeof(bytes), (off_t)slot * SLOT_SIZE);
    if (n != (ssize_t)sizeof(bytes))
        return n < 0 ? -errno : -ENOSPC;
    return fsync(fd) < 0 ? -errno : 0;
}

// Writes a record after the newest one, which is in `slot`, and returns the slot that it has taken,
// or -errno. A slot that was never used is a hole. If the file system has no space for it, the
// newest record is overwritten, because machines must be able to leave a full pool and to fail over
// in one. A torn write then leaves a damaged file, and never an older record.
static int disk_epoch_write_next(int fd, unsigned slot, const struct record *record)
{
    const bool is_unused = !read_slot(fd, 1 - slot, &(struct record){0});
    int r = disk_epoch_write_record(fd, 1 - slot, record);
    if (!is_unused || (r != -ENOSPC && r != -EDQUOT))
        return r ? r : (int)(1 - slot);
    r = disk_epoch_write_record(fd, slot, record);
    return r ? r : (int)slot;
}

int disk_epoch_mark_copy(int fd, int image_fd, const struct uuid *uuid, enum disk_copy copy,
                         uint64_t epoch)
{
    static const uint8_t none[RECORD_SIZE];
    uint64_t mark = copy == DISK_COPY_UNDECIDED    ? disk_epoch_undecided(epoch)
                    : copy == DISK_COPY_INCOMPLETE ? INCOMPLETE
                    : copy == DISK_COPY_REPLICA    ? REPLICA
                                                   : DISOWNED;
    struct record record = {0};
    struct stat image = {0};
    unsigned slot = 1;
    if (image_fd >= 0 && fstat(image_fd, &image) != 0)
        return -errno;
    const struct record marked = {
        .uuid = *uuid, .epoch = mark, .marked_epoch = epoch, .stamp = disk_stamp_of(&image)};
    int r = disk_epoch_read_record(fd, &record, &slot);
    if (r >= 0)
        r = disk_epoch_write_next(fd, slot, &marked);
    if (r < 0)
        return r;
    if (record.epoch < mark || r == (int)slot)
        return 0;
    // Until this is durable, the other slot may count.
    ssize_t n = pwrite(fd, none, sizeof(none), (off_t)slot * SLOT_SIZE);
    return n < 0 || fsync(fd) < 0 ? -errno : 0;
}

// ---- use without a lease ----

static void disk_epoch_encode_forced(uint8_t bytes[FORCED_SIZE], uint64_t epoch)
{
    memcpy(bytes, forced_magic, MAGIC_SIZE);
    bytes_put_u64(bytes + MAGIC_SIZE, epoch);
}

// Whether a machine without a lease has had the image since this record was written.
static bool disk_epoch_was_forced(int fd, const struct record *record)
{
    uint8_t found[FORCED_SIZE], forced[FORCED_SIZE];
    disk_epoch_encode_forced(forced, record->epoch);
    return pread(fd, found, sizeof(found), FORCED_OFFSET) == (ssize_t)sizeof(found) &&
           memcmp(found, forced, sizeof(found)) == 0;
}

int disk_epoch_mark_forced(const char *path, struct error *err)
{
    char real[PATH_MAX], name[PATH_MAX + sizeof(".epoch")];
    uint8_t bytes[FORCED_SIZE];
    struct record record = {0};
    unsigned slot;
    const char *image = disk_epoch_locate(path, real);
    if (!image)
        return 0;
    snprintf(name, sizeof(name), "%s.epoch", image);
    auto_close int fd = open_existing(name, O_RDWR);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot record the forced start in '%s'", name);
    posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED); // another host may have written to a device
    if (disk_epoch_read_record(fd, &record, &slot) <= 0)
        return 0; // no paused guest can claim the disk with such a file
    disk_epoch_encode_forced(bytes, record.epoch);
    int r = file_range_write(fd, bytes, sizeof(bytes), FORCED_OFFSET);
    if (!r && fsync(fd) != 0)
        r = -errno;
    return r ? error_set_errno(err, -r, "cannot record the forced start in '%s'", name) : 0;
}

// ---- claims ----

// `found` is the result of reading `record`.
static int disk_epoch_check_record(int found, const struct record *record, const char *path,
                                   const struct uuid *uuid, struct error *err)
{
    char text[UUID_TEXT_SIZE];
    if (found == -EBADMSG)
        return error_set(err, EPERM,
                         "disk ownership file '%s.epoch' is corrupt. Restore the original, or "
                         "delete the file and use the disk in a new machine",
                         path);
    if (found > 0 && !uuid_equal(&record->uuid, uuid))
        return error_set(
            err, EPERM, "disk image '%s' belongs to another machine (%s)%s", path,
            uuid_format(&record->uuid, text),
            record->epoch >= REPLICA
                ? ""
                : ". If you detached it from that machine, delete the disk's .epoch file");
    if (found > 0 && record->epoch >= REPLICA)
        return error_set(
            err, ESTALE,
            "disk image '%s' is a stale or incomplete copy of a disk that is on another host",
            path);
    return 0;
}

int disk_epoch_check_owner(const char *path, const struct uuid *uuid, struct error *err)
{
    struct record record = {0};
    const int found = read_beside(path, &record);
    return disk_epoch_check_record(found, &record, path, uuid, err);
}

static int claim_file(int fd, const char *path, const struct uuid *uuid, uint64_t epoch,
                      uint64_t most, bool create, struct error *err)
{
    struct record record = {0};
    unsigned slot = 1; // so that an empty file starts with slot 0
    int r = disk_epoch_read_record(fd, &record, &slot);
    const int refusal = disk_epoch_check_record(r, &record, path, uuid, err);
    if (refusal)
        return refusal;
    if (r < 0)
        return error_set_errno(err, -r, "cannot read '%s.epoch'", path);
    if (r == 0 && !create)
        return error_set(
            err, EPERM,
            "cannot determine the disk's owner because its ownership file '%s.epoch' is empty",
            path);
    if (r > 0 && record.epoch > most)
        return error_set(
            err, ESTALE,
            "disk image '%s' was taken over by a newer instance of the machine (disk epoch %" PRIu64
            ", machine epoch %" PRIu64 ")",
            path, record.epoch, epoch);
    // The claim is for a guest that has used the disk before, and whose memory relies on it.
    const bool continues = most < epoch || record.epoch == epoch;
    if (r > 0 && continues && disk_epoch_was_forced(fd, &record))
        return error_set(err, ESTALE,
                         "disk image '%s' was used outside the cluster with --force, so the guest "
                         "must be rebooted",
                         path);
    if (r > 0 && record.epoch == epoch)
        return 0;
    r = disk_epoch_write_next(fd, slot, &(struct record){.uuid = *uuid, .epoch = epoch});
    return r < 0 ? error_set_errno(err, -r, "cannot write '%s.epoch'", path) : 0;
}

// ---- disks with a lock helper ----

enum { LOCK_HELPER_WAIT_MS = 2000 };

static bool has_lock_helper(int fd)
{
    struct stat st;
    return fstat(fd, &st) == 0 && S_ISSOCK(st.st_mode);
}

// Waits for the answer to the request `id`, and drops those to earlier ones.
static int receive_answer(int fd, const char *path, uint64_t id, struct error *err)
{
    uint64_t give_up = clock_monotonic_ns() + LOCK_HELPER_WAIT_MS * NSEC_PER_MSEC;
    struct lock_helper_answer answer = {0};
    while (answer.id != id) {
        ssize_t n = recv(fd, &answer, sizeof(answer), MSG_DONTWAIT);
        if (n == 0 || (n < 0 && errno == ECONNRESET))
            return error_set(err, EPIPE, "the lock helper for disk '%s' exited", path);
        if (n > 0 && n != (ssize_t)sizeof(answer))
            return error_set(err, EPROTO,
                             "the lock helper for disk '%s' is from a different version of ferry",
                             path);
        if (n < 0 && errno != EAGAIN && errno != EINTR)
            return error_set_errno(err, errno, "cannot read from the lock helper for disk '%s'",
                                   path);
        if (n < 0 && wait_ready(fd, POLLIN, give_up) == -ETIMEDOUT)
            return error_set(err, EAGAIN, "the storage for disk '%s' hasn't responded yet", path);
    }
    answer.error.message[sizeof(answer.error.message) - 1] = 0;
    return answer.error.code ? error_set(err, answer.error.code, "%s", answer.error.message) : 0;
}

static int disk_epoch_send_request(int fd, const struct lock_helper_request *request)
{
    ssize_t n = send(fd, request, sizeof(*request), MSG_DONTWAIT | MSG_NOSIGNAL);
    return n < 0 ? -errno : 0;
}

int disk_epoch_claim(int fd, const char *path, const struct uuid *uuid, uint64_t epoch,
                     uint64_t most, bool create, struct error *err)
{
    if (!has_lock_helper(fd))
        return claim_file(fd, path, uuid, epoch, most, create, err);
    const struct lock_helper_request request = {.id = clock_monotonic_ns(),
                                                .action = LOCK_HELPER_CLAIM,
                                                .create = create,
                                                .uuid = *uuid,
                                                .epoch = epoch,
                                                .most = most};
    int r = disk_epoch_send_request(fd, &request);
    if (r == -EPIPE)
        return error_set(err, EPIPE, "the lock helper for disk '%s' exited", path);
    return r < 0 ? error_set_errno(err, -r, "cannot contact the lock helper for disk '%s'", path)
                 : receive_answer(fd, path, request.id, err);
}

void disk_epoch_release(int fd, const char *path)
{
    const struct lock_helper_request request = {.id = clock_monotonic_ns(),
                                                .action = LOCK_HELPER_RELEASE};
    int r = has_lock_helper(fd) ? disk_epoch_send_request(fd, &request) : 0;
    if (r < 0 && r != -EPIPE)
        log_warning("disk '%s' will remain locked until the machine stops: cannot contact the lock "
                    "helper: %s",
                    path, strerror(-r));
}

bool lock_helper_receive(int socket, struct lock_helper_request *request)
{
    bool received = false;
    for (;;) {
        struct lock_helper_request next;
        ssize_t n = recv(socket, &next, sizeof(next), received ? MSG_DONTWAIT : 0);
        if (n < 0 && errno == EINTR)
            continue;
        if (n == (ssize_t)sizeof(next)) {
            *request = next;
            received = true;
            continue;
        }
        // After the last request the socket may be closed already. The next call finds that.
        return received;
    }
}
