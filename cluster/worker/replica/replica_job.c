#include "cluster/worker/replica/replica_job.h"

#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/files/json_file.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "cluster/worker/worker_start.h"

#define JOB_EXTENSION ".job"

static void replica_job_path(const char *runtime_dir, const char *name, const char *suffix,
                             char path[PATH_MAX])
{
    snprintf(path, PATH_MAX, "%s/" REPLICA_JOBS_DIRECTORY "/%s%s" JOB_EXTENSION, runtime_dir, name,
             suffix);
}

static void replica_job_report_path(const char *job_path, char path[PATH_MAX])
{
    snprintf(path, PATH_MAX, "%.4000s.report", job_path);
}

// Nothing here has to survive a reboot, so the file isn't synced. Returns 0 or -errno.
static int replica_job_write(const char *path, const json_t *contents)
{
    char unfinished[PATH_MAX];
    snprintf(unfinished, sizeof(unfinished), "%.4000s.new", path);
    auto_close int fd =
        open(unfinished, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, 0600);
    return fd < 0 || json_file_write(fd, contents) != 0 || rename(unfinished, path) != 0 ? -errno
                                                                                         : 0;
}

// Returns whether a process has claimed the job. *pid is 0 if it's in another PID namespace.
static bool replica_job_find_process(int fd, pid_t *pid)
{
    struct flock lock = {.l_type = F_WRLCK};
    const bool is_claimed = fcntl(fd, F_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
    *pid = lock.l_pid;
    return is_claimed;
}

// Waits briefly for the process to exit, so that it has usually released its disks on return.
static void replica_job_kill_process(int fd)
{
    struct retry retry = retry_begin(200, 2);
    pid_t pid;
    while (replica_job_find_process(fd, &pid) && pid > 0 && kill(pid, SIGKILL) == 0 &&
           retry_pause(&retry))
        continue;
}

static void replica_job_cancel(const char *path)
{
    char report[PATH_MAX];
    auto_close int fd = open(path, O_RDWR | O_CLOEXEC | O_NOFOLLOW);
    unlink(path); // first, so that a process that claims the job from now on notices
    replica_job_kill_process(fd);
    replica_job_report_path(path, report);
    unlink(report);
}

// ---- for ferryd ----

int replica_job_assign(const char *runtime_dir, const char *name, const char *task, json_t *job,
                       struct error *err)
{
    struct replica_job old;
    pid_t pid;
    replica_job_open(&old, runtime_dir, name, "");
    json_auto_t *current = old.request;
    auto_close int fd = old.fd;
    if (!json_equal(json_object_get(current, "key"), json_object_get(job, "key"))) {
        char directory[PATH_MAX];
        snprintf(directory, sizeof(directory), "%s/" REPLICA_JOBS_DIRECTORY, runtime_dir);
        mkdir(directory, 0700);
        replica_job_cancel(old.path);
        json_object_set_new(job, "runtime_dir", json_string(runtime_dir));
        const int r = replica_job_write(old.path, job);
        if (r)
            return error_set_errno(err, -r, "cannot write '%s'", old.path);
    } else if (replica_job_find_process(fd, &pid)) {
        return 0;
    }
    json_auto_t *request = json_pack("{s:s, s:s}", "runtime_dir", runtime_dir, "job", name);
    return task ? worker_start_detached(task, request, -1, -1, err) : 0;
}

void replica_jobs_cancel_others(const char *runtime_dir, const json_t *wanted)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/" REPLICA_JOBS_DIRECTORY, runtime_dir);
    auto_free char **names = directory_names(AT_FDCWD, path);
    for (char **name = names; name && *name; name++) {
        char *extension = strrchr(*name, '.');
        if (!extension || strcmp(extension, JOB_EXTENSION) != 0)
            continue;
        *extension = 0;
        replica_job_path(runtime_dir, *name, "", path);
        if (!json_object_get(wanted, *name))
            replica_job_cancel(path);
    }
}

json_t *replica_job_read_report(const char *runtime_dir, const char *name, const char *suffix)
{
    char job[PATH_MAX], report[PATH_MAX];
    replica_job_path(runtime_dir, name, suffix, job);
    replica_job_report_path(job, report);
    // A process that the agent can't kill may report on a job that has since been replaced.
    json_auto_t *last = json_load_file(report, 0, NULL);
    json_auto_t *current = last ? json_load_file(job, 0, NULL) : NULL;
    return json_equal(json_object_get(last, "key"), json_object_get(current, "key"))
               ? json_incref(last)
               : NULL;
}

// ---- for workers ----

int replica_job_open(struct replica_job *job, const char *runtime_dir, const char *name,
                     const char *suffix)
{
    replica_job_path(runtime_dir, name, suffix, job->path);
    job->fd = open(job->path, O_RDWR | O_CLOEXEC | O_NOFOLLOW);
    job->request = job->fd < 0 ? NULL : json_file_read(job->fd, 0, NULL);
    return job->request ? 0 : -ENOENT;
}

bool replica_job_claim(const struct replica_job *job, bool displaces)
{
    if (displaces)
        replica_job_kill_process(job->fd);
    return fcntl(job->fd, F_SETLK, &(struct flock){.l_type = F_WRLCK}) == 0 &&
           replica_job_is_current(job);
}

bool replica_job_is_current(const struct replica_job *job)
{
    struct stat st;
    return fstat(job->fd, &st) == 0 && st.st_nlink;
}

void replica_job_report(const struct replica_job *job, json_t *report)
{
    char path[PATH_MAX];
    replica_job_report_path(job->path, path);
    if (json_object_set(report, "key", json_object_get(job->request, "key")) == 0)
        replica_job_write(path, report);
    json_decref(report);
}
