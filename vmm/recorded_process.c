#include "vmm/recorded_process.h"

#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/bounded_read.h"
#include "base/files/directory_names.h"
#include "base/files/json_file.h"
#include "base/files/regular_file.h"
#include "base/json_fields.h"
#include "base/wait_ready.h"

enum { STAT_NAME = 2, STAT_START_TIME = 22 }; // fields of /proc/PID/stat

json_t *recorded_process_birth(pid_t pid)
{
    char boot[UUID_TEXT_SIZE], line[1024];
    bounded_read_file(boot, sizeof(boot), "/proc/sys/kernel/random/boot_id");
    if (pid == getpid()) // /proc may belong to another PID namespace
        bounded_read_file(line, sizeof(line), "/proc/self/stat");
    else
        bounded_read_file(line, sizeof(line), "/proc/%d/stat", (int)pid);
    const char *at = strrchr(line, ')');
    for (int field = STAT_NAME; at && field < STAT_START_TIME; field++)
        at = strchr(at + 1, ' ');
    return at && *boot ? json_sprintf("%s %.*s", boot, (int)strcspn(at + 1, " "), at + 1) : NULL;
}

json_t *recorded_process_read(const struct runtime_dir *dir, const char *name)
{
    char file[sizeof(RUNTIME_RUN_RECORD) + NAME_LIMIT];
    if (!name_is_valid(name) || !name_is_free(name))
        return NULL;
    snprintf(file, sizeof(file), RUNTIME_RUN_RECORD "%.*s", NAME_LIMIT, name);
    auto_close int fd = regular_file_open(dir->fd, file);
    return fd < 0 ? NULL : json_file_read(fd, JSON_DISABLE_EOF_CHECK, NULL);
}

int recorded_process_open(const struct runtime_dir *dir, const char *name, pid_t *pid)
{
    json_auto_t *record = recorded_process_read(dir, name);
    *pid = (pid_t)json_field_number(record, "pid");
    int process = *pid > 0 && *pid != getpid() ? (int)syscall(SYS_pidfd_open, *pid, 0) : -1;
    if (process < 0)
        return -1;
    json_auto_t *birth = recorded_process_birth(*pid);
    if (json_equal(birth, json_object_get(record, "birth")) &&
        recorded_process_outlasts(process, 0))
        return process;
    close(process);
    return -1;
}

bool recorded_process_outlasts(int process, int timeout_ms)
{
    uint64_t deadline_ns = clock_monotonic_ns() + (uint64_t)timeout_ms * NSEC_PER_MSEC;
    return process >= 0 && wait_ready(process, POLLIN, deadline_ns) != 0;
}

// ---- machines whose runtime directory was deleted ----

// Writes "" if the link can't be read, as for the processes of other users.
static void recorded_process_read_link(int dir, const char *link, char target[PATH_MAX])
{
    const ssize_t length = readlinkat(dir, link, target, PATH_MAX - 1);
    target[length > 0 ? length : 0] = 0;
}

static bool recorded_process_is_machine(const char *pid)
{
    static const char program[] = "ferry-machine"; // " (deleted)" follows after an upgrade
    char link[NAME_MAX + 16], target[PATH_MAX];
    snprintf(link, sizeof(link), "/proc/%s/exe", pid);
    recorded_process_read_link(AT_FDCWD, link, target);
    return strncmp(basename(target), program, strlen(program)) == 0;
}

// Returns whether the process has the deleted file DIR/NAME/lock open, and then sets `name`.
static bool recorded_process_has_deleted_lock(const struct runtime_dir *dir, const char *pid,
                                              char name[NAME_LIMIT + 1])
{
    char path[NAME_MAX + 16], target[PATH_MAX];
    const size_t prefix = strlen(dir->path);
    struct stat own, lock;
    bool is_deleted = false;
    snprintf(path, sizeof(path), "/proc/%s/fd", pid);
    DIR *descriptors = opendir(path);
    if (!descriptors)
        return false;
    for (const struct dirent *entry; (entry = readdir(descriptors));) {
        recorded_process_read_link(dirfd(descriptors), entry->d_name, target);
        if (strncmp(target, dir->path, prefix) != 0 || target[prefix] != '/')
            continue;
        const char *begin = target + prefix + 1, *end = strchrnul(begin, '/');
        if (strcmp(end, "/lock") == 0)
            break;
        if (strcmp(end, "/lock (deleted)") != 0)
            continue;
        snprintf(name, NAME_LIMIT + 1, "%.*s", (int)(end - begin), begin);
        // A container may have a runtime directory of its own with the same path.
        is_deleted = fstatat(dirfd(descriptors), entry->d_name, &lock, 0) == 0 &&
                     fstat(dir->fd, &own) == 0 && lock.st_dev == own.st_dev;
        break;
    }
    closedir(descriptors);
    return is_deleted && name_is_valid(name) && name_is_free(name);
}

json_t *recorded_process_list_unreachable(const struct runtime_dir *dir)
{
    json_t *machines = json_object();
    auto_free char **entries = directory_names(AT_FDCWD, "/proc");
    for (char **entry = entries; entry && *entry; entry++) {
        char name[NAME_LIMIT + 1];
        const long pid = strtol(*entry, NULL, 10);
        if (pid > 0 && recorded_process_is_machine(*entry) &&
            recorded_process_has_deleted_lock(dir, *entry, name))
            json_object_set_new(machines, name, json_integer(pid));
    }
    return machines;
}

int recorded_process_open_unreachable(const struct runtime_dir *dir, const char *name, pid_t *pid)
{
    char entry[16], found[NAME_LIMIT + 1];
    if (!name_is_valid(name) || !name_is_free(name))
        return -1;
    json_auto_t *machines = recorded_process_list_unreachable(dir);
    *pid = (pid_t)json_field_number(machines, name);
    const int process = *pid > 0 ? (int)syscall(SYS_pidfd_open, *pid, 0) : -1;
    if (process < 0)
        return -1;
    // Another process may have got the ID before the pidfd was opened.
    snprintf(entry, sizeof(entry), "%d", (int)*pid);
    if (recorded_process_has_deleted_lock(dir, entry, found) && strcmp(found, name) == 0)
        return process;
    close(process);
    return -1;
}
