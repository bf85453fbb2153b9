#include "vmm/recorded_process.h"

#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/bounded_read.h"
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

int recorded_process_open(const struct runtime_dir *dir, const char *name, pid_t *pid)
{
    char file[sizeof(RUNTIME_RUN_RECORD) + NAME_LIMIT];
    if (!name_is_valid(name) || !name_is_free(name))
        return -1;
    snprintf(file, sizeof(file), RUNTIME_RUN_RECORD "%.*s", NAME_LIMIT, name);
    auto_close int fd = regular_file_open(dir->fd, file);
    json_auto_t *record = fd < 0 ? NULL : json_file_read(fd, JSON_DISABLE_EOF_CHECK, NULL);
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
