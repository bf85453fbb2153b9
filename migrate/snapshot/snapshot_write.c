#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/filter/thread_filter.h"
#include "base/log.h"
#include "base/loop_call.h"
#include "migrate/convergence.h"
#include "migrate/snapshot/snapshot.h"
#include "migrate/snapshot/snapshot_format.h"
#include "migrate/write_back.h"
#include "vmm/machine_hotplug.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_state.h"
#include "vmm/used_pages.h"

enum {
    RUN_LIMIT = 256,      // pages in one write
    CANCEL_POLL_MS = 100, // how soon a wait notices a cancellation
    SIGNIFICANT = 1 << 20 // bytes; smaller rounds measure no bandwidth
};
#define ROUNDS_LIMIT  (30 * NSEC_PER_SEC) // after the first one; then the pause takes what it needs
#define CONSENT_LIMIT (120 * NSEC_PER_SEC) // a client that hangs must not block migrations for ever

struct snapshot_writer {
    struct machine *machine;
    uv_loop_t *loop;
    int fd;           // -1: only disks
    int pause_socket; // -1: none
    struct snapshot_listener listener;
    struct loop_call *main;
    uv_async_t *finished;
    pthread_t thread;
    bool thread_started;
    int code; // 0 or -errno
    struct error err;
    struct snapshot_result result;

    struct migrate_description description;
    struct snapshot_layout layout;
    struct byte_writer state;
    struct snapshot_disks disks;
    struct snapshot_output output;
    struct dirty_log log;
    struct page_bitmap pages; // to be written in the next round
    struct write_back *write_back;
    struct convergence convergence;
    uint64_t bandwidth, paused_since_ns;
    bool first, frozen;
};

static const struct convergence first_convergence = {
    .downtime_aim_ns = CONVERGENCE_DOWNTIME_AIM,
    .downtime_limit_ns = CONVERGENCE_DOWNTIME_AIM,
    .timeout_ns = ROUNDS_LIMIT,
    .force_on_timeout = true,
    .throttle_limit = CONVERGENCE_STRONG_THROTTLE,
};

static int snapshot_writer_write(struct snapshot_writer *s, const void *bytes, size_t length,
                                 uint64_t offset, struct error *err)
{
    int r = snapshot_output_write(&s->output, s->fd, bytes, length, offset);
    return r < 0 ? error_set_errno(err, -r, "cannot write the snapshot") : 0;
}

// The saved memory is only usable with matching disks. So the pause flushes a disk, unless the
// snapshot has its own copy.
static bool snapshot_writer_flushes(const struct snapshot_writer *s, unsigned disk)
{
    return s->fd >= 0 && !snapshot_disks_have(&s->disks, disk);
}

// ---- on the main thread ----

static int snapshot_writer_describe(struct snapshot_writer *s, struct error *err)
{
    struct migrate_description *d = &s->description;
    int rc = machine_config_copy(&d->config, machine_config(s->machine), err);
    if (rc < 0)
        return rc;
    for (unsigned i = 0; i < d->config.net_count; i++)
        machine_net_mac(machine_config(s->machine), i, d->config.nets[i].mac);
    d->cpuid = *machine_cpuid(s->machine);
    guest_memory_get_plugged(machine_memory(s->machine), &d->blocks);
    d->streams = 1;
    for (unsigned i = 0; i < 2 && s->fd >= 0 && !s->disks.is_dump; i++) {
        struct stat st;
        if (machine_image_fd(s->machine, i) >= 0 &&
            fstat(machine_image_fd(s->machine, i), &st) == 0)
            d->image_size[i] = (uint64_t)st.st_size;
    }
    return 0;
}

static void snapshot_writer_freeze_on_main(void *opaque)
{
    struct snapshot_writer *s = opaque;
    s->paused_since_ns = clock_monotonic_ns();
    if (s->disks.is_dump) {
        s->code = machine_freeze_vcpus(s->machine, &s->err);
        s->frozen = s->code == 0;
        s->layout.running = machine_state(s->machine) == MACHINE_RUNNING;
        if (s->frozen)
            s->code = machine_state_save_vcpus(s->machine, &s->state, &s->err);
        return;
    }
    s->code = machine_freeze(s->machine, &s->layout.running, &s->err);
    s->frozen = s->code == 0;
    if (s->frozen)
        machine_expect_brief_freeze(s->machine);
    s->description.has_holes = atomic_load(&machine_memory(s->machine)->has_holes);
    if (s->code == 0)
        s->code = snapshot_disks_set_points(&s->disks, &s->err);
    if (s->code == 0 && s->fd >= 0)
        s->code = machine_state_save(s->machine, &s->state, &s->err);
    // Only saved memory depends on read-only disks, whose storage may hang.
    for (uint32_t i = 0; i < s->layout.disk_count && s->code == 0; i++)
        if (s->fd >= 0 || !machine_config(s->machine)->disks[i].read_only)
            s->code = machine_disk_fingerprint(s->machine, i, snapshot_writer_flushes(s, i),
                                               &s->layout.disks[i].size,
                                               &s->layout.disks[i].changed_ns, &s->err);
}

static void snapshot_writer_unfreeze_on_main(void *opaque)
{
    struct snapshot_writer *s = opaque;
    if (s->disks.is_dump)
        machine_unfreeze_vcpus(s->machine);
    else if (s->frozen)
        machine_unfreeze(s->machine, s->layout.running);
    s->frozen = false;
    s->result.paused_ns = clock_monotonic_ns() - s->paused_since_ns;
}

static void snapshot_limit_disks(void *opaque)
{
    struct snapshot_writer *s = opaque;
    snapshot_disks_limit(&s->disks, s->convergence.disk_limit);
}

static void snapshot_writer_close_files(struct snapshot_writer *s)
{
    snapshot_disks_end(&s->disks);
    descriptor_close(&s->fd);
    descriptor_close(&s->pause_socket);
}

static void snapshot_writer_release_on_main(void *opaque)
{
    struct snapshot_writer *s = opaque;
    snapshot_writer_close_files(s);
    machine_hold(s->machine, false);
    machine_set_dumping(s->machine, false);
}

// ---- the file ----

// The length of the metadata is known only in the pause. So the maximum is reserved, as a hole.
static void snapshot_writer_lay_out(struct snapshot_writer *s)
{
    const struct guest_memory *memory = machine_memory(s->machine);
    uint64_t at = SNAPSHOT_METADATA_OFFSET + SNAPSHOT_METADATA_LIMIT;
    for (unsigned i = 0; i < 2; i++) {
        s->layout.image_offset[i] = at;
        at = roundup(at + s->description.image_size[i], GUEST_PAGE_SIZE);
    }
    s->layout.region_count = memory->count;
    for (unsigned i = 0; i < memory->count; i++) {
        at = roundup(at, SNAPSHOT_RAM_ALIGN);
        s->layout.regions[i] =
            (struct snapshot_region){memory->regions[i].gpa, memory->regions[i].size, at};
        at += memory->regions[i].size;
    }
    s->layout.disk_count = s->description.config.disk_count;
}

static int write_metadata(struct snapshot_writer *s, struct error *err)
{
    struct byte_writer description, w;
    uint8_t header[SNAPSHOT_HEADER_SIZE];
    byte_writer_init(&description);
    byte_writer_init(&w);
    int rc = migrate_description_encode(&s->description, &description, err);
    byte_writer_blob(&w, description.data, description.length);
    snapshot_layout_encode(&s->layout, &w);
    byte_writer_blob(&w, s->state.data, s->state.length);
    if (rc == 0 && (w.failed || w.length > SNAPSHOT_METADATA_LIMIT))
        rc = error_set_errno(err, ENOMEM, "cannot write the snapshot");
    if (rc == 0)
        rc = snapshot_writer_write(s, w.data, w.length, SNAPSHOT_METADATA_OFFSET, err);
    if (rc == 0) {
        snapshot_header_encode(&w, header);
        rc = snapshot_writer_write(s, header, sizeof(header), 0, err);
    }
    byte_writer_free(&description);
    byte_writer_free(&w);
    return rc;
}

static int snapshot_writer_write_image(struct snapshot_writer *s, unsigned which, struct error *err)
{
    enum { CHUNK = 1 << 20 };
    auto_free uint8_t *buffer = malloc(CHUNK);
    uint64_t size = s->description.image_size[which];
    int rc = buffer ? 0 : error_set_errno(err, ENOMEM, "cannot write the snapshot");
    for (uint64_t done = 0; done < size && rc == 0;) {
        size_t n = size - done < CHUNK ? (size_t)(size - done) : CHUNK;
        if (pread(machine_image_fd(s->machine, which), buffer, n, (off_t)done) != (ssize_t)n)
            rc = error_set(err, EIO, "cannot reread the boot images");
        else
            rc = snapshot_writer_write(s, buffer, n, s->layout.image_offset[which] + done, err);
        done += n;
    }
    return rc;
}

// Zero pages are holes in the file, unless something was written there before.
static bool is_wanted(const struct snapshot_writer *s, unsigned region, uint64_t page)
{
    return s->pages.words[region][page / 64] >> page % 64 & 1 &&
           !(s->first && bytes_are_zero(machine_memory(s->machine)->regions[region].hva +
                                            page * GUEST_PAGE_SIZE,
                                        GUEST_PAGE_SIZE));
}

// Writes the marked pages of a region.
static int write_region(struct snapshot_writer *s, unsigned index, struct error *err)
{
    const struct guest_memory_region *r = &machine_memory(s->machine)->regions[index];
    uint64_t pages = r->size / GUEST_PAGE_SIZE;
    for (uint64_t i = 0; i < pages;) {
        uint64_t run = 0;
        if (!(s->pages.words[index][i / 64] >> i % 64)) {
            i = (i / 64 + 1) * 64;
            continue;
        }
        while (i + run < pages && run < RUN_LIMIT && is_wanted(s, index, i + run))
            run++;
        int rc =
            run == 0
                ? 0
                : snapshot_writer_write(s, r->hva + i * GUEST_PAGE_SIZE, run * GUEST_PAGE_SIZE,
                                        s->layout.regions[index].offset + i * GUEST_PAGE_SIZE, err);
        if (rc < 0)
            return rc;
        i += run ? run : 1;
    }
    return 0;
}

// Writes the pages that have changed since the last round.
static int write_pages(struct snapshot_writer *s, struct error *err)
{
    // The log is cleared before the first page is read.
    int rc = s->fd < 0 ? 0 : dirty_log_take(&s->log, &s->pages, err);
    if (rc == 0 && s->fd >= 0 && s->first &&
        used_pages_collect(machine_memory(s->machine), &s->pages) != 0)
        rc = error_set_errno(err, ENOMEM, "cannot write the snapshot");
    for (unsigned i = 0; i < s->pages.regions && rc == 0; i++)
        rc = write_region(s, i, err);
    page_bitmap_clear(&s->pages);
    return rc;
}

// ---- rounds, while the machine runs ----

// Returns the bytes that the next round has to write.
static uint64_t snapshot_writer_left(const struct snapshot_writer *s)
{
    return page_bitmap_count(&s->pages) * GUEST_PAGE_SIZE + snapshot_disks_left(&s->disks);
}

// Decides whether the rest is small enough for the pause, and slows a guest that writes too fast.
static int decide(struct snapshot_writer *s, struct convergence_sample *sample, bool *enough,
                  struct error *err)
{
    if (sample->sent >= SIGNIFICANT || s->bandwidth == 0)
        s->bandwidth =
            (uint64_t)((unsigned __int128)sample->sent * NSEC_PER_SEC / (sample->round_ns | 1));
    sample->bandwidth = s->bandwidth;
    sample->storage = write_back_sample(s->write_back);
    sample->cpu_share = machine_writers_share(s->machine);
    int rc = s->fd < 0 ? 0 : dirty_log_take(&s->log, &s->pages, err);
    if (rc < 0)
        return rc;
    sample->disks = snapshot_disks_left(&s->disks);
    sample->remaining = snapshot_writer_left(s);
    struct convergence before = s->convergence;
    *enough = convergence_decide(&s->convergence, sample) != CONVERGENCE_ROUND;
    if (s->convergence.throttle != before.throttle && !s->disks.is_replica)
        machine_throttle(s->machine, s->convergence.throttle);
    if (s->convergence.disk_limit != before.disk_limit)
        loop_call(s->main, snapshot_limit_disks, s);
    if (s->convergence.storage_limit != before.storage_limit)
        write_back_limit(s->write_back, s->convergence.storage_limit);
    return 0;
}

static int snapshot_writer_write_back(struct snapshot_writer *s, struct error *err)
{
    int rc = write_back_begin(s->write_back, err);
    while (rc == 0 && !snapshot_output_is_cancelled(&s->output))
        rc = write_back_wait(s->write_back, CANCEL_POLL_MS * NSEC_PER_MSEC, err);
    if (rc == 0)
        return error_set_errno(err, ECANCELED, "cannot write the snapshot");
    return rc < 0 ? rc : 0;
}

static int snapshot_writer_run_rounds(struct snapshot_writer *s, struct error *err)
{
    uint64_t first_end = 0;
    for (bool enough = false; !enough;) {
        int rc = snapshot_writer_write_back(s, err);
        if (rc < 0)
            return rc;
        uint64_t start = clock_monotonic_ns(), before = s->output.bytes;
        rc = write_pages(s, err);
        if (rc == 0)
            rc = snapshot_disks_round(&s->disks, &s->output, s->first, err);
        uint64_t now = clock_monotonic_ns();
        first_end = first_end ? first_end : now;
        s->first = false;
        struct convergence_sample sample = {.elapsed_ns = now - first_end,
                                            .sent = s->output.bytes - before,
                                            .round_ns = now - start};
        if (rc == 0)
            rc = decide(s, &sample, &enough, err);
        if (rc < 0)
            return rc;
    }
    return 0;
}

static int begin_memory(struct snapshot_writer *s, struct error *err)
{
    struct guest_memory *memory = machine_memory(s->machine);
    const struct snapshot_region *last = &s->layout.regions[s->layout.region_count - 1];
    int rc = page_bitmap_init(&s->pages, memory);
    if (rc == 0 && ftruncate(s->fd, (off_t)(last->offset + last->size)) < 0)
        rc = -errno;
    if (rc < 0)
        return error_set_errno(err, -rc, "cannot write the snapshot");
    for (unsigned i = 0; i < 2 && rc == 0; i++)
        rc = snapshot_writer_write_image(s, i, err);
    return rc < 0
               ? rc
               : dirty_log_start(&s->log, machine_kvm(s->machine), memory, DIRTY_LOG_AT_ONCE, err);
}

// Lets the client prepare the guest, which needs its full speed for that.
static int snapshot_writer_ask_to_pause(struct snapshot_writer *s, struct error *err)
{
    struct pollfd answer = {.fd = s->pause_socket, .events = POLLIN};
    uint64_t limit = clock_monotonic_ns() + CONSENT_LIMIT;
    char byte = 0;
    s->output.client = -1; // the client closes the socket after it responds
    s->convergence = first_convergence;
    machine_throttle(s->machine, 0);
    loop_call(s->main, snapshot_limit_disks, s);
    write_back_limit(s->write_back, 0);
    bool asked = send(s->pause_socket, &byte, 1, MSG_DONTWAIT | MSG_NOSIGNAL) == 1;
    while (asked && poll(&answer, 1, CANCEL_POLL_MS) <= 0 && !atomic_load(&s->output.cancelled) &&
           clock_monotonic_ns() < limit)
        continue;
    if (recv(s->pause_socket, &byte, 1, MSG_DONTWAIT) != 1)
        return error_set(err, ECANCELED,
                         "the snapshot was aborted because the client stopped responding");
    return 0;
}

// Afterwards the files have nearly everything, also on stable storage: the pause flushes disks that
// have a base or aren't copied, and would have to wait for the rest.
static int write_most(struct snapshot_writer *s, struct error *err)
{
    unsigned unflushed = s->disks.is_dump ? WRITE_BACK_NOTHING : 0;
    for (unsigned i = 0; i < s->layout.disk_count; i++)
        unflushed |= snapshot_writer_flushes(s, i) ? 0 : 1u << i;
    int rc = write_back_create(&s->write_back, s->machine, unflushed, err);
    if (rc == 0 && s->fd >= 0)
        rc = begin_memory(s, err);
    if (rc == 0)
        rc = snapshot_writer_run_rounds(s, err);
    if (s->disks.is_dump)
        return rc;
    if (rc == 0 && s->fd >= 0 && fdatasync(s->fd) < 0)
        rc = error_set_errno(err, errno, "cannot write the snapshot");
    if (rc == 0)
        rc = snapshot_disks_sync(&s->disks, err);
    if (rc == 0 && s->pause_socket >= 0)
        rc = snapshot_writer_ask_to_pause(s, err);
    return rc < 0 ? rc : snapshot_writer_run_rounds(s, err);
}

// ---- the pause, and the end ----

void snapshot_explain_lack_of_space(struct error *err)
{
    if (err->code == ENOSPC || err->code == EDQUOT)
        error_append(err, "Existing data and snapshots are unaffected. Free up space (see `ferry "
                          "snapshot rm`), then try again");
}

static int write_rest(struct snapshot_writer *s, struct error *err)
{
    int rc = snapshot_output_hold(&s->output, snapshot_writer_left(s));
    if (rc < 0)
        return error_set_errno(err, -rc, "cannot write the snapshot");
    loop_call(s->main, snapshot_writer_freeze_on_main, s);
    rc = s->code;
    if (rc == 0)
        rc = write_pages(s, err);
    if (rc == 0)
        rc = snapshot_disks_finish(&s->disks, &s->output, err);
    loop_call(s->main, snapshot_writer_unfreeze_on_main, s);
    int released = snapshot_output_release(&s->output);
    if (rc == 0 && released < 0)
        rc = error_set_errno(err, -released, "cannot write the snapshot");
    if (rc == 0)
        rc = snapshot_disks_save_maps(&s->disks, err);
    return rc < 0 || s->fd < 0 ? rc : write_metadata(s, err);
}

static void *snapshot_writer_main(void *opaque)
{
    struct snapshot_writer *s = opaque;
    pthread_setname_np(pthread_self(), "snapshot");
    thread_filter_enter(THREAD_FILTER_MIGRATION);
    int rc = write_most(s, &s->err);
    s->code = rc < 0 ? rc : write_rest(s, &s->err);
    if (s->code < 0 && s->output.has_lost_client)
        error_set(&s->err, ECANCELED, "the client canceled the %s",
                  s->disks.is_dump ? "dump" : "snapshot");
    else if (!s->disks.buffer_limit && !s->disks.is_dump)
        snapshot_explain_lack_of_space(&s->err);
    else if (s->code < 0 && atomic_load(&s->output.cancelled))
        error_set(&s->err, EBUSY, "the machine stopped");
    machine_throttle(s->machine, 0);
    write_back_free(s->write_back);
    dirty_log_stop(&s->log);
    loop_call(s->main, snapshot_writer_release_on_main, s);
    s->result.bytes = s->output.bytes;
    s->result.was_running = s->layout.running;
    s->result.disks = &s->disks;
    const char *what = s->disks.buffer_limit ? "backup" : "snapshot";
    if (s->disks.is_replica) // these are frequent, and their client reports failures
        log_debug("replica update: machine paused for %llu us",
                  (unsigned long long)(s->result.paused_ns / NSEC_PER_USEC));
    else if (s->code == 0)
        log_info("%s: %llu bytes, machine paused for %llu us", what,
                 (unsigned long long)s->result.bytes,
                 (unsigned long long)(s->result.paused_ns / NSEC_PER_USEC));
    else
        log_error("%s: %s", what, s->err.message);
    uv_async_send(s->finished);
    return NULL;
}

static void snapshot_writer_on_finished(uv_async_t *finished)
{
    struct snapshot_writer *s = finished->data;
    if (!s || !s->thread_started)
        return;
    pthread_join(s->thread, NULL);
    s->thread_started = false;
    if (s->listener.done)
        s->listener.done(s->listener.opaque, &s->result, &s->err);
}

static void snapshot_writer_free_handle(uv_handle_t *handle)
{
    free(handle);
}

static int snapshot_writer_start(struct snapshot_writer *s, struct error *err)
{
    int rc = loop_call_create(&s->main, s->loop);
    s->finished = calloc(1, sizeof(*s->finished));
    if (rc == 0)
        rc = s->finished ? uv_async_init(s->loop, s->finished, snapshot_writer_on_finished)
                         : -ENOMEM;
    if (rc < 0) {
        free(s->finished);
        s->finished = NULL;
        return error_set_errno(err, -rc, "cannot take a snapshot");
    }
    s->finished->data = s;
    rc = snapshot_writer_describe(s, err);
    if (rc == 0)
        rc = snapshot_disks_begin(&s->disks, s->machine, err);
    if (rc < 0)
        return rc;
    snapshot_writer_lay_out(s);
    machine_hold(s->machine, true);
    rc = -pthread_create(&s->thread, NULL, snapshot_writer_main, s);
    s->thread_started = rc == 0;
    machine_set_dumping(s->machine, s->thread_started && s->disks.is_dump);
    if (rc < 0)
        machine_hold(s->machine, false);
    return rc < 0 ? error_set_errno(err, -rc, "cannot start the snapshot thread") : 0;
}

int snapshot_start(struct snapshot_writer **writer, struct machine *machine, uv_loop_t *loop,
                   int fd, int pause_socket, const struct snapshot_disks *disks,
                   const struct snapshot_listener *listener, struct error *err)
{
    struct snapshot_writer *s = calloc(1, sizeof(*s));
    if (!s) {
        snapshot_writer_close_files(
            &(struct snapshot_writer){.fd = fd, .pause_socket = pause_socket, .disks = *disks});
        return error_set_errno(err, ENOMEM, "cannot take a snapshot");
    }
    s->machine = machine;
    s->loop = loop;
    s->fd = fd;
    s->pause_socket = s->output.client = pause_socket;
    s->disks = *disks;
    s->listener = *listener;
    s->first = true;
    s->convergence = first_convergence;
    byte_writer_init(&s->state);
    int rc = snapshot_writer_start(s, err);
    if (rc < 0)
        snapshot_writer_free(s);
    else
        *writer = s;
    return rc;
}

void snapshot_writer_cancel(struct snapshot_writer *s)
{
    if (s)
        atomic_store(&s->output.cancelled, true);
}

void snapshot_writer_free(struct snapshot_writer *s)
{
    if (!s)
        return;
    s->listener.done = NULL;
    snapshot_writer_cancel(s);
    // The thread may be waiting for a call into this loop.
    while (s->thread_started)
        uv_run(s->loop, UV_RUN_ONCE);
    if (s->finished) {
        s->finished->data = NULL;
        uv_close((uv_handle_t *)s->finished, snapshot_writer_free_handle);
    }
    loop_call_close(s->main);
    snapshot_writer_close_files(s);
    page_bitmap_free(&s->pages);
    machine_config_free(&s->description.config);
    byte_writer_free(&s->state);
    free(s);
}
