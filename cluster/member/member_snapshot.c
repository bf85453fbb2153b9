#include "cluster/member/member_snapshot.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "cluster/member/member_clients.h"
#include "cluster/member/member_peers.h"

enum { BACKLOG_MAX = 8, KEEP_ENTRIES = 1000, AGAIN_SECONDS = 10 };
// A large state is snapshotted again once the log has grown by the size of the last snapshot. So
// snapshots are at most half of what is written, and a start reads about twice the state.
// INTERVALS_MAX limits the number of entries that a start applies.
enum { SMALL_BYTES = 8 << 20, INTERVALS_MAX = 20 };
// Tiny entries, such as host renewals, count with only a fraction of their size. They are written
// constantly, but don't grow the state.
enum { TINY_ENTRY_BYTES = 512, TINY_ENTRY_DIVISOR = 4 };

struct snapshots {
    struct store_snapshot *taking;
    bool taking_done;
    uint64_t again;  // after a failure: take no snapshot before this tick
    uint64_t size;   // bytes of the last snapshot since startup; 0: none
    uint64_t logged; // bytes of the entries that were applied since that snapshot began
    // The batch of a received snapshot. It waits until the store is decoded.
    struct wal_batch *installing;
    uv_work_t decode;
    struct raft_position decode_position;
    struct state_machine *decoded;
    int decode_error;
};

bool member_snapshots_create(struct member *member)
{
    member->snapshots = calloc(1, sizeof(*member->snapshots));
    return member->snapshots != NULL;
}

void member_snapshot_cancel(struct member *member)
{
    struct snapshots *s = member->snapshots;
    if (!s->taking)
        return;
    store_snapshot_end(s->taking);
    s->taking = NULL;
    if (!s->taking_done)
        wal_thread_snapshot_end(member->wal_thread, false);
}

static void begin_snapshot(struct member *member, const struct raft_status *status)
{
    struct snapshots *s = member->snapshots;
    const struct raft_configuration *configuration =
        raft_configuration_at(member->raft, status->applied);
    if (!configuration || store_snapshot_begin(&s->taking, member->state_machine))
        return;
    struct raft_snapshot snapshot = {
        .last = {status->applied, raft_log_term(member->raft, status->applied)},
        .configuration = *configuration,
    };
    s->taking_done = false;
    s->size = 0;
    s->logged = 0;
    if (wal_thread_snapshot_begin(member->wal_thread, &snapshot)) {
        store_snapshot_end(s->taking);
        s->taking = NULL;
    }
}

static void continue_snapshot(struct member *member)
{
    struct snapshots *s = member->snapshots;
    while (!s->taking_done && wal_thread_snapshot_backlog(member->wal_thread) < BACKLOG_MAX) {
        struct byte_writer w = {0};
        if (store_snapshot_encode(s->taking, &w, SNAPSHOT_PIECE_BYTES, &s->taking_done)) {
            byte_writer_free(&w);
            s->taking_done = false;
            member_snapshot_cancel(member);
            return;
        }
        s->size += w.length;
        wal_thread_snapshot_piece(member->wal_thread, w.data, w.length);
    }
    if (s->taking_done) {
        store_snapshot_end(s->taking);
        s->taking = NULL;
        wal_thread_snapshot_end(member->wal_thread, true);
    }
}

void member_snapshot_count(struct member *member, size_t length)
{
    member->snapshots->logged += length < TINY_ENTRY_BYTES ? length / TINY_ENTRY_DIVISOR : length;
}

static bool is_snapshot_due(const struct member *member, const struct raft_status *status)
{
    const struct snapshots *s = member->snapshots;
    uint64_t interval = member->options.snapshot_entries;
    uint64_t entries = status->applied - status->snapshot.index;
    return entries >= interval &&
           (s->size <= SMALL_BYTES || s->logged >= s->size || entries / INTERVALS_MAX >= interval);
}

void member_snapshot_tick(struct member *member)
{
    struct snapshots *s = member->snapshots;
    struct raft_status status;
    raft_inspect(member->raft, &status);
    // A changed address also requires a snapshot. A starting member knows the others' addresses
    // only from its snapshot. It can apply later entries only when there is a leader, and it needs
    // the addresses to find one.
    bool due = is_snapshot_due(member, &status) ||
               status.snapshot.index < member_peers_addresses_index(member);
    if (due && !s->taking && !s->installing && member->ticks >= s->again &&
        status.applied == member->state_machine->applied)
        begin_snapshot(member, &status);
    if (s->taking)
        continue_snapshot(member);
}

void member_snapshot_written(struct member *member, const struct wal_event *event)
{
    if (event->error) {
        member->snapshots->size = 0; // the next snapshot doesn't wait for the log to grow
        if (event->error == -ECANCELED)
            return;
        log_warning("cannot write a snapshot: %s; will retry", strerror(-event->error));
        // Each attempt reads the whole store, and a full disk may stay full.
        member->snapshots->again = member->ticks + member_ticks_of(member, AGAIN_SECONDS);
        return;
    }
    if (wal_snapshot_adopt(member->wal, &event->snapshot))
        return;
    // Keeps some entries for members that are slightly behind, because entries are cheaper for them
    // than a snapshot.
    uint64_t keep = event->snapshot.last.index;
    uint64_t retain = raft_retain_index(member->raft);
    keep = keep > KEEP_ENTRIES ? keep - KEEP_ENTRIES : 0;
    wal_compact(member->wal, keep < retain ? keep : retain);
    int r = raft_compacted(member->raft);
    if (r)
        member_end(member, EIO, "raft: %s", raft_strerror(r));
    wal_thread_maintain(member->wal_thread);
}

static int decode_pieces(struct wal_snapshot_reader *reader, struct store_restore *restore,
                         uint8_t *buffer)
{
    size_t got = 1;
    for (uint64_t at = 0; got; at += got) {
        int r = wal_snapshot_read(reader, at, buffer, SNAPSHOT_PIECE_BYTES, &got);
        if (!r)
            r = store_restore_feed(restore, buffer, got);
        if (r)
            return r;
    }
    return 0;
}

static int decode(struct wal_snapshot_reader *reader, struct raft_position last, uint32_t newest,
                  struct state_machine **machine)
{
    struct store_restore *restore;
    uint8_t *buffer = malloc(SNAPSHOT_PIECE_BYTES);
    int r = buffer ? store_restore_begin(&restore) : -ENOMEM;
    if (r) {
        free(buffer);
        return r;
    }
    store_restore_understand(restore, newest);
    r = decode_pieces(reader, restore, buffer);
    free(buffer);
    int finished = store_restore_finish(restore, machine);
    if (finished)
        return r ? r : finished;
    if (!r && (*machine)->applied != last.index)
        r = -EBADMSG;
    if (r)
        state_machine_destroy(*machine);
    return r;
}

int member_snapshot_load(const struct wal *wal, struct raft_position last, uint32_t newest,
                         struct state_machine **machine, struct error *err)
{
    struct wal_snapshot_reader *reader = NULL;
    int r = wal_snapshot_load(wal, last, &reader, err);
    if (r)
        return r;
    r = decode(reader, last, newest, machine);
    wal_snapshot_reader_free(reader);
    if (r == -EPROTONOSUPPORT)
        return error_set(err, EPROTONOSUPPORT,
                         "the cluster uses commands that this version of ferry doesn't support. "
                         "Install the same version as the other members");
    if (r == -EBADMSG || r == -EIO)
        return error_set(err, -r,
                         "snapshot 'snap-%016lx-%016lx' is corrupt (bad checksum or invalid "
                         "contents). Remove this member and add a new one",
                         last.index, last.term);
    return r ? error_set_errno(err, -r, "cannot load the snapshot at entry %lu", last.index) : 0;
}

static void decode_work(uv_work_t *work)
{
    struct member *member = work->data;
    struct snapshots *s = member->snapshots;
    struct error err = {0};
    s->decode_error = member_snapshot_load(member->wal, s->decode_position,
                                           member->options.newest_command, &s->decoded, &err);
    if (s->decode_error)
        log_error("%s", err.message);
}

static void decode_done(uv_work_t *work, int status)
{
    struct member *member = work->data;
    struct snapshots *s = member->snapshots;
    struct wal_batch *batch = s->installing;
    s->installing = NULL;
    if (member->stopping || member->stopped || s->decode_error) {
        wal_batch_abandon(batch);
        if (!s->decode_error)
            state_machine_destroy(s->decoded);
        member_end(member, EIO, "cannot load the received snapshot");
        return;
    }
    filter_index_clear(&member->filter_index);
    state_machine_destroy(member->state_machine);
    member->state_machine = s->decoded;
    member->state_machine->system_changed = true;
    member_pending_skipped(member, s->decode_position);
    log_info("installed a snapshot up to entry %lu", s->decode_position.index);
    member_written(member, batch);
}

void member_snapshot_install(struct member *member, struct wal_batch *batch,
                             struct raft_position last)
{
    struct snapshots *s = member->snapshots;
    // The state machine is about to be replaced, so nothing may read it any longer.
    member_snapshot_cancel(member);
    member_clients_stop_snapshots(member);
    s->installing = batch;
    s->decode_position = last;
    s->decode.data = member;
    if (uv_queue_work(member->loop, &s->decode, decode_work, decode_done))
        member_end(member, ENOMEM, "cannot decode the received snapshot");
}
