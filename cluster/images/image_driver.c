#include "cluster/images/image_driver.h"

#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/inotify.h>
#include <sys/syscall.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/file_watch.h"
#include "base/log.h"
#include "base/process/run_program.h"
#include "cluster/images/image_context.h"
#include "cluster/worker/worker_start.h"

#define RETRY_NS NSEC_PER_SEC       // first delay after a failure; doubles each time
#define POLL_NS  (2 * NSEC_PER_SEC) // poll interval if inotify or pidfd isn't available
#define IDLE_NS  (3600 * NSEC_PER_SEC)

struct image_runner {
    const char *task;
    bool is_due;
    struct worker_process process;
    int pidfd;
    uint64_t retry_ns, pause_ns, longest_pause_ns;
};

struct image_driver {
    json_t *cluster;
    struct record_client records;
    struct shared_view *shared;
    struct sleeping_thread thread;
    // Used only by the thread itself.
    struct image_runner report, image_jobs;
    uint64_t seen_jobs;
    char images[PATH_MAX + 8], names[PATH_MAX + 8];
    struct file_watch directories;
    int changes;  // inotify; -1: there is none
    bool watches; // both directories are being watched
};

// ---- workers ----

static void image_runner_fail(struct image_runner *runner, const char *reason)
{
    if (runner->pause_ns == 4 * RETRY_NS) // log once, and not for brief failures such as elections
        log_warning("image task '%s' failed: %s", runner->task, reason);
    runner->pause_ns = runner->pause_ns ? 2 * runner->pause_ns : RETRY_NS;
    if (runner->pause_ns > runner->longest_pause_ns)
        runner->pause_ns = runner->longest_pause_ns;
    // Add jitter, so that hosts that overloaded the store don't all retry at the same time.
    uint64_t chance = 0;
    random_bytes(&chance, sizeof(chance));
    runner->retry_ns = clock_boottime_ns() + runner->pause_ns / 2 + chance % runner->pause_ns;
}

static void image_runner_start(struct image_driver *driver, struct image_runner *runner)
{
    struct error err = {0};
    if (worker_start(&runner->process, runner->task, driver->cluster, &err)) {
        image_runner_fail(runner, err.message);
        return;
    }
    runner->pidfd = (int)syscall(SYS_pidfd_open, runner->process.pid, 0);
    if (runner->pidfd >= 0)
        sleeper_add(&driver->thread.sleeper, runner->pidfd);
}

static void image_runner_collect(struct image_runner *runner)
{
    char reason[300];
    int status;
    if (!runner->process.pid ||
        waitpid(runner->process.pid, &status, WNOHANG) != runner->process.pid)
        return;
    program_read_reason(runner->process.errors, reason, sizeof(reason));
    if (status)
        image_runner_fail(runner, reason[0] ? reason : "the worker was killed");
    else
        runner->pause_ns = 0;
    cleanup_close(&runner->pidfd);
    worker_close(&runner->process);
}

// Returns whether the worker has to start now.
static bool image_runner_begins(struct image_runner *runner, uint64_t now)
{
    image_runner_collect(runner);
    if (runner->process.pid || !(runner->is_due || (runner->retry_ns && now >= runner->retry_ns)))
        return false;
    runner->is_due = false;
    runner->retry_ns = 0;
    return true;
}

static uint64_t image_runner_limit_sleep(const struct image_runner *runner, uint64_t now,
                                         uint64_t until)
{
    uint64_t next = runner->process.pid ? now + POLL_NS : runner->retry_ns;
    return next && next < until ? next : until;
}

// A worker whose storage hangs doesn't exit immediately, so nothing waits for it.
static void image_runner_stop(struct image_runner *runner)
{
    if (!runner->process.pid)
        return;
    kill(runner->process.pid, SIGKILL);
    cleanup_close(&runner->pidfd);
    worker_close(&runner->process);
}

// ---- what has changed ----

// Watches the image store's directories. Until they exist, it watches their nearest existing
// parent. Returns false if the kernel won't report the next change.
static bool image_driver_watch(struct image_driver *driver, bool *changed)
{
    const uint32_t events = IN_CREATE | IN_DELETE | IN_MOVE | IN_DELETE_SELF | IN_MOVE_SELF;
    char buffer[4096], path[sizeof(driver->names)], *slash;
    bool reported = false, watched = driver->watches;
    while (driver->changes >= 0 && read(driver->changes, buffer, sizeof(buffer)) > 0)
        reported = true;
    driver->watches = inotify_add_watch(driver->changes, driver->images, events) >= 0 &&
                      inotify_add_watch(driver->changes, driver->names, events) >= 0;
    *changed = file_watch_changed(&driver->directories) || (reported && watched);
    if (driver->watches || driver->changes < 0)
        return driver->watches;
    strcpy(path, driver->names);
    for (size_t below = strlen(path); (slash = strrchr(path, '/'));
         below = (size_t)(slash - path)) {
        *slash = 0;
        if (inotify_add_watch(driver->changes, path, IN_CREATE | IN_MOVED_TO | IN_ONESHOT) < 0)
            continue;
        snprintf(path, below + 1, "%s", driver->names);
        return access(path, F_OK) != 0; // the directory may have been created just before the watch
    }
    return false;
}

static int image_driver_note_job(void *opaque, const struct record *record, struct error *err)
{
    bool *found = opaque;
    *found = !record->value.image_job.reason[0];
    return *found;
}

// Most hosts have no image job most of the time, so check without starting a worker.
static void image_driver_check_jobs(struct image_driver *driver)
{
    const char *host = json_string_value(json_object_get(driver->cluster, "host"));
    struct error err = {0};
    bool has_job = false;
    if (image_records_visit(&driver->records, RECORD_IMAGE_JOB, host, image_driver_note_job,
                            &has_job, &err))
        image_runner_fail(&driver->image_jobs, err.message);
    else if (has_job)
        image_runner_start(driver, &driver->image_jobs);
    else
        driver->image_jobs.pause_ns = 0;
    record_client_close(&driver->records);
}

static void *image_driver_run(void *opaque)
{
    struct image_driver *driver = opaque;
    if (driver->changes >= 0)
        sleeper_add(&driver->thread.sleeper, driver->changes);
    while (!atomic_load(&driver->thread.stop)) {
        const uint64_t now = clock_boottime_ns(),
                       image_jobs = atomic_load(&driver->shared->image_jobs);
        bool changed;
        uint64_t until = now + (image_driver_watch(driver, &changed) ? IDLE_NS : POLL_NS);
        driver->report.is_due = driver->report.is_due || changed;
        driver->image_jobs.is_due = driver->image_jobs.is_due || image_jobs != driver->seen_jobs;
        driver->seen_jobs = image_jobs;
        if (image_runner_begins(&driver->report, now))
            image_runner_start(driver, &driver->report);
        if (image_runner_begins(&driver->image_jobs, now))
            image_driver_check_jobs(driver);
        until = image_runner_limit_sleep(&driver->report, now, until);
        sleeper_sleep(&driver->thread.sleeper,
                      image_runner_limit_sleep(&driver->image_jobs, now, until));
    }
    image_runner_stop(&driver->report);
    image_runner_stop(&driver->image_jobs);
    return NULL;
}

// ---- start and stop ----

static void image_driver_free(struct image_driver *driver)
{
    cleanup_close(&driver->changes);
    json_decref(driver->cluster);
    free(driver);
}

int image_driver_start(struct image_driver **out, const json_t *cluster,
                       const struct record_client *records, struct shared_view *shared,
                       struct error *err)
{
    char store[PATH_MAX];
    if (image_store_default_path(store, NULL))
        return 0; // this host can't have images
    struct image_driver *driver = calloc(1, sizeof(*driver));
    if (!driver)
        return error_set(err, ENOMEM, "out of memory");
    driver->cluster = json_deep_copy(cluster);
    driver->records = *records;
    driver->records.timeout_ns = 5 * NSEC_PER_SEC; // all hosts query together after a new job
    driver->shared = shared;
    driver->report = (struct image_runner){
        .task = "report-images", .is_due = true, .longest_pause_ns = 300 * NSEC_PER_SEC};
    driver->image_jobs = (struct image_runner){
        .task = "follow-orders", .is_due = true, .longest_pause_ns = 8 * NSEC_PER_SEC};
    snprintf(driver->images, sizeof(driver->images), "%s/images", store);
    snprintf(driver->names, sizeof(driver->names), "%s/names", store);
    driver->directories = (struct file_watch){.paths = {driver->images, driver->names}};
    driver->changes = inotify_init1(IN_NONBLOCK | IN_CLOEXEC);
    int r = driver->cluster ? sleeping_thread_start(&driver->thread, image_driver_run, driver,
                                                    "the image thread", err)
                            : error_set(err, ENOMEM, "out of memory");
    if (r) {
        image_driver_free(driver);
        return r;
    }
    shared_view_set_follower(shared, FOLLOWS_IMAGE_JOBS, &driver->thread.sleeper);
    sleeper_wake(&driver->thread.sleeper); // a job may have just arrived
    *out = driver;
    return 0;
}

void image_driver_stop(struct image_driver *driver)
{
    if (!driver)
        return;
    shared_view_set_follower(driver->shared, FOLLOWS_IMAGE_JOBS, NULL);
    sleeping_thread_stop(&driver->thread);
    image_driver_free(driver);
}

static bool image_driver_view_migrates(const struct record_view *view, const char *host)
{
    for (size_t i = 0; i < view->machine_count; i++) {
        const struct owner_record *owner = &view->machines[i].owner;
        if (migration_is_under_way(owner) &&
            (strcmp(owner->host, host) == 0 || strcmp(owner->migration.target, host) == 0))
            return true;
    }
    return false;
}

// This only throttles transfers, so a stale view is good enough.
bool image_driver_host_migrates(void *context, const char *host)
{
    struct shared_view *shared = context;
    host = host ? host : atomic_load(&shared->host);
    pthread_rwlock_rdlock(&shared->lock);
    bool migrates = host && (image_driver_view_migrates(&shared->view, host) ||
                             image_driver_view_migrates(&shared->migrations, host));
    pthread_rwlock_unlock(&shared->lock);
    return migrates;
}
