#include "cluster/worker/early_start.h"

#include <poll.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/inotify.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "cluster/worker/disk_filler.h"

// A smaller image arrives in a quarter of a second at 1 Gbit/s, so its machine just waits.
enum { FEWEST_PIECES = 128 };
#define STALL_NS  (3 * NSEC_PER_SEC) // time without a piece until a stall is reported
#define REOPEN_NS (100 * NSEC_PER_MSEC)

// Memory shared by both processes. Only the child writes it.
struct early_child {
    _Atomic enum image_step step;
    _Atomic uint64_t done, total;
    atomic_bool has_begun;
    // The child's results, valid after it has exited.
    char digest[IMAGE_DIGEST_SIZE];
    struct error err;
};

struct early_run {
    const struct early_start *start;
    struct early_child *child;
    pid_t pid;               // 0: the child has exited
    int process;             // its pidfd
    int changes, last_watch; // inotify, and its newest watch
    struct disk_filler filler;
    bool waits; // wait for the whole image; no incomplete disk could be created
    uint64_t opened_ns, copied_ns, printed_ns;
    char line[256]; // the last line printed
};

// ---- the child ----

static void early_child_note_progress(const struct image_progress *progress, void *opaque)
{
    struct early_child *child = opaque;
    child->step = progress->step;
    child->done = progress->done;
    child->total = progress->total;
    child->has_begun = true;
}

static _Noreturn void early_child_run(const struct early_run *run, pid_t parent)
{
    const struct image_pull_options options = {.progress = early_child_note_progress,
                                               .opaque = run->child};
    struct image image;
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) == 0 && getppid() == parent &&
        run->start->obtain(run->start->opaque, &options, &image, &run->child->err) == 0)
        memcpy(run->child->digest, image.digest, sizeof(image.digest));
    _exit(0);
}

// Returns -errno if the child has ended without the image.
static int early_run_collect(struct early_run *run, int flags, struct error *err)
{
    if (run->pid && waitpid(run->pid, NULL, flags) == run->pid)
        run->pid = 0;
    if (run->pid || run->child->digest[0])
        return 0;
    *err = run->child->err;
    return err->code ? -err->code
                     : error_set(err, EIO, "the process that fetches the image was killed");
}

// ---- the status ----

static void early_run_show_child(const struct early_run *run)
{
    const struct image_pull_options *options = run->start->options;
    const struct image_progress progress = {.step = run->child->step,
                                            .what = run->start->version->name,
                                            .done = run->child->done,
                                            .total = run->child->total};
    if (run->child->has_begun)
        options->progress(&progress, options->opaque);
}

// ferryd stores each line in the cluster, so there is at most one each second.
static void early_run_show_disk(struct early_run *run, uint64_t now)
{
    const struct disk_filler *filler = &run->filler;
    const char *name = run->start->version->name;
    const unsigned mib = (filler->missing + 3) / 4;
    char line[sizeof(run->line)];
    if (now - run->copied_ns < STALL_NS)
        snprintf(line, sizeof(line), "%u MiB of the image %s are still arriving", mib, name);
    else
        snprintf(line, sizeof(line),
                 "%s the image %s, and the guest waits if it needs the last %u MiB",
                 run->child->step == IMAGE_STEP_RECEIVE || !run->child->has_begun ? "no host sends"
                 : run->child->step == IMAGE_STEP_WAIT ? "another process gets"
                                                       : "this host downloads",
                 name, mib);
    if (run->line[0] && (now - run->printed_ns < NSEC_PER_SEC || strcmp(line, run->line) == 0))
        return;
    memcpy(run->line, line, sizeof(line));
    run->printed_ns = now;
    printf(EARLY_START_LINE ": %s\n", line);
    fflush(stdout);
}

// ---- the disk ----

// Opens the image, and reopens it while no pieces arrive: its files are replaced when it is
// complete, or when another process resumes the transfer.
static int early_run_open_image(struct early_run *run, uint64_t now, struct error *err)
{
    const struct early_start *start = run->start;
    char digest[IMAGE_DIGEST_SIZE];
    if (run->filler.source.disk >= 0 &&
        (now - run->copied_ns < REOPEN_NS || now - run->opened_ns < REOPEN_NS))
        return 0;
    run->opened_ns = now;
    if (run->pid)
        return arriving_image_find(start->store->fd, start->version->checksum, digest)
                   ? disk_filler_set_image(&run->filler, digest, err)
                   : 0;
    struct image image;
    struct piece_list list;
    int r = image_store_find(start->store, run->child->digest, &image, err);
    if (r)
        return r;
    r = piece_list_obtain(&image, &list, err);
    free(list.entries);
    if (!r)
        r = disk_filler_set_image(&run->filler, image.digest, err);
    image_release(&image);
    return r;
}

static int early_run_begin_disk(struct early_run *run, struct error *err)
{
    struct image image = {.size = run->filler.list.size, .lock = -1};
    uint64_t size;
    memcpy(image.name, run->start->version->name, sizeof(image.name));
    int r = run->start->prepare(run->start->opaque, &image, &size, err);
    run->copied_ns = clock_monotonic_ns();
    run->waits = !r && !disk_filler_create(&run->filler, size);
    return r;
}

// Returns the number of pieces that it has copied.
static int early_run_step(struct early_run *run, struct error *err)
{
    struct disk_filler *filler = &run->filler;
    int r = early_run_open_image(run, clock_monotonic_ns(), err);
    if (!r && filler->disk < 0 && !run->waits && filler->list.count >= FEWEST_PIECES)
        r = early_run_begin_disk(run, err);
    if (!r && filler->disk >= 0)
        r = disk_filler_step(filler, err);
    const uint64_t now = clock_monotonic_ns();
    if (r > 0)
        run->copied_ns = now;
    if (r >= 0 && filler->disk >= 0 && filler->chunk_flags[0] == 1)
        early_run_show_disk(run, now);
    else if (r >= 0)
        early_run_show_child(run);
    return r;
}

// Returns false if the file isn't watched, or if a write to it may have come before the watch.
static bool early_run_watch(struct early_run *run, int fd)
{
    char path[32];
    snprintf(path, sizeof(path), "/proc/self/fd/%d", fd);
    const int watch = inotify_add_watch(run->changes, path, IN_MODIFY);
    if (watch <= run->last_watch)
        return watch >= 0;
    run->last_watch = watch;
    return false;
}

// Waits until a piece arrives, the guest asks for a chunk, or the child ends. No event reports that
// the image's files were replaced. So this polls until the disk and the image are open, and rarely
// afterwards.
static void early_run_await(struct early_run *run)
{
    char events[4096];
    struct pollfd ready[] = {{.fd = run->changes, .events = POLLIN},
                             {.fd = run->pid ? run->process : -1, .events = POLLIN}};
    int ms = clock_monotonic_ns() - run->copied_ns < STALL_NS ? 2 : 50;
    if (early_run_watch(run, run->filler.chunks) && early_run_watch(run, run->filler.source.have))
        ms = REOPEN_NS / NSEC_PER_MSEC;
    if (poll(ready, 2, ms) > 0 && ready[0].revents)
        while (read(run->changes, events, sizeof(events)) > 0)
            continue;
}

static int early_run_loop(struct early_run *run, struct image *image, struct error *err)
{
    struct disk_filler *filler = &run->filler;
    int r = block_incomplete_exists(filler->path) ? disk_filler_open(filler, err) : 0;
    while (r >= 0 && (filler->disk < 0 || filler->missing)) {
        r = early_run_collect(run, WNOHANG, err);
        if (!r && !run->pid && filler->disk < 0)
            return image_store_find(filler->store, run->child->digest, image, err) ? -err->code : 1;
        if (!r)
            r = early_run_step(run, err);
        if (!r)
            early_run_await(run);
    }
    r = r < 0 ? r : disk_filler_finish(filler, err);
    if (!r) // let the child finish storing the image; the disk is complete, so ignore errors
        early_run_collect(run, 0, &(struct error){0});
    return r;
}

int early_start_run(const struct early_start *start, struct image *image, struct error *err)
{
    struct early_run run = {.start = start, .copied_ns = clock_monotonic_ns()};
    const pid_t parent = getpid();
    run.child =
        mmap(NULL, sizeof(*run.child), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (run.child == MAP_FAILED)
        return error_set(err, ENOMEM, "out of memory");
    fflush(stdout);
    run.pid = fork(); // fork before locking the disk, or the child would inherit the lock
    if (run.pid == 0)
        early_child_run(&run, parent);
    int r = run.pid < 0 ? error_set_errno(err, errno, "starting a process") : 0;
    run.process = (int)syscall(SYS_pidfd_open, run.pid, 0);
    run.changes = inotify_init1(IN_NONBLOCK | IN_CLOEXEC);
    disk_filler_init(&run.filler, start->path, start->store);
    if (!r)
        r = early_run_loop(&run, image, err);
    if (run.pid > 0) {
        kill(run.pid, SIGKILL);
        waitpid(run.pid, NULL, 0);
    }
    cleanup_close(&run.process);
    cleanup_close(&run.changes);
    disk_filler_close(&run.filler);
    munmap(run.child, sizeof(*run.child));
    return r;
}
