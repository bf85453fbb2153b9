// Shared by the files of the Raft core. Files outside cluster/store/raft do not include this.
//
// raft.c         creation, dispatch of messages, ticks, readies and writes
// election.c     votes, pre-votes, changes to follower, candidate and leader
// replication.c  the leader's side of AppendEntries, commit rule
// follower.c     the follower's side of AppendEntries and heartbeats
// snapshot.c     both sides of InstallSnapshot, compaction
// membership.c   configuration changes, peers, leadership transfer
// read.c         ReadIndex
// log.c          the log: unwritten entries, terms, configurations
// quorum.c       majorities of a configuration, joint or not
// configuration.c, message.c  encodings
#pragma once

#include "cluster/store/raft/raft.h"

// No correct server sends higher terms or indexes. Values up to this limit cannot overflow.
#define RAFT_NUMBER_MAX ((uint64_t)INT64_MAX - 1)

#define RAFT_WINDOW_MAX 64 // append requests in flight to one follower
#define RAFT_OUTBOX_MAX 512
#define RAFT_HELD_MAX   128

// The cost of an entry in addition to its data. The limits in bytes include it, so that many empty
// entries cannot bypass them.
#define RAFT_ENTRY_COST 64

// Memory for one ready. Allocations are small; raft_advance() frees them all together.
struct raft_arena_block {
    struct raft_arena_block *next;
    size_t size;
    size_t used;
};

struct raft_arena {
    const struct raft_allocator *allocator;
    struct raft_arena_block *blocks;
};

void *raft_arena_take(struct raft_arena *arena, size_t size);
// Frees everything except one block of the usual size, so that steady operation allocates nothing.
void raft_arena_reset(struct raft_arena *arena);
void raft_arena_free(struct raft_arena *arena);

// Consecutive entries of one term: from `first` to the start of the next run.
struct raft_term_run {
    uint64_t first;
    uint64_t term;
};

struct raft_configuration_record {
    uint64_t index;
    struct raft_configuration configuration;
};

// The log. The storage has the entries up to `durable`. The later ones are here, with data that the
// log owns, until they are durable.
//
//     before < ... <= durable <= submitted <= last
//     commit <= last, applied <= min(commit, durable)
//
// A truncation lowers `durable` and `submitted` immediately. The storage may still hold the removed
// entries, or may be writing them. The next write starts at durable + 1 and removes them there.
struct raft_log {
    const struct raft_storage *storage;
    const struct raft_allocator *allocator;
    struct raft_position before; // the entry before the first one kept
    uint64_t durable;
    uint64_t submitted; // the write in flight covers the entries up to here
    uint64_t last;
    uint64_t commit;
    uint64_t applied;

    struct raft_entry *unwritten; // entries (durable, last]; they start at unwritten_head
    size_t unwritten_head;
    size_t unwritten_count;
    size_t unwritten_capacity;
    uint64_t unwritten_bytes;

    // In ascending order of index and term. The first run starts at before.index. With these runs,
    // the core finds a term without reading from the storage.
    struct raft_term_run *runs;
    size_t run_count;
    size_t run_capacity;

    // The configuration as of `applied` (or of the snapshot), then each later one in the log.
    struct raft_configuration_record *configurations;
    size_t configuration_count;
    size_t configuration_capacity;
};

int raft_log_load(struct raft_log *log, const struct raft_stored *stored);
void raft_log_free(struct raft_log *log);
// Reserves memory for `entries` appends, of which `configurations` are configurations. Those
// appends then need memory only for their data.
int raft_log_reserve(struct raft_log *log, size_t entries, size_t configurations);
// Appends an entry after the last one. The log takes ownership of `entry->data`, which must come
// from its allocator. The caller must have called raft_log_reserve().
void raft_log_append(struct raft_log *log, const struct raft_entry *entry);
void raft_log_truncate(struct raft_log *log, uint64_t from);
// Replaces the whole log with a snapshot. Each array always keeps one element, so this cannot fail.
void raft_log_restore(struct raft_log *log, const struct raft_snapshot *snapshot);
void raft_log_compact(struct raft_log *log, struct raft_position before);
// Reports that the write in flight is durable.
void raft_log_written(struct raft_log *log);
void raft_log_applied(struct raft_log *log, uint64_t index);
uint64_t raft_log_term_at(const struct raft_log *log, uint64_t index);
static inline struct raft_position raft_log_last(const struct raft_log *log)
{
    return (struct raft_position){.index = log->last, .term = log->runs[log->run_count - 1].term};
}
// Returns the last position that is not after `limit` and whose term is not higher than limit.term.
struct raft_position raft_log_find(const struct raft_log *log, struct raft_position limit);
// Reads [first, last] with the rules of struct raft_storage's read(), from memory or from the
// storage.
int raft_log_read(const struct raft_log *log, uint64_t first, uint64_t last, size_t bytes_max,
                  struct raft_entry *entries, size_t *count);
static inline const struct raft_configuration_record *
raft_log_configuration(const struct raft_log *log)
{
    return &log->configurations[log->configuration_count - 1];
}

struct raft_in_flight {
    uint64_t last;
    size_t bytes;
};

// A member of the configuration, which may be this server itself. Every server keeps all peers of
// its configuration, but only a leader uses their progress.
struct raft_peer {
    uint64_t id;
    uint8_t roles;

    bool voted; // has answered in this election
    bool vote_granted;

    bool active;
    bool paused;    // PROBE: waits for the answer to a request or to a heartbeat
    bool ping;      // REPLICATE: messages may be lost; send an empty request to check
    bool caught_up; // CONF6
    enum raft_progress progress;
    uint64_t match;
    uint64_t next;
    uint64_t commit_sent;
    uint64_t round_confirmed; // ReadIndex

    uint64_t catch_up_target; // 0: no catch-up round is running
    uint64_t catch_up_since;  // tick

    // Requests in flight, in a ring buffer.
    uint32_t window_head;
    uint32_t window_count;
    size_t window_bytes;
    struct raft_in_flight window[RAFT_WINDOW_MAX];

    struct raft_snapshot snapshot; // SNAPSHOT: the snapshot being sent
    uint64_t snapshot_offset;      // the first byte not yet acknowledged
    uint64_t snapshot_sent_to;     // the byte after the last one ever sent
    uint64_t snapshot_sent_at;     // tick
    bool snapshot_waits;           // a chunk is in flight
};

struct raft_pending_read {
    uint64_t context;
    uint64_t index;
    uint64_t round;
};

// A message that is held back until write `number` is durable.
struct raft_held {
    uint64_t number;
    struct raft_message message;
};

struct raft {
    struct raft_options options;
    struct raft_allocator allocator;
    int failure;
    bool ready_out;

    enum raft_role role;
    struct raft_hard_state hard_state;
    struct raft_hard_state hard_state_submitted; // as of the last write passed to the owner
    uint64_t leader;
    // CONF7: a candidate that is behind needs this server's vote, and no leader has appeared since.
    bool vote_missed;
    struct raft_log log;
    struct raft_snapshot snapshot; // the one in the storage

    uint64_t ticks;
    uint32_t election_elapsed;
    uint32_t election_timeout;
    uint32_t heartbeat_elapsed;

    // The configuration in use, from the entry or snapshot at `configuration_index`.
    uint64_t configuration_index;
    struct raft_configuration configuration;
    bool joint;
    uint32_t peer_count;
    struct raft_peer peers[RAFT_MEMBERS_MAX];

    // Used only by a leader.
    uint64_t term_start; // index of the no-op
    uint64_t unapplied_bytes;
    uint64_t transfer_target;
    uint32_t transfer_elapsed;
    uint64_t round; // the current round of heartbeats
    struct raft_pending_read *reads;
    uint32_t read_count;
    struct raft_read *reads_done; // read_count + read_done_count <= options.reads_max
    uint32_t read_done_count;

    // A candidate's vote for itself counts when this write is durable.
    uint64_t own_vote_number;

    // Writes.
    uint64_t write_number; // of the last one passed to the owner
    uint64_t write_in_flight;
    bool write_has_hard_state;
    uint32_t write_ticks;
    struct raft_held held[RAFT_HELD_MAX];
    uint32_t held_count;

    // The snapshot that is being received: its sender, its position, and the next byte needed.
    uint64_t receiving_from;
    uint64_t receiving_term;
    struct raft_position receiving;
    uint64_t receiving_offset;
    uint64_t chunk_number; // the write that contains the last chunk
    bool chunk_pending;    // the chunk is not yet in a write
    struct raft_snapshot_request chunk;
    struct raft_configuration chunk_configuration;
    uint8_t *chunk_data;
    size_t chunk_capacity;
    uint64_t install_number; // the write that installs a snapshot; 0 if there is none
    uint64_t install_index;

    struct raft_message outbox[RAFT_OUTBOX_MAX];
    uint32_t outbox_count;
    struct raft_arena arena;
    struct raft_write write;
    struct raft_entry *committed; // array of options.committed_entries_max elements
    size_t committed_count;
    struct raft_counters counters;
};

// raft.c
//
// Every public function calls this first. Returns an error if the server has stopped or a ready is
// out.
int raft_check_usable(const struct raft *raft);
void *raft_allocate(const struct raft_allocator *allocator, void *pointer, size_t size);
// Adds a message to the outbox and sets its type, to, from and term; the rest is zero. Returns NULL
// if the outbox is full: the message is dropped.
struct raft_message *raft_send(struct raft *raft, enum raft_message_type type, uint64_t to);
// Sends the message when write `number` is durable, or immediately if `number` is 0.
void raft_send_after(struct raft *raft, uint64_t number, const struct raft_message *message);
struct raft_message raft_message_new(const struct raft *raft, enum raft_message_type type,
                                     uint64_t to);
// Returns the number of the write that makes the current hard state durable, or 0 if it is durable.
uint64_t raft_number_of_hard_state(const struct raft *raft);
// Does the same for the hard state together with the log up to `index`.
uint64_t raft_number_of_entry(const struct raft *raft, uint64_t index);
// Stops the server if the storage failed permanently. Returns `error`.
int raft_storage_failed(struct raft *raft, int error);
static inline bool raft_disk_hangs(const struct raft *raft)
{
    return raft->write_in_flight != 0 && raft->write_ticks >= raft->options.election_ticks_min;
}

// election.c
void raft_election_timer_restart(struct raft *raft);
void raft_become_follower(struct raft *raft, uint64_t term, uint64_t leader);
int raft_election_start(struct raft *raft);
void raft_election_own_vote(struct raft *raft);
int raft_step_vote_request(struct raft *raft, const struct raft_message *message);
int raft_step_vote_reply(struct raft *raft, const struct raft_message *message);
int raft_step_timeout_now(struct raft *raft);
bool raft_election_lease_holds(const struct raft *raft);
bool raft_election_may_campaign(const struct raft *raft);

// replication.c
void raft_leader_append(struct raft *raft, enum raft_entry_type type, uint8_t *data,
                        uint32_t length);
void raft_leader_tick(struct raft *raft);
void raft_leader_written(struct raft *raft);
void raft_heartbeat_all(struct raft *raft);
void raft_replicate_all(struct raft *raft);
void raft_progress_probe(struct raft_peer *peer, uint64_t next);
void raft_progress_success(struct raft *raft, struct raft_peer *peer, uint64_t match);
void raft_commit_advance(struct raft *raft);
int raft_step_append_reply(struct raft *raft, const struct raft_message *message);
int raft_step_heartbeat_reply(struct raft *raft, const struct raft_message *message);

// follower.c
int raft_step_append_request(struct raft *raft, const struct raft_message *message);
int raft_step_heartbeat_request(struct raft *raft, const struct raft_message *message);
void raft_commit_to(struct raft *raft, uint64_t index);

// snapshot.c
bool raft_snapshot_begin(struct raft *raft, struct raft_peer *peer);
void raft_snapshot_send_chunk(struct raft *raft, struct raft_peer *peer);
int raft_step_snapshot_request(struct raft *raft, const struct raft_message *message);
int raft_step_snapshot_reply(struct raft *raft, const struct raft_message *message);
void raft_snapshot_written(struct raft *raft, uint64_t number);

// membership.c
//
// Takes the configuration in use from the log, and updates the peers to its members.
void raft_configuration_refresh(struct raft *raft);
struct raft_peer *raft_peer_find(struct raft *raft, uint64_t id);
void raft_peer_reset(struct raft *raft, struct raft_peer *peer);
// Leaves a joint configuration (CONF4) or steps down (CONF5) when the time has come. Called after a
// commit and with each tick.
void raft_configuration_follow_up(struct raft *raft);
void raft_transfer_try(struct raft *raft);
// Returns the other voter whose log is known to reach furthest, or RAFT_NONE if there is none.
uint64_t raft_transfer_best(const struct raft *raft);

// read.c
void raft_read_begin_round(struct raft *raft);
void raft_read_confirm(struct raft *raft);
void raft_read_fail_all(struct raft *raft);

// quorum.c
enum raft_vote_result { RAFT_VOTE_PENDING, RAFT_VOTE_WON, RAFT_VOTE_LOST };
enum raft_vote_result raft_quorum_votes(const struct raft *raft);
// Returns the highest index that a majority (joint: both) holds, or 0 without voters.
uint64_t raft_quorum_match(const struct raft *raft);
// Returns the highest round that a majority (joint: both) confirmed.
uint64_t raft_quorum_round(const struct raft *raft);
bool raft_quorum_active(const struct raft *raft);

// configuration.c
//
// Returns 0 if the configuration is valid, else RAFT_ERROR_CONFIGURATION.
int raft_configuration_check(const struct raft_configuration *configuration);
// Computes the joint configuration that leads from `from` to the given members. If the voters stay
// the same, the result is the new configuration itself.
int raft_configuration_change(const struct raft_configuration *from,
                              const struct raft_member *members, size_t count,
                              struct raft_configuration *result);
void raft_configuration_leave(struct raft_configuration *configuration);
