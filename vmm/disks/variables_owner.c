#include "vmm/disks/variables_owner.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "vmm/disks/disk_stamp.h"

#define MAGIC "ferryVO1"
enum { UUID_AT = 8, SIZE_AT = 24, MTIME_AT = 32, CTIME_AT = 40, RECORD_SIZE = 48 };

struct variables_owner {
    struct uuid machine;
    struct disk_stamp stamp;
};

static int variables_owner_open_with(const char *path, int flags)
{
    char name[PATH_MAX];
    struct stat st;
    if (snprintf(name, sizeof(name), "%s.ferry-owner", path) >= (int)sizeof(name))
        return -ENAMETOOLONG;
    int fd = path_open(name, flags | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0600);
    if (fd < 0 || (fstat(fd, &st) == 0 && S_ISREG(st.st_mode) && st.st_size <= RECORD_SIZE))
        return fd;
    close(fd);
    return -EEXIST;
}

int variables_owner_open(const char *path)
{
    return variables_owner_open_with(path, O_RDWR | O_CREAT);
}

static bool variables_owner_read(int fd, struct variables_owner *owner)
{
    uint8_t bytes[RECORD_SIZE];
    if (fd < 0 || file_range_read_all(fd, bytes, sizeof(bytes), 0) != 0 ||
        memcmp(bytes, MAGIC, UUID_AT) != 0)
        return false;
    memcpy(owner->machine.bytes, bytes + UUID_AT, sizeof(owner->machine.bytes));
    owner->stamp = (struct disk_stamp){.size = bytes_get_u64(bytes + SIZE_AT),
                                       .mtime_ns = bytes_get_u64(bytes + MTIME_AT),
                                       .ctime_ns = bytes_get_u64(bytes + CTIME_AT)};
    return true;
}

static void variables_owner_write(int fd, const struct uuid *machine, struct disk_stamp stamp)
{
    uint8_t bytes[RECORD_SIZE] = MAGIC;
    memcpy(bytes + UUID_AT, machine->bytes, sizeof(machine->bytes));
    bytes_put_u64(bytes + SIZE_AT, stamp.size);
    bytes_put_u64(bytes + MTIME_AT, stamp.mtime_ns);
    bytes_put_u64(bytes + CTIME_AT, stamp.ctime_ns);
    file_range_write(fd, bytes, sizeof(bytes), 0);
}

void variables_owner_claim(int fd, const struct uuid *machine)
{
    if (fd >= 0)
        variables_owner_write(fd, machine, (struct disk_stamp){0});
}

void variables_owner_release(int fd, int vars_fd, const struct uuid *machine)
{
    struct variables_owner owner;
    struct stat st;
    if (variables_owner_read(fd, &owner) && uuid_equal(&owner.machine, machine) &&
        !owner.stamp.size && fstat(vars_fd, &st) == 0)
        variables_owner_write(fd, machine, disk_stamp_of(&st));
}

bool variables_are_locked(const char *path)
{
    struct flock lock = {.l_type = F_WRLCK};
    auto_close int fd = path_open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    return fd >= 0 && fcntl(fd, F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
}

// Returns why the file must stay, or NULL. The record of a migration keeps only a short text.
static const char *variables_owner_find_refusal(const char *path, const struct uuid *machine)
{
    struct variables_owner owner;
    auto_close int fd = variables_owner_open_with(path, O_RDONLY);
    const bool has_owner = variables_owner_read(fd, &owner);
    if (has_owner && !uuid_equal(&owner.machine, machine))
        return "belongs to another machine. Choose a different host";
    // Both hosts reach the source's file, which may have no owner file.
    if (variables_are_locked(path))
        return NULL;
    if (!has_owner)
        return "may belong to another machine. Rename the file and try again";
    return owner.stamp.size && disk_stamp_compare(&owner.stamp, path) != DISK_UNCHANGED
               ? "was modified after the machine migrated away. Rename the file and try again"
               : NULL;
}

int variables_owner_admit(const char *path, const struct uuid *machine, struct error *err)
{
    // The target fills a new file before it has the lock, and the migration may fail in between.
    if (!disk_stamp_read(path).size) {
        auto_close int fd = variables_owner_open(path);
        variables_owner_claim(fd, machine);
        return 0;
    }
    const char *refusal = variables_owner_find_refusal(path, machine);
    return refusal ? error_set(err, EEXIST, "file '%s' already exists on the destination and %s",
                               basename(path), refusal)
                   : 0;
}
