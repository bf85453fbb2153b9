#include "vmm/sched/cpu_cgroup.h"

#include <ctype.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/param.h>
#include <sys/pidfd.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/xattr.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/log.h"
#include "base/process/own_cgroup.h"
#include "base/retry.h"
#include "vmm/sched/sched_attributes.h"

enum { NAME_SIZE = 32, TEXT_SIZE = 1100, CAP_PERIOD_US = CPU_CAP_PERIOD_NS / 1000 };
enum { WEIGHT_LIMIT = 10000 }; // of version 2

// The group beside the machine's group, for ferry's other processes.
#define HELPERS_GROUP "ferry-helpers"

// One hierarchy: cpu, or cpuset where version 1 has it separately.
struct hierarchy {
    int parent_fd, machine_fd; // -1: none
    int vcpu_fds[CPU_SETTINGS_VCPUS];
};

struct cpu_cgroup {
    int version;
    unsigned vcpus;
    char name[NAME_SIZE];
    struct hierarchy cpu, cpuset; // version 2 uses only the first
    bool has_cpuset;
    bool is_threaded;    // version 2: the groups of the vCPUs are in use
    int outer_weight_fd; // cpu.weight of a parent that contains nothing but this machine, or -1
};

// ---- finding the hierarchies ----

static bool find_parent(int version, const char *controller, char out[4096])
{
    size_t mount_length;
    if (!own_cgroup_find(version, controller, out, &mount_length))
        return false;
    // A supervisor starts its machine again from there.
    char *last = strrchr(out + mount_length, '/');
    if (last && strcmp(last + 1, HELPERS_GROUP) == 0)
        *last = 0;
    return true;
}

static int find_parents(int version, struct cpu_cgroup_mounts *parents, struct error *err)
{
    *parents = (struct cpu_cgroup_mounts){0};
    if (!find_parent(version, "cpu", parents->cpu))
        return error_set(err, ENOTSUP, "the cgroup v%d cpu controller isn't available on this host",
                         version);
    if (version == 1 && !find_parent(1, "cpuset", parents->cpuset))
        *parents->cpuset = 0;
    return 0;
}

// ---- files ----

static int cpu_cgroup_write_file(int dir_fd, const char *file, const char *text)
{
    auto_close int fd = openat(dir_fd, file, O_WRONLY | O_CLOEXEC);
    if (fd < 0)
        return -errno;
    size_t length = strlen(text);
    ssize_t n = write(fd, text, length);
    if (n != (ssize_t)length)
        return n < 0 ? -errno : -EIO;
    return 0;
}

static int write_number(int dir_fd, const char *file, long long number)
{
    char text[32];
    snprintf(text, sizeof(text), "%lld", number);
    return cpu_cgroup_write_file(dir_fd, file, text);
}

static bool cpu_cgroup_read_file(int dir_fd, const char *file, char *out, size_t size)
{
    auto_close int fd = openat(dir_fd, file, O_RDONLY | O_CLOEXEC);
    ssize_t n = fd < 0 ? -1 : read(fd, out, size - 1);
    if (n < 0)
        return false;
    out[n] = 0;
    out[strcspn(out, "\n")] = 0;
    return true;
}

static bool has_word(const char *text, const char *word)
{
    size_t length = strlen(word);
    for (const char *at = text; (at = strstr(at, word)); at += length)
        if ((at == text || isspace((unsigned char)at[-1])) &&
            (!at[length] || isspace((unsigned char)at[length])))
            return true;
    return false;
}

static const char *shared_group_message(const char *directory, char message[TEXT_SIZE])
{
    snprintf(message, TEXT_SIZE,
             "cannot set CPU shares under cgroup '%.500s' because it contains other processes. "
             "Choose another --cpu-backend, or start ferry in its own cgroup: systemd-run --scope "
             "-p Delegate=yes ferry ...",
             directory);
    return message;
}

// ---- the other processes of a group ----

// Whether the process is a command, a machine or a helper of ferry.
static bool cpu_cgroup_runs_ferry(pid_t pid)
{
    char line[PATH_MAX];
    if (bounded_read_file(line, sizeof(line), "/proc/%d/cmdline", (int)pid) <= 0)
        return true; // it is just starting or exiting
    const char *name = basename(line);
    return strcmp(name, "ferry") == 0 || strncmp(name, "ferry-", strlen("ferry-")) == 0;
}

static pid_t cpu_cgroup_parent_process(pid_t pid)
{
    char status[512];
    bounded_read_file(status, sizeof(status), "/proc/%d/status", (int)pid);
    const char *line = strstr(status, "\nPPid:");
    return line ? atoi(line + strlen("\nPPid:")) : 0;
}

// Helpers start other people's programs, and virtiofsd has a child itself.
static bool cpu_cgroup_is_own_process(pid_t pid)
{
    enum { GENERATIONS = 3 };
    for (unsigned i = 0; i < GENERATIONS && pid > 0; i++) {
        if (pid == getpid() || cpu_cgroup_runs_ferry(pid))
            return true;
        pid = cpu_cgroup_parent_process(pid);
    }
    return false;
}

// systemd can't run a service's further commands, such as ExecStop=, in a group that was divided,
// unless it has delegated the group.
static bool cpu_cgroup_is_plain_service(const char *directory)
{
    const char *suffix = strrchr(directory, '.');
    return suffix && strcmp(suffix, ".service") == 0 &&
           getxattr(directory, "user.delegate", NULL, 0) < 0;
}

// Returns whether the group has a process that ferry must not move. Moves the others to the group
// `target`, unless that is -1.
static bool cpu_cgroup_has_strangers(const char *directory, int fd, int target)
{
    enum { LIST_LIMIT = 1 << 20 };
    const bool is_plain_service = cpu_cgroup_is_plain_service(directory);
    auto_close int file = openat(fd, "cgroup.procs", O_RDONLY | O_CLOEXEC);
    auto_free char *list = NULL;
    char *rest;
    if (file < 0 || bounded_read(file, LIST_LIMIT, &list, NULL) != 0)
        return false;
    for (char *line = strtok_r(list, "\n", &rest); line; line = strtok_r(NULL, "\n", &rest)) {
        const pid_t pid = atoi(line);
        if (pid != getpid() && (is_plain_service || !cpu_cgroup_is_own_process(pid)))
            return true;
        if (target >= 0)
            cpu_cgroup_write_file(target, "cgroup.procs", line);
    }
    return false;
}

// A group of version 2 can enable the cpu controller for its children only while it has no
// processes, unless it is the root (Linux Documentation/admin-guide/cgroup-v2.rst, "No Internal
// Process Constraint").
static bool cpu_cgroup_must_be_emptied(int fd)
{
    char text[TEXT_SIZE];
    if (!cpu_cgroup_read_file(fd, "cgroup.type", text, sizeof(text)))
        return false; // the root
    return !cpu_cgroup_read_file(fd, "cgroup.subtree_control", text, sizeof(text)) ||
           !has_word(text, "cpu");
}

int cpu_cgroup_usable(int version, struct error *err)
{
    struct cpu_cgroup_mounts parents;
    char controllers[512], message[TEXT_SIZE];
    int r = find_parents(version, &parents, err);
    if (r < 0)
        return r;
    if (access(parents.cpu, W_OK) != 0)
        return error_set_errno(err, ENOTSUP, "no permission to create cgroups in '%s'",
                               parents.cpu);
    if (version == 1)
        return 0;
    int fd = open(parents.cpu, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    bool has_cpu =
        fd >= 0 &&
        cpu_cgroup_read_file(fd, "cgroup.controllers", controllers, sizeof(controllers)) &&
        has_word(controllers, "cpu");
    bool shared =
        has_cpu && cpu_cgroup_must_be_emptied(fd) && cpu_cgroup_has_strangers(parents.cpu, fd, -1);
    cleanup_close(&fd);
    if (!has_cpu)
        return error_set(err, ENOTSUP, "the cpu controller isn't delegated to '%s'", parents.cpu);
    return shared ? error_set(err, ENOTSUP, "%s", shared_group_message(parents.cpu, message)) : 0;
}

// ---- creating and removing groups ----

// A thread leaves its group a moment after pthread_join() has returned. The group is busy until
// then.
static void remove_dir(int parent_fd, const char *name, unsigned limit_ms)
{
    struct retry retry = retry_begin(limit_ms, 1);
    while (unlinkat(parent_fd, name, AT_REMOVEDIR) != 0 && errno == EBUSY && retry_pause(&retry))
        continue;
}

static void remove_group(int parent_fd, const char *name, unsigned limit_ms)
{
    int fd = openat(parent_fd, name, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return;
    for (unsigned i = 0; i < CPU_SETTINGS_VCPUS; i++) {
        char vcpu[NAME_SIZE];
        snprintf(vcpu, sizeof(vcpu), "vcpu%u", i);
        remove_dir(fd, vcpu, limit_ms);
    }
    close(fd);
    remove_dir(parent_fd, name, limit_ms);
}

// Whether the process has exited. It may still be a zombie, for example in a container whose init
// does not reap processes.
static bool has_exited(int pid)
{
    auto_close int fd = pidfd_open(pid, 0);
    if (fd < 0)
        return errno == ESRCH;
    struct pollfd end = {.fd = fd, .events = POLLIN};
    return poll(&end, 1, 0) > 0;
}

// Removes the groups of processes that were killed. A group with threads in it cannot be removed.
static void remove_stale_groups(int parent_fd)
{
    int fd = dup(parent_fd);
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);
    const struct dirent *entry;
    while (dir && (entry = readdir(dir))) {
        int pid = 0, end = 0;
        if (sscanf(entry->d_name, "ferry-%d%n", &pid, &end) == 1 && !entry->d_name[end] &&
            pid > 0 && has_exited(pid))
            remove_group(parent_fd, entry->d_name, 0);
    }
    if (dir)
        closedir(dir);
    else
        cleanup_close(&fd);
}

static int make_group(int parent_fd, const char *name)
{
    if (mkdirat(parent_fd, name, 0755) != 0 && errno != EEXIST)
        return -errno;
    int fd = openat(parent_fd, name, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

// A new cpuset of version 1 is empty, and accepts no threads then.
static int inherit_cpuset(int parent_fd, int fd)
{
    static const char *const files[] = {"cpuset.cpus", "cpuset.mems"};
    char text[TEXT_SIZE];
    int r = 0;
    for (unsigned i = 0; i < 2 && r == 0; i++)
        r = cpu_cgroup_read_file(parent_fd, files[i], text, sizeof(text))
                ? cpu_cgroup_write_file(fd, files[i], text)
                : -EIO;
    return r;
}

// Opens a directory by a copy of its mount, of which it is the root. So a machine that was taken
// over can't climb from it to the host's root. Only root can do that, but only root's machines keep
// the privileges of the user who owns the host's directories.
static int open_cgroup_directory(const char *directory)
{
    int tree =
        (int)syscall(SYS_open_tree, AT_FDCWD, directory, OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC);
    if (tree < 0)
        return open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int fd = openat(tree, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC), code = errno;
    close(tree);
    errno = code;
    return fd;
}

// Moves ferry's other processes out of the parent group, so that it can have the cpu controller.
static void cpu_cgroup_take_parent(struct cpu_cgroup *g, const char *directory, int parent_fd)
{
    enum { ATTEMPTS = 10 }; // a helper may be starting a program
    auto_close int helpers = make_group(parent_fd, HELPERS_GROUP);
    for (unsigned i = 0; i < ATTEMPTS && helpers >= 0; i++) {
        if (cpu_cgroup_has_strangers(directory, parent_fd, helpers))
            return;
        if (cpu_cgroup_write_file(parent_fd, "cgroup.subtree_control", "+cpu") != 0)
            continue;
        // Two machines in scopes of their own compete by the weights of these scopes.
        g->outer_weight_fd = openat(parent_fd, "cpu.weight", O_WRONLY | O_CLOEXEC);
        return;
    }
}

static int cpu_cgroup_make_threaded(struct cpu_cgroup *g)
{
    const struct hierarchy *h = &g->cpu;
    int r = 0;
    for (unsigned i = 0; i < g->vcpus && r == 0; i++)
        r = cpu_cgroup_write_file(h->vcpu_fds[i], "cgroup.type", "threaded");
    if (r == 0)
        r = cpu_cgroup_write_file(h->machine_fd, "cgroup.subtree_control", "+cpu");
    if (r)
        return r;
    g->has_cpuset = cpu_cgroup_write_file(h->machine_fd, "cgroup.subtree_control", "+cpuset") == 0;
    g->is_threaded = true;
    return 0;
}

static int make_hierarchy(struct cpu_cgroup *g, struct hierarchy *h, const char *directory,
                          bool cpuset, struct error *err)
{
    char message[TEXT_SIZE];
    h->parent_fd = open_cgroup_directory(directory);
    if (h->parent_fd < 0)
        return error_set_errno(err, errno, "cannot open cgroup '%s'", directory);
    remove_stale_groups(h->parent_fd);
    h->machine_fd = make_group(h->parent_fd, g->name);
    if (h->machine_fd < 0) {
        int r = h->machine_fd;
        h->machine_fd = -1;
        return error_set_errno(err, -r, "cannot create cgroup '%s/%s'", directory, g->name);
    }
    int r = cpuset ? inherit_cpuset(h->parent_fd, h->machine_fd) : 0;
    if (g->version == 2) {
        // Threads of one process can only be in different groups below the group of the process.
        r = write_number(h->machine_fd, "cgroup.procs", getpid());
        if (r == 0 && cpu_cgroup_must_be_emptied(h->parent_fd))
            cpu_cgroup_take_parent(g, directory, h->parent_fd);
        cpu_cgroup_write_file(h->parent_fd, "cgroup.subtree_control",
                              "+cpu"); // usually enabled already
        cpu_cgroup_write_file(h->parent_fd, "cgroup.subtree_control", "+cpuset");
        if (r == 0 && faccessat(h->machine_fd, "cpu.weight", W_OK, 0) != 0)
            return error_set(err, ENOTSUP, "%s", shared_group_message(directory, message));
    }
    for (unsigned i = 0; i < g->vcpus && r == 0; i++) {
        char vcpu[NAME_SIZE];
        snprintf(vcpu, sizeof(vcpu), "vcpu%u", i);
        h->vcpu_fds[i] = make_group(h->machine_fd, vcpu);
        if (h->vcpu_fds[i] < 0)
            r = h->vcpu_fds[i];
        else if (cpuset)
            r = inherit_cpuset(h->machine_fd, h->vcpu_fds[i]);
    }
    // systemd 252 can't list threaded groups, and then stops a unit with SIGKILL immediately. So a
    // machine with a unit of its own gets them only when single vCPUs need them.
    if (r == 0 && g->version == 2 && g->outer_weight_fd < 0)
        r = cpu_cgroup_make_threaded(g);
    return r < 0 ? error_set_errno(err, -r, "cannot set up cgroup '%s/%s'", directory, g->name) : 0;
}

int cpu_cgroup_create_at(struct cpu_cgroup **out, int version, unsigned vcpus,
                         const struct cpu_cgroup_mounts *parents, struct error *err)
{
    struct cpu_cgroup *g = calloc(1, sizeof(*g));
    if (!g)
        return error_set_errno(err, ENOMEM, "cannot create cgroups");
    g->version = version;
    g->vcpus = vcpus;
    g->outer_weight_fd = -1;
    memset(&g->cpu, 0xff, sizeof(g->cpu)); // all descriptors are -1
    memset(&g->cpuset, 0xff, sizeof(g->cpuset));
    snprintf(g->name, sizeof(g->name), "ferry-%d", (int)getpid());
    int r = make_hierarchy(g, &g->cpu, parents->cpu, false, err);
    if (r == 0 && *parents->cpuset) {
        struct error why = {0};
        g->has_cpuset = make_hierarchy(g, &g->cpuset, parents->cpuset, true, &why) == 0;
        if (!g->has_cpuset)
            log_info("cpuset is unavailable: %s; falling back to sched_setaffinity", why.message);
    }
    if (r < 0) {
        cpu_cgroup_destroy(g);
        return r;
    }
    *out = g;
    return 0;
}

int cpu_cgroup_create(struct cpu_cgroup **cgroup, int version, unsigned vcpus, struct error *err)
{
    struct cpu_cgroup_mounts parents;
    int r = find_parents(version, &parents, err);
    return r < 0 ? r : cpu_cgroup_create_at(cgroup, version, vcpus, &parents, err);
}

unsigned cpu_cgroup_directories(const struct cpu_cgroup *g, int parents[2], int dirs[2])
{
    const struct hierarchy *const both[] = {g ? &g->cpu : NULL, g ? &g->cpuset : NULL};
    unsigned count = 0;
    for (unsigned i = 0; i < 2; i++) {
        if (!both[i] || both[i]->machine_fd < 0)
            continue;
        parents[count] = both[i]->parent_fd;
        dirs[count++] = both[i]->machine_fd;
    }
    return count;
}

// Changes the owner of a group's directory and files. Returns 0 or -errno.
static int cpu_cgroup_give_group(int group, uid_t user)
{
    const int fd = openat(group, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);
    int r = dir ? 0 : -errno;
    for (const struct dirent *entry; !r && (entry = readdir(dir));)
        if (strcmp(entry->d_name, "..") != 0 && fchownat(fd, entry->d_name, user, user, 0) != 0)
            r = -errno;
    if (dir)
        closedir(dir);
    else
        cleanup_close(&fd);
    return r;
}

int cpu_cgroup_give(const struct cpu_cgroup *g, uid_t user, struct error *err)
{
    const struct hierarchy *const both[] = {g ? &g->cpu : NULL, g ? &g->cpuset : NULL};
    int r = 0;
    for (unsigned i = 0; i < 2 && !r; i++) {
        if (!both[i] || both[i]->machine_fd < 0)
            continue;
        r = cpu_cgroup_give_group(both[i]->machine_fd, user);
        for (unsigned k = 0; k < g->vcpus && !r && both[i]->vcpu_fds[k] >= 0; k++)
            r = cpu_cgroup_give_group(both[i]->vcpu_fds[k], user);
    }
    return r ? error_set_errno(err, -r, "cannot change cgroup ownership") : 0;
}

static void destroy_hierarchy(struct cpu_cgroup *g, struct hierarchy *h)
{
    for (unsigned i = 0; i < CPU_SETTINGS_VCPUS; i++)
        cleanup_close(&h->vcpu_fds[i]);
    cleanup_close(&h->machine_fd);
    if (h->parent_fd < 0)
        return;
    if (g->version == 2) // moves the process back, so that the group is empty
        write_number(h->parent_fd, "cgroup.procs", getpid());
    remove_group(h->parent_fd, g->name, 100);
    close(h->parent_fd);
}

void cpu_cgroup_destroy(struct cpu_cgroup *g)
{
    if (!g)
        return;
    cleanup_close(&g->outer_weight_fd);
    destroy_hierarchy(g, &g->cpu);
    destroy_hierarchy(g, &g->cpuset);
    free(g);
}

// ---- values ----

static int write_weight(const struct cpu_cgroup *g, int fd, unsigned weight)
{
    unsigned shares = (unsigned)((uint64_t)weight * 1024 / SCHED_WEIGHT_DEFAULT);
    if (g->version == 2)
        return write_number(fd, "cpu.weight", MIN(weight, WEIGHT_LIMIT));
    return write_number(fd, "cpu.shares", MIN(MAX(shares, 2), 262144));
}

static int write_cap(const struct cpu_cgroup *g, int fd, uint32_t cap)
{
    char text[64];
    // The kernel refuses quotas below 1 ms, so the period is longer then.
    uint64_t period = CAP_PERIOD_US, quota = period * cap / 1000;
    if (cap && quota < 1000) {
        period = 100000;
        quota = period * cap / 1000;
    }
    if (g->version == 2) {
        if (cap)
            snprintf(text, sizeof(text), "%llu %llu", (unsigned long long)quota,
                     (unsigned long long)period);
        else
            snprintf(text, sizeof(text), "max");
        return cpu_cgroup_write_file(fd, "cpu.max", text);
    }
    // Removes the quota first, since the kernel checks a new quota against the current period.
    int r = write_number(fd, "cpu.cfs_quota_us", -1);
    if (r == 0 && cap)
        r = write_number(fd, "cpu.cfs_period_us", (long long)period);
    if (r == 0 && cap)
        r = write_number(fd, "cpu.cfs_quota_us", (long long)quota);
    return r;
}

static int write_thread(const struct cpu_cgroup *g, int fd, pid_t tid)
{
    return write_number(fd, g->version == 2 ? "cgroup.threads" : "tasks", tid);
}

static int write_affinity(const struct cpu_cgroup *g, unsigned index, const struct sched_cpus *cpus,
                          pid_t tid)
{
    const struct hierarchy *h = g->version == 2 ? &g->cpu : &g->cpuset;
    struct sched_cpus allowed;
    char text[TEXT_SIZE];
    if (!g->has_cpuset)
        return sched_attributes_set_affinity(tid, cpus);
    cpu_list_allowed(&allowed);
    for (unsigned i = 0; i < SCHED_CPUS_LIMIT / 64; i++)
        allowed.bits[i] &= cpus->bits[i];
    int r = cpu_cgroup_write_file(h->vcpu_fds[index], "cpuset.cpus",
                                  cpu_list_format(&allowed, text, sizeof(text)));
    if (r == 0 && g->version == 1)
        r = write_thread(g, h->vcpu_fds[index], tid);
    return r;
}

static int apply_vcpu(const struct cpu_cgroup *g, unsigned index, const struct sched_params *params,
                      uint32_t cap, pid_t tid)
{
    if (g->version == 2 && !g->is_threaded) {
        sched_attributes_set_slice(tid, params->slice);
        return sched_attributes_set_affinity(tid, &params->affinity);
    }
    int fd = g->cpu.vcpu_fds[index];
    int r = write_weight(g, fd, params->weight);
    if (r)
        return r;
    r = write_cap(g, fd, cap);
    if (r)
        return r;
    r = write_thread(g, fd, tid);
    if (r)
        return r;
    r = write_affinity(g, index, &params->affinity, tid);
    if (r)
        return r;
    sched_attributes_set_slice(tid, params->slice); // kernels before 6.12 ignore it
    return 0;
}

bool cpu_cgroup_is_wanted(const struct cpu_settings *settings)
{
    if (settings->backend == CPU_BACKEND_AUTO)
        return cpu_settings_any(settings);
    return settings->backend == CPU_BACKEND_CGROUP2 || settings->backend == CPU_BACKEND_CGROUP1;
}

unsigned cpu_cgroup_outer_weight(const struct cpu_settings *settings, unsigned vcpus)
{
    unsigned sum = 0;
    bool is_set = settings->machine.weight;
    for (unsigned i = 0; i < vcpus; i++) {
        struct sched_params params;
        cpu_settings_resolve(settings, i, &params);
        sum += params.weight;
        is_set |= settings->vcpu[i].weight != 0;
    }
    return is_set ? MIN(sum, WEIGHT_LIMIT) : 0;
}

static int cpu_cgroup_write_outer_weight(const struct cpu_cgroup *g, unsigned weight)
{
    char text[16];
    const int length = snprintf(text, sizeof(text), "%u", weight);
    // The root group of a container belongs to the container's manager.
    return write(g->outer_weight_fd, text, (size_t)length) < 0 && errno != EPERM ? -errno : 0;
}

static bool cpu_cgroup_is_real_time(pid_t tid)
{
    const int policy = sched_getscheduler(tid) & ~SCHED_RESET_ON_FORK;
    return policy == SCHED_FIFO || policy == SCHED_RR;
}

int cpu_cgroup_apply(struct cpu_cgroup *g, const struct cpu_settings *settings, const pid_t *tids,
                     unsigned count, struct error *err)
{
    unsigned sum = 0;
    for (unsigned i = 0; i < count && g->version == 2 && !g->is_threaded; i++) {
        const struct cpu_setting *own = &settings->vcpu[i];
        const int r = own->weight || own->cap ? cpu_cgroup_make_threaded(g) : 0;
        if (r < 0)
            return error_set_errno(err, -r, "cannot create the vCPU cgroups");
    }
    for (unsigned i = 0; i < count; i++) {
        struct sched_params params;
        cpu_settings_resolve(settings, i, &params);
        int r = apply_vcpu(g, i, &params, settings->vcpu[i].cap, tids[i]);
        if (r == -EINVAL && cpu_cgroup_is_real_time(tids[i]))
            return error_set(err, EINVAL,
                             "CPU weights and caps don't apply to real-time threads. Start the "
                             "machine without chrt, or remove these settings");
        if (r < 0)
            return error_set_errno(err, -r, "cannot configure the cgroup for vCPU %u", i);
        sum += params.weight;
    }
    // A weight is the weight of one vCPU. The machine's group has the sum.
    int r = write_weight(g, g->cpu.machine_fd, sum);
    if (r == 0)
        r = write_cap(g, g->cpu.machine_fd, settings->machine.cap);
    const unsigned outer = cpu_cgroup_outer_weight(settings, count);
    if (r == 0 && outer && g->outer_weight_fd >= 0)
        r = cpu_cgroup_write_outer_weight(g, outer);
    return r < 0 ? error_set_errno(err, -r, "cannot configure the machine's cgroup") : 0;
}
