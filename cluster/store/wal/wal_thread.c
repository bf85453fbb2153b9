#include "cluster/store/wal/wal_thread.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/wait_ready.h"

enum { RETRY_MILLISECONDS = 200 };

struct piece {
    struct piece *next;
    uint8_t *bytes;
    size_t length;
};

struct wal_thread {
    struct wal *wal;
    void (*notify)(void *context);
    void *context;
    int descriptor; // reports the end of writes without the writer thread; -1: the writer does all
    pthread_t writer, maintainer;
    pthread_mutex_t mutex; // guards everything below
    pthread_cond_t writer_wakes, maintainer_wakes;
    bool stopping;
    struct wal_batch *batch; // submitted, or being written
    bool batch_done, batch_waits;
    bool batch_begun; // the disk is writing it without the writer thread
    int batch_error;
    bool maintain;
    bool no_spare_segment;
    // The snapshot being written.
    bool snapshot_active, snapshot_closed, snapshot_complete, snapshot_done;
    int snapshot_error;
    struct raft_snapshot snapshot;
    struct piece *pieces, **pieces_end;
    size_t backlog;
};

static void wait_for_a_while(pthread_cond_t *condition, pthread_mutex_t *mutex)
{
    wait_condition(condition, mutex, clock_monotonic_ns() + RETRY_MILLISECONDS * NSEC_PER_MSEC);
}

static void *wal_thread_writer_main(void *argument)
{
    struct wal_thread *thread = argument;
    pthread_mutex_lock(&thread->mutex);
    while (!thread->stopping) {
        if (!thread->batch || thread->batch_done || thread->batch_begun) {
            pthread_cond_wait(&thread->writer_wakes, &thread->mutex);
            continue;
        }
        struct wal_batch *batch = thread->batch;
        pthread_mutex_unlock(&thread->mutex);
        int r = wal_batch_commit(batch);
        pthread_mutex_lock(&thread->mutex);
        bool wait = r == -ENOSPC || r == -ENOMEM;
        if (wait && !thread->batch_waits)
            log_warning("write-ahead log: %s; writes are on hold", strerror(-r));
        thread->batch_waits = wait;
        if (wait) {
            wait_for_a_while(&thread->writer_wakes, &thread->mutex);
            continue;
        }
        thread->batch_done = true;
        thread->batch_error = r;
        pthread_mutex_unlock(&thread->mutex);
        thread->notify(thread->context);
        // Report the batch first, because the member waits for it. Maintenance is rarely needed.
        if (wal_needs_maintenance(thread->wal))
            wal_thread_maintain(thread);
        pthread_mutex_lock(&thread->mutex);
    }
    pthread_mutex_unlock(&thread->mutex);
    return NULL;
}

static struct piece *take_piece(struct wal_thread *thread)
{
    struct piece *piece = thread->pieces;
    thread->pieces = piece->next;
    if (!thread->pieces)
        thread->pieces_end = &thread->pieces;
    thread->backlog--;
    return piece;
}

static void piece_free(struct piece *piece)
{
    free(piece->bytes);
    free(piece);
}

// The caller holds the mutex, before and after.
static void wal_thread_write_snapshot(struct wal_thread *thread)
{
    struct wal_snapshot_writer *writer = NULL;
    struct raft_snapshot snapshot = thread->snapshot;
    pthread_mutex_unlock(&thread->mutex);
    int r = wal_snapshot_begin(thread->wal, &snapshot, &writer);
    pthread_mutex_lock(&thread->mutex);
    while (!thread->stopping && (thread->pieces || !thread->snapshot_closed)) {
        if (!thread->pieces) {
            pthread_cond_wait(&thread->maintainer_wakes, &thread->mutex);
            continue;
        }
        struct piece *piece = take_piece(thread);
        pthread_mutex_unlock(&thread->mutex);
        if (!r)
            r = wal_snapshot_append(writer, piece->bytes, piece->length);
        piece_free(piece);
        thread->notify(thread->context); // the backlog has space for another piece
        pthread_mutex_lock(&thread->mutex);
    }
    bool complete = thread->snapshot_complete && thread->snapshot_closed && !thread->stopping;
    pthread_mutex_unlock(&thread->mutex);
    if (!r && !complete)
        r = -ECANCELED;
    if (!r)
        r = wal_snapshot_finish(writer);
    wal_snapshot_writer_free(writer);
    pthread_mutex_lock(&thread->mutex);
    thread->snapshot_active = false;
    thread->snapshot_done = true;
    thread->snapshot_error = r;
}

static void *maintainer_main(void *argument)
{
    struct wal_thread *thread = argument;
    pthread_mutex_lock(&thread->mutex);
    while (!thread->stopping) {
        if (thread->snapshot_active) {
            wal_thread_write_snapshot(thread);
            pthread_mutex_unlock(&thread->mutex);
            thread->notify(thread->context);
            pthread_mutex_lock(&thread->mutex);
            continue;
        }
        if (!thread->maintain) {
            pthread_cond_wait(&thread->maintainer_wakes, &thread->mutex);
            continue;
        }
        thread->maintain = false;
        pthread_mutex_unlock(&thread->mutex);
        int r = wal_needs_maintenance(thread->wal) ? wal_maintain(thread->wal) : 0;
        pthread_mutex_lock(&thread->mutex);
        if (r && !thread->no_spare_segment)
            log_warning("write-ahead log: cannot create a spare segment: %s", strerror(-r));
        thread->no_spare_segment = r != 0;
        if (r) {
            thread->maintain = true;
            wait_for_a_while(&thread->maintainer_wakes, &thread->mutex);
        }
    }
    pthread_mutex_unlock(&thread->mutex);
    return NULL;
}

int wal_thread_start(struct wal_thread **out, struct wal *wal, void (*notify)(void *context),
                     void *context)
{
    struct wal_thread *thread = calloc(1, sizeof(*thread));
    if (!thread)
        return -ENOMEM;
    thread->wal = wal;
    thread->notify = notify;
    thread->context = context;
    thread->maintain = true;
    thread->descriptor = wal_commit_descriptor(wal);
    if (thread->descriptor < 0)
        thread->descriptor = -1;
    thread->pieces_end = &thread->pieces;
    pthread_mutex_init(&thread->mutex, NULL);
    pthread_cond_init(&thread->writer_wakes, NULL);
    pthread_cond_init(&thread->maintainer_wakes, NULL);
    int r = pthread_create(&thread->writer, NULL, wal_thread_writer_main, thread);
    if (r) {
        free(thread);
        return -r;
    }
    r = pthread_create(&thread->maintainer, NULL, maintainer_main, thread);
    if (r) {
        pthread_mutex_lock(&thread->mutex);
        thread->stopping = true;
        pthread_cond_signal(&thread->writer_wakes);
        pthread_mutex_unlock(&thread->mutex);
        pthread_join(thread->writer, NULL);
        free(thread);
        return -r;
    }
    *out = thread;
    return 0;
}

void wal_thread_stop(struct wal_thread *thread)
{
    if (!thread)
        return;
    pthread_mutex_lock(&thread->mutex);
    thread->stopping = true;
    pthread_cond_signal(&thread->writer_wakes);
    pthread_cond_signal(&thread->maintainer_wakes);
    pthread_mutex_unlock(&thread->mutex);
    pthread_join(thread->writer, NULL);
    pthread_join(thread->maintainer, NULL);
    while (thread->pieces)
        piece_free(take_piece(thread));
    if (thread->batch_begun) // the kernel still reads from the batch's memory
        wal_batch_commit_poll(thread->batch, true);
    wal_batch_abandon(thread->batch);
    pthread_cond_destroy(&thread->writer_wakes);
    pthread_cond_destroy(&thread->maintainer_wakes);
    pthread_mutex_destroy(&thread->mutex);
    free(thread);
}

int wal_thread_descriptor(const struct wal_thread *thread)
{
    return thread->descriptor;
}

static void leave_to_writer(struct wal_thread *thread)
{
    pthread_mutex_lock(&thread->mutex);
    thread->batch_begun = false;
    pthread_mutex_unlock(&thread->mutex);
    // Signal after unlocking. Otherwise the writer would wake up and wait for the mutex.
    pthread_cond_signal(&thread->writer_wakes);
}

int wal_thread_submit(struct wal_thread *thread, struct wal_batch *batch)
{
    pthread_mutex_lock(&thread->mutex);
    bool busy = thread->batch != NULL;
    if (!busy) {
        thread->batch = batch;
        thread->batch_done = false;
        thread->batch_begun = thread->descriptor >= 0;
    }
    pthread_mutex_unlock(&thread->mutex);
    if (busy)
        return -EBUSY;
    if (thread->descriptor < 0 || wal_batch_commit_begin(batch))
        leave_to_writer(thread);
    return 0;
}

// Checks whether the write that the disk has started is complete. Only the caller's thread changes
// `batch_begun`.
static void look_after_begun(struct wal_thread *thread)
{
    int state = wal_batch_commit_poll(thread->batch, false);
    if (state == 1)
        return;
    if (state == -EAGAIN) {
        leave_to_writer(thread);
        return;
    }
    pthread_mutex_lock(&thread->mutex);
    thread->batch_begun = false;
    thread->batch_done = true;
    thread->batch_error = state;
    pthread_mutex_unlock(&thread->mutex);
    if (wal_needs_maintenance(thread->wal))
        wal_thread_maintain(thread);
}

bool wal_thread_next_event(struct wal_thread *thread, struct wal_event *event)
{
    *event = (struct wal_event){0};
    if (thread->batch_begun)
        look_after_begun(thread);
    pthread_mutex_lock(&thread->mutex);
    if (thread->batch && thread->batch_done) {
        event->kind = WAL_EVENT_BATCH;
        event->error = thread->batch_error;
        event->batch = thread->batch;
        thread->batch = NULL;
    } else if (thread->snapshot_done) {
        event->kind = WAL_EVENT_SNAPSHOT;
        event->error = thread->snapshot_error;
        event->snapshot = thread->snapshot;
        thread->snapshot_done = false;
    }
    pthread_mutex_unlock(&thread->mutex);
    return event->kind != 0;
}

void wal_thread_maintain(struct wal_thread *thread)
{
    pthread_mutex_lock(&thread->mutex);
    thread->maintain = true;
    pthread_cond_signal(&thread->maintainer_wakes);
    pthread_mutex_unlock(&thread->mutex);
}

bool wal_thread_is_full(struct wal_thread *thread)
{
    pthread_mutex_lock(&thread->mutex);
    bool full = thread->batch_waits || thread->no_spare_segment;
    pthread_mutex_unlock(&thread->mutex);
    return full;
}

int wal_thread_snapshot_begin(struct wal_thread *thread, const struct raft_snapshot *snapshot)
{
    pthread_mutex_lock(&thread->mutex);
    bool busy = thread->snapshot_active || thread->snapshot_done;
    if (!busy) {
        thread->snapshot_active = true;
        thread->snapshot_closed = false;
        thread->snapshot_complete = false;
        thread->snapshot = *snapshot;
        pthread_cond_signal(&thread->maintainer_wakes);
    }
    pthread_mutex_unlock(&thread->mutex);
    return busy ? -EBUSY : 0;
}

void wal_thread_snapshot_piece(struct wal_thread *thread, uint8_t *bytes, size_t length)
{
    struct piece *piece = malloc(sizeof(*piece));
    pthread_mutex_lock(&thread->mutex);
    if (piece && bytes) {
        *piece = (struct piece){.bytes = bytes, .length = length};
        *thread->pieces_end = piece;
        thread->pieces_end = &piece->next;
        thread->backlog++;
    } else { // a piece is missing, so the snapshot is not complete
        free(piece);
        free(bytes);
        thread->snapshot_closed = true;
        thread->snapshot_complete = false;
    }
    pthread_cond_signal(&thread->maintainer_wakes);
    pthread_mutex_unlock(&thread->mutex);
}

void wal_thread_snapshot_end(struct wal_thread *thread, bool complete)
{
    pthread_mutex_lock(&thread->mutex);
    if (!thread->snapshot_closed)
        thread->snapshot_complete = complete;
    thread->snapshot_closed = true;
    pthread_cond_signal(&thread->maintainer_wakes);
    pthread_mutex_unlock(&thread->mutex);
}

size_t wal_thread_snapshot_backlog(struct wal_thread *thread)
{
    pthread_mutex_lock(&thread->mutex);
    size_t backlog = thread->backlog;
    pthread_mutex_unlock(&thread->mutex);
    return backlog;
}
