#include "base/sandbox/confined_spawn.h"

#include <fcntl.h>
#include <limits.h>
#include <linux/capability.h>
#include <linux/landlock.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/path_prefix.h"
#include "base/filter/thread_filter.h"
#include "base/log.h"
#include "base/process/run_program.h"
#include "base/sandbox/confined_program.h"
#include "base/sandbox/sandbox_namespaces.h"

#define READ_FILE LANDLOCK_ACCESS_FS_READ_FILE
#define READ_TREE (READ_FILE | LANDLOCK_ACCESS_FS_READ_DIR)

enum { PATHS_LIMIT = 48, NOT_EXECUTED = 127 };

// What the resolver and TLS need. The rest of /etc has root's secrets.
static const struct sandbox_readable network_files[] = {
    {"/etc/resolv.conf", READ_FILE},
    {"/etc/hosts", READ_FILE},
    {"/etc/host.conf", READ_FILE},
    {"/etc/gai.conf", READ_FILE},
    {"/etc/nsswitch.conf", READ_FILE},
    {"/etc/services", READ_FILE},
    {"/etc/passwd", READ_FILE},
    {"/etc/ssl/certs", READ_TREE},
    {"/etc/ssl/cert.pem", READ_FILE},
    {"/etc/ssl/ca-bundle.pem", READ_FILE},
    {"/etc/ca-certificates", READ_TREE},
    {"/etc/pki/ca-trust", READ_TREE},
    {"/etc/pki/tls/certs", READ_TREE},
    {"/dev/null", READ_FILE | LANDLOCK_ACCESS_FS_WRITE_FILE},
    {0},
};

struct path_list {
    struct sandbox_readable entries[PATHS_LIMIT];
    unsigned count;
};

static void confined_spawn_add_path(struct path_list *list, const char *path, uint64_t access)
{
    if (list->count + 1 < PATHS_LIMIT)
        list->entries[list->count++] = (struct sandbox_readable){path, access};
}

static void confined_spawn_list_paths(struct path_list *list, const char *program,
                                      const struct confinement *confinement)
{
    bool has_program = false;
    for (const struct sandbox_readable *entry = confined_program_readable; entry->path; entry++) {
        has_program |= path_strip_directory(program, entry->path) != NULL;
        confined_spawn_add_path(list, entry->path, entry->access);
    }
    if (!has_program)
        confined_spawn_add_path(list, program, READ_FILE | LANDLOCK_ACCESS_FS_EXECUTE);
    confined_spawn_add_path(list, "/etc/localtime", READ_FILE);
    if (!confinement->network)
        return;
    for (const struct sandbox_readable *entry = network_files; entry->path; entry++)
        confined_spawn_add_path(list, entry->path, entry->access);
    for (unsigned i = 0; i < CONFINEMENT_FILES_LIMIT && confinement->files[i]; i++)
        confined_spawn_add_path(list, confinement->files[i], READ_FILE);
    if (confinement->has_all_files)
        confined_spawn_add_path(list, "/", UINT64_MAX);
}

static void confined_spawn_raise_oom_score(void)
{
    auto_close int score = open("/proc/self/oom_score_adj", O_WRONLY | O_CLOEXEC);
    (void)!write(score, "1000", 4);
}

static void confined_spawn_name_host(const char *name)
{
    if (geteuid() != 0)
        sandbox_enter_user_namespace(geteuid(), NULL);
    if (unshare(CLONE_NEWUTS) == 0)
        (void)!sethostname(name, strlen(name));
}

static int confined_spawn_enter(const char *program, const struct confinement *confinement,
                                struct error *err)
{
    const bool has_network = confinement->network;
    const char *path = confinement->directory;
    auto_close int directory = path ? open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC) : -1;
    struct path_list paths = {0};
    bool has_own_root = false;
    const struct sandbox_access allowed = {.machine_dir = directory,
                                           .has_file_tree = true,
                                           .readable = paths.entries,
                                           .keeps_network = has_network,
                                           .is_peer = has_network,
                                           .tcp_ports = confinement->tcp_ports,
                                           .has_own_root = &has_own_root,
                                           .capabilities = UINT64_C(1) << CAP_DAC_OVERRIDE};
    if (path && directory < 0)
        return error_set_errno(err, errno, "cannot open '%s'", path);
    confined_spawn_list_paths(&paths, program, confinement);
    if (confinement->host_name)
        confined_spawn_name_host(confinement->host_name);
    // A kernel without filters runs machines only with --sandbox off.
    const bool has_filters = thread_filter_is_available();
    confined_spawn_raise_oom_score();
    int r = has_filters ? sandbox_shut(&allowed, err) : 0;
    if (!r && path && !has_network && fchdir(directory) != 0)
        r = error_set_errno(err, errno, "cannot change directory to '%s'", path);
    if (r || !has_filters)
        return r;
    // Landlock doesn't keep chmod() from following a link out of the directory.
    r = refused_calls_enter(confinement->network | CALLS_WRITE_FILES | CALLS_EXEC |
                            (has_own_root ? CALLS_PROTECT_FILES : 0));
    return r ? error_set_errno(err, -r, "cannot apply the seccomp filter") : 0;
}

pid_t confined_spawn(const struct process_spawn *spawn, const struct confinement *confinement)
{
    static const char *const empty[] = {NULL};
    char found[PATH_MAX], program[PATH_MAX];
    struct process_spawn forking = *spawn;
    struct error err = {0};
    if (!program_find(spawn->program, found) || !realpath(found, program))
        return -ENOENT;
    forking.allocates = true;
    const pid_t child = process_fork(&forking);
    if (child != 0)
        return child;
    log_open(STDERR_FILENO, LOG_LEVEL_ERROR); // `ferry doctor` says what this host is missing
    if (confined_spawn_enter(program, confinement, &err) == 0) {
        execve(program, (char *const *)spawn->arguments,
               (char *const *)(spawn->environment ? spawn->environment : empty));
        error_set_errno(&err, errno, "cannot execute '%s' in the sandbox", program);
    }
    dprintf(STDERR_FILENO, "%s failed to start: %s\n", spawn->arguments[0], err.message);
    _exit(NOT_EXECUTED);
}
