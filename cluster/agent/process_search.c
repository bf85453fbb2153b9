#include "cluster/agent/process_search.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/array.h"
#include "base/cleanup.h"
#include "base/sandbox/sandbox_user.h"
#include "host/machines/machine_program.h"
#include "vmm/machine_lock.h"

enum { COMMAND_LINE_SIZE = 4 * PATH_MAX };

// Reads a file in /proc/PID. Returns its length without a newline at the end, or -1.
static ssize_t process_search_read_file(pid_t pid, const char *name, char *out, size_t size)
{
    char path[64];
    snprintf(path, sizeof(path), "/proc/%d/%s", (int)pid, name);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return -1;
    ssize_t n = read(fd, out, size - 1);
    close(fd);
    if (n > 0 && out[n - 1] == '\n')
        n--;
    out[n > 0 ? n : 0] = 0;
    return n;
}

static bool runs_machines(unsigned user)
{
    return user == 0 || user == geteuid() || sandbox_user_is_machine(user);
}

// Whether the process runs as a user that runs machines. Other users can give a program any name
// and arguments, even a setuid-root program, so the real UID is checked, too.
static bool is_ours(pid_t pid)
{
    char status[2048];
    unsigned real, user;
    const char *line = process_search_read_file(pid, "status", status, sizeof(status)) > 0
                           ? strstr(status, "\nUid:")
                           : NULL;
    return line && sscanf(line, "\nUid: %u %u", &real, &user) == 2 && runs_machines(real) &&
           runs_machines(user);
}

// Returns the argument after `option`, or NULL.
static const char *argument_of(const char *line, ssize_t length, const char *option)
{
    const char *end = line + length;
    for (const char *at = line; at < end; at += strlen(at) + 1)
        if (strcmp(at, option) == 0)
            return at + strlen(at) + 1 < end ? at + strlen(at) + 1 : NULL;
    return NULL;
}

// Copies a field of the lease, which is a UUID. Returns false if it isn't there.
static bool field_of(const char *lease, const char *name, char out[UUID_TEXT_SIZE])
{
    char field[16];
    snprintf(field, sizeof(field), ",%s=", name);
    const char *at =
        strncmp(lease, field + 1, strlen(field + 1)) == 0 ? lease - 1 : strstr(lease, field);
    if (!at)
        return false;
    at += strlen(field);
    snprintf(out, UUID_TEXT_SIZE, "%.*s", (int)strcspn(at, ","), at);
    return true;
}

// Writes the UUID of the machine that this process runs, or returns false. The process's name is
// checked first, because reading the command line of a stuck process can block.
static bool process_search_read_machine(const struct process_search *search, pid_t pid,
                                        char uuid[UUID_TEXT_SIZE])
{
    char name[32], line[COMMAND_LINE_SIZE], of[UUID_TEXT_SIZE];
    if (process_search_read_file(pid, "comm", name, sizeof(name)) < 0)
        return false;
    // A new process has its program's name until it renames itself.
    if (strcmp(name, "ferry") != 0 && strcmp(name, MACHINE_PROGRAM) != 0)
        return false;
    ssize_t length = process_search_read_file(pid, "cmdline", line, sizeof(line));
    const char *lease = length > 0 ? argument_of(line, length, "--lease") : NULL;
    if (!lease || !field_of(lease, "uuid", uuid))
        return false;
    bool same = field_of(lease, "host", of)
                    ? search->host && strcmp(of, search->host) == 0
                    : field_of(lease, "boot", of) && strcmp(of, search->boot_id) == 0;
    return same && is_ours(pid);
}

static int process_search_add(struct process_search *search, pid_t pid, const char *uuid)
{
    if (array_reserve(search->found, search->count, search->capacity))
        return -ENOMEM;
    struct found_process *process = &search->found[search->count++];
    process->pid = pid;
    memcpy(process->uuid, uuid, UUID_TEXT_SIZE);
    return 0;
}

// A process that has exited, or that we may not inspect, can't be one of our machines. But without
// free descriptors or memory, nothing can be said about any process.
static bool search_is_blind(int error)
{
    return error == EMFILE || error == ENFILE || error == ENOMEM;
}

// /proc may belong to another PID namespace, which has other processes.
static bool proc_is_ours(void)
{
    char self[16];
    ssize_t n = readlink("/proc/self", self, sizeof(self) - 1);
    self[n > 0 ? n : 0] = 0;
    return atoi(self) == (int)getpid();
}

int process_search_read_all(struct process_search *search)
{
    char uuid[UUID_TEXT_SIZE];
    const struct dirent *entry;
    int r = 0;
    DIR *all = proc_is_ours() ? opendir("/proc") : NULL;
    if (!all)
        return -ENOENT;
    search->count = 0;
    errno = 0;
    while (!r && (entry = readdir(all))) {
        pid_t pid = atoi(entry->d_name);
        if (pid > 0 && process_search_read_machine(search, pid, uuid))
            r = process_search_add(search, pid, uuid);
        else if (search_is_blind(errno))
            r = -errno;
        errno = 0;
    }
    if (!r && errno)
        r = -errno;
    closedir(all);
    search->fresh = !r;
    return r;
}

pid_t process_search_find(struct process_search *search, const char *uuid)
{
    int r = search->fresh ? 0 : process_search_read_all(search);
    if (r)
        return r;
    for (size_t i = 0; i < search->count; i++)
        if (strcmp(search->found[i].uuid, uuid) == 0 &&
            process_search_confirm(search, search->found[i].pid, uuid))
            return search->found[i].pid;
    return 0;
}

bool process_search_confirm(const struct process_search *search, pid_t pid, const char *uuid)
{
    char found[UUID_TEXT_SIZE];
    return process_search_read_machine(search, pid, found) && strcmp(found, uuid) == 0;
}

// A machine keeps a descriptor of its control socket. Through that descriptor, the socket can be
// reached even if its path was removed.
pid_t process_search_socket(const struct process_search *search, const char *uuid,
                            char out[LOCAL_SOCKET_PATH_LIMIT])
{
    char path[64], to[PATH_MAX];
    const struct dirent *entry;
    struct uuid id;
    pid_t pid =
        search->host && uuid_parse(uuid, &id) == 0 ? machine_lock_holder(search->host, &id) : 0;
    snprintf(path, sizeof(path), "/proc/%d/fd", (int)pid);
    auto_closedir DIR *all = pid ? opendir(path) : NULL;
    out[0] = 0;
    while (all && !out[0] && (entry = readdir(all))) {
        ssize_t n = readlinkat(dirfd(all), entry->d_name, to, sizeof(to) - 1);
        to[n > 0 ? n : 0] = 0;
        if (strstr(to, "/control.sock"))
            snprintf(out, LOCAL_SOCKET_PATH_LIMIT, "%s/%.16s", path, entry->d_name);
    }
    return pid;
}

void process_search_free(struct process_search *search)
{
    free(search->found);
    search->found = NULL;
    search->count = search->capacity = 0;
    search->fresh = false;
}
