// The Raft core: one server's part of the consensus protocol, as a pure state machine. It has no
// clock, socket, file or thread, and its owner supplies the random numbers. It is not thread-safe.
//
// The owner's loop:
//
//     raft_step() for each message that arrives, raft_tick() at a steady pace, raft_propose() ...
//     while (raft_ready(raft, &ready)) {
//         start to make ready.write durable, if it is set     (copy it: raft_advance() frees it)
//         send ready.messages                                 (all of them can go together)
//         apply ready.committed to the state machine, in order
//         answer ready.reads
//         raft_advance(raft);
//     }
//     raft_written(raft, number) when that write is durable
//
// Some messages depend on state that must be durable first. The core holds them back until
// raft_written(), so an owner cannot send a vote or an acknowledgment too early. At most one write
// is in flight. Changes that arrive in the meantime go into the next write. Heartbeats and a
// leader's append requests do not wait.
//
// ---------------------------------------------------------------------------------------------
// THE RULES. They are those of the paper's Figure 2 and sections 5 to 8, with additions from the
// dissertation and from later experience. Each rule has a unit test of the same name, and most have
// a mutant (tests/lib/defects/raft.edits).
//
// State (Figure 2)
//   durable   currentTerm and votedFor (struct raft_hard_state), log[]
//   volatile  commit index, last applied
//   leaders   next index and match index of each follower
//
// All servers
//   ALL1  A server applies entries in order, each once, when they are committed and durable here.
//   ALL2  A server that receives a message with a higher term becomes a follower of that term.
//         Exceptions: pre-vote requests, granted pre-votes, and votes that LEASE1 ignores.
//   ALL3  A message with a lower term changes nothing. The server answers a leader's request or a
//         pre-vote with its own term, so that a server that is behind learns the current term.
//   ALL4  A vote, pre-vote or acknowledgment is sent only when the state that it depends on is
//         durable: the term and the vote, the entries up to `match`, the whole snapshot. This also
//         holds for a candidate's vote for itself and for a leader's own match index.
//
// Followers, candidates (5.2)
//   FOL1  A voter starts an election when, for an election timeout, it receives nothing from a
//         leader and grants no vote. Only a granted vote or a request from the current leader
//         restarts the timer.
//   CAND1 A candidate raises its term, votes for itself, and asks all voters.
//   CAND2 A candidate with a majority of votes becomes leader. A joint configuration needs both
//         majorities.
//   CAND3 A candidate that receives a request from a leader of the same term becomes a follower.
//   CAND4 A candidate starts a new election after an election timeout. Each timeout is random.
//
// RequestVote (5.2, 5.4.1)
//   VOTE1 A server refuses a request whose term is lower than its own.
//   VOTE2 A server has one vote in each term. The first candidate gets it, and gets the same answer
//         again if it repeats the request.
//   VOTE3 The candidate's log must be at least as up-to-date: its last term is higher, or its last
//         term is the same and it is not shorter.
//   VOTE4 Candidates outside this server's configuration also get votes, and learners also vote:
//         the configuration here may be an old one (section 6; dissertation 4.2).
//
// Pre-vote and check-quorum (dissertation 6.2, 9.6)
//   PRE1  After a timeout, a server first asks whether it could win an election. This changes no
//         terms.
//   PRE2  A server grants a pre-vote for a term higher than its own and an up-to-date log (VOTE3),
//         unless LEASE1 forbids it. A pre-vote is not a vote: it changes no state and restarts no
//         timer.
//   LEASE1 A server ignores votes and pre-votes until the minimum election timeout has passed since
//         the current leader's last request. A leader ignores them too. The exception is an
//         election that the leader itself asked for.
//   QUORUM1 A leader steps down when it has not heard from a majority (joint: both) for an election
//         timeout.
//
// AppendEntries (5.3)
//   APP1  A server refuses a request whose term is lower than its own (ALL3).
//   APP2  A server refuses a request if its log does not contain `previous`. The refusal has a hint
//         from where the leader should try next.
//   APP3  A server removes a conflicting entry and all entries after it. It keeps an entry that it
//         already has, and the entries after it: requests can arrive late or twice.
//   APP4  A server appends new entries.
//   APP5  commit = min(leaderCommit, last entry that this request covered). It never decreases.
//   APP6  A heartbeat does not check the log, so it carries min(commit, match).
//   APP7  A heartbeat whose commit index is beyond the end of this log refers to entries that this
//         server acknowledged and then lost (an older copy of its disk, or damage). The server
//         stops for good, because its votes and acknowledgments could help to lose committed
//         entries.
//
// Leaders (5.3, 5.4.2, 8)
//   LEAD1 A new leader appends a no-op. It sends heartbeats immediately and while it leads.
//   LEAD2 A leader appends a proposal to its own log. The proposal is known to be committed when it
//         is applied. Other servers refuse proposals; raft_inspect() names the leader.
//   LEAD3 A leader sends each follower the entries that it is missing, pipelined within a window of
//         messages and bytes.
//   LEAD4 A success raises the match and next index. A refusal lowers the next index as the hint
//         says. Replies from old terms or to old requests lower nothing.
//   LEAD5 The commit index rises to the last entry that a majority (joint: both) holds durably, and
//         only if that entry is of the current term (Figure 8).
//   LEAD6 A leader never overwrites or removes entries of its log.
//   LEAD7 A leader whose own write takes longer than an election timeout transfers leadership or
//         steps down. It does not campaign until a write has completed.
//
// Reads (section 8; dissertation 6.4)
//   READ1 A read uses the commit index at its arrival. It waits until a majority (joint: both) has
//         confirmed the leader after that. The owner answers it when it has applied that index.
//   READ2 A leader accepts no reads before an entry of its term is committed.
//   READ3 Reads share rounds of heartbeats. When the leader loses leadership, waiting reads fail.
//
// Membership (section 6; dissertation 4)
//   CONF1 A server uses the latest configuration in its log, committed or not. A truncation
//         restores the previous one.
//   CONF2 A change of voters uses a joint configuration, which needs both majorities to decide.
//   CONF3 A change needs a committed entry of the current term, and only one change runs at a time.
//   CONF4 The server that leads when a joint configuration is committed leaves that configuration
//         automatically.
//   CONF5 A leader that is not in the new configuration leads, without counting itself, until that
//         configuration is committed. Then it steps down.
//   CONF6 New voters start as learners, and become voters when they have caught up.
//   CONF7 Learners and servers outside the configuration do not campaign, with two exceptions. One:
//         the configuration that excludes them is not known to be committed, and they were voters
//         in the previous one. Two: a candidate whose log is behind theirs asked for their vote,
//         and no leader has appeared since.
//
// Leadership transfer (dissertation 3.10)
//   TRANS1 The leader brings the target up to date, then has it campaign immediately, without PRE1
//         and LEASE1.
//   TRANS2 The leader accepts no proposals during a transfer.
//   TRANS3 The leader cancels a transfer after an election timeout.
//
// InstallSnapshot (section 7, Figure 13)
//   SNAP1 A follower that needs entries that were compacted gets the snapshot, in chunks.
//   SNAP2 Each chunk names its snapshot and its offset. A transfer of another snapshot, from a new
//         sender or in another term starts at offset 0. A chunk at offset 0 always restarts.
//   SNAP3 If the log already contains the snapshot's last entry, the server keeps its log and
//         installs nothing.
//   SNAP4 Otherwise the snapshot replaces the whole log and the configuration.
//   SNAP5 The leader keeps the entries after a snapshot that it is sending (raft_retain_index()).
//
// Bounds: options limit the entries that are not yet applied, written or acknowledged, the waiting
// reads and the messages held back. Beyond a limit, proposals and reads fail with RAFT_ERROR_BUSY,
// and messages are dropped, as a network may do.
// ---------------------------------------------------------------------------------------------
#pragma once

#include "cluster/store/raft/raft_message.h"
#include "cluster/store/raft/raft_types.h"
#include "cluster/store/raft/storage.h"

struct raft;

// Functions also return -ENOMEM, -EINVAL (an invalid call) and errors of the storage.
enum raft_error {
    RAFT_ERROR_NOT_LEADER = -2001,     // ask the leader; raft_inspect() may know it
    RAFT_ERROR_BUSY = -2002,           // a limit is reached; try again later
    RAFT_ERROR_TOO_LARGE = -2003,      // no server accepts an entry of this size
    RAFT_ERROR_TRANSFERRING = -2004,   // a leadership transfer is running
    RAFT_ERROR_NOT_READY = -2005,      // no entry of this term is committed yet
    RAFT_ERROR_CHANGE_PENDING = -2006, // a configuration change is unfinished
    RAFT_ERROR_NOT_CAUGHT_UP = -2007,  // a new voter must be a learner that has caught up
    RAFT_ERROR_NOT_VOTER = -2008,      // this server, or the target, is no voter
    RAFT_ERROR_CONFIGURATION = -2009,  // an invalid configuration
    RAFT_ERROR_MALFORMED = -2010,      // a message that no correct server sends
    RAFT_ERROR_STORAGE = -2011,        // the storage is inconsistent
    RAFT_ERROR_FORGOTTEN = -2012       // the storage lost acknowledged entries (APP7)
};

// Returns a one-line description of any error of this module, including errno values.
const char *raft_strerror(int error);

enum raft_role {
    RAFT_FOLLOWER, // also learners
    RAFT_PRE_CANDIDATE,
    RAFT_CANDIDATE,
    RAFT_LEADER
};

const char *raft_role_name(enum raft_role role);

// Works like realloc(), with a context: a NULL pointer allocates, size 0 frees and returns NULL.
struct raft_allocator {
    void *context;
    void *(*resize)(void *context, void *pointer, size_t size);
};

struct raft_options {
    uint64_t id;                        // this server: random, never reused, never RAFT_NONE
    const struct raft_storage *storage; // must outlive the raft
    struct raft_allocator allocator;    // if resize is NULL: the C library's

    // Returns any 64 random bits. Only election timeouts use them.
    uint64_t (*random)(void *context);
    void *random_context;

    uint32_t heartbeat_ticks;    // 1 <= heartbeat < election_min <= election_max
    uint32_t election_ticks_min; // timeouts are uniformly distributed from min to max
    uint32_t election_ticks_max;

    uint32_t message_entries_max;   // in one append request, 1 to RAFT_MESSAGE_ENTRIES_MAX
    size_t message_bytes_max;       // in one append request (one entry always fits)
    uint32_t window_messages;       // unacknowledged append requests to a follower, 1 to 64
    size_t window_bytes;            // the data of these requests
    size_t snapshot_chunk_bytes;    // data in one chunk; one chunk per follower is in flight
    size_t entry_bytes_max;         // size of one proposal
    size_t unapplied_bytes_max;     // a leader's proposals that are not yet applied
    size_t unwritten_bytes_max;     // entries that a follower accepts before they are durable
    size_t committed_bytes_max;     // committed entries in one ready (one entry always fits)
    uint32_t committed_entries_max; // the same limit in entries, 1 to RAFT_MESSAGE_ENTRIES_MAX
    uint32_t reads_max;             // reads that wait for confirmation
};

// Sets 10 ticks for a heartbeat and 100 to 200 for an election. They are meant for ticks of 10 ms.
void raft_options_default(struct raft_options *options);

// Starts from the state in the storage. To bootstrap a cluster, use a storage whose snapshot at
// index 0 has the first configuration. For a server that will be added later, that snapshot has no
// configuration. Returns -EINVAL for options outside their ranges, and RAFT_ERROR_STORAGE for a
// storage that breaks its invariants.
int raft_create(struct raft **raft, const struct raft_options *options);
void raft_destroy(struct raft *raft);

// The functions below return 0 or an error. After an error, the server is in the same state as
// before the call. There are two exceptions. A message that fails with -ENOMEM counts as lost, but
// its term still counts. And when the storage fails to read, or has lost entries (APP7), the server
// stops: every later call returns the same error, and only raft_inspect() still works.
//
// Between raft_ready() and raft_advance() all of them return -EBUSY.

// Processes a message that arrived. It may be for another server, from a non-member or invalid: a
// message that no correct server sends is refused with RAFT_ERROR_MALFORMED. The core copies all
// data that it keeps.
int raft_step(struct raft *raft, const struct raft_message *message);

// Reports that one tick of time has passed.
int raft_tick(struct raft *raft);

// Appends a command if this server leads. *position (may be NULL) is set to its position. The
// command is committed when an entry with that index *and term* is applied. It is lost if another
// entry is applied at that index.
int raft_propose(struct raft *raft, const void *data, size_t length,
                 struct raft_position *position);

// Starts to change the members to `members` (roles VOTER or LEARNER). A change of voters uses a
// joint configuration; a change of learners alone takes one step. Sets *position as raft_propose()
// does. The change is complete when raft_inspect() shows a committed configuration that is not
// joint.
int raft_propose_configuration(struct raft *raft, const struct raft_member *members, size_t count,
                               struct raft_position *position);

// Requests a linearizable read. `context` comes back in ready.reads exactly once.
int raft_read_index(struct raft *raft, uint64_t context);

// Starts to transfer leadership to `target`, a voter. 0 means started (or restarted), not complete.
int raft_transfer_leadership(struct raft *raft, uint64_t target);

// Starts an election, with its pre-vote, without waiting for the timeout. Does nothing on a leader.
int raft_campaign(struct raft *raft);

// The state to make durable, in this order: hard state, snapshot chunk, entries.
struct raft_write {
    uint64_t number; // to pass to raft_written()
    bool has_hard_state;
    struct raft_hard_state hard_state;
    // A chunk of a snapshot that is being received, or NULL. A chunk at offset 0 discards the
    // received part of any other snapshot. The last chunk (`done`) installs the snapshot: before
    // raft_written(), the storage replaces its snapshot and its whole log, and the owner replaces
    // its state machine.
    const struct raft_snapshot_request *chunk;
    // Entries to append. First remove all entries from entries[0].index on.
    const struct raft_entry *entries;
    size_t entry_count;
};

struct raft_read {
    uint64_t context;
    uint64_t index; // answer the read when this index is applied
    int result;     // 0, or RAFT_ERROR_NOT_LEADER: not confirmed, ask another server
};

struct raft_ready {
    const struct raft_write *write; // NULL: nothing to write
    const struct raft_message *messages;
    size_t message_count;
    const struct raft_entry *committed; // of all types: the owner skips no-ops
    size_t committed_count;
    const struct raft_read *reads;
    size_t read_count;
};

// Sets `ready` to the work that the owner must do, and returns whether there is any. The pointers
// are valid until raft_advance(). If the storage fails, this returns false and raft_inspect() shows
// the error.
bool raft_ready(struct raft *raft, struct raft_ready *ready);

// Reports that the owner has processed the ready: it sent or dropped the messages, applied the
// entries and started the write.
void raft_advance(struct raft *raft);

// Reports that the write with this number is durable. Never report a failed write and never retry
// it: after a failed fsync the state of the disk is unknown, so the owner must stop.
int raft_written(struct raft *raft, uint64_t number);

// Reports that the storage took a snapshot of its own or removed entries. The core then reads the
// new limits.
int raft_compacted(struct raft *raft);

// Returns the highest index that the owner may compact. It is never above the last applied index,
// nor above a snapshot that is being sent to a live follower. (If a transfer starts after this call
// and before the compaction ends, it restarts with the newer snapshot.)
uint64_t raft_retain_index(const struct raft *raft);

// Returns the configuration as of `index`, for a snapshot that ends there. `index` must be between
// the last applied index (before this ready) and the last index: the core does not keep earlier
// configurations. Returns NULL if the configuration is unknown or empty. A server that is not yet
// added has an empty one, and takes no snapshots.
const struct raft_configuration *raft_configuration_at(const struct raft *raft, uint64_t index);

// Event counts since raft_create().
struct raft_counters {
    uint64_t pre_elections; // pre-votes started
    uint64_t elections;     // real elections started
    uint64_t elections_won;
    uint64_t stepped_down_quorum;  // QUORUM1
    uint64_t stepped_down_disk;    // LEAD7
    uint64_t stepped_down_removed; // CONF5
    uint64_t truncations;          // removals of a suffix of the log
    uint64_t appends_refused;      // APP2
    uint64_t probes_back;          // a refusal lowered the next index
    uint64_t snapshots_sent;       // transfers started
    uint64_t snapshots_restarted;  // transfers restarted at offset 0
    uint64_t snapshots_installed;
    uint64_t joint_entered;         // as leader
    uint64_t joint_left;            // as leader
    uint64_t configurations_undone; // by truncation
    uint64_t transfers;             // started
    uint64_t transfers_abandoned;
    uint64_t reads_confirmed;
    uint64_t messages_dropped; // because of a limit
};

// The state of a server, for its owner, for operators and for checkers.
struct raft_status {
    int failure; // not 0: the server stopped because of its storage
    uint64_t id;
    enum raft_role role;
    struct raft_hard_state hard_state; // current, possibly not yet durable
    uint64_t leader;                   // RAFT_NONE if unknown
    uint64_t commit;
    uint64_t applied;
    uint64_t durable;                               // the last durable index of this server
    struct raft_position before;                    // the entry before the first one kept
    struct raft_position snapshot;                  // the last snapshot taken or installed
    struct raft_position last;                      // the last entry of the log
    const struct raft_configuration *configuration; // in use; valid until it changes
    uint64_t configuration_index;                   // the index of its entry or of its snapshot
    uint64_t transfer_target;                       // RAFT_NONE if there is no transfer
    uint64_t write_in_flight;                       // its number, or 0
    uint32_t write_ticks;                           // ticks since that write started
    uint64_t unapplied_bytes;
    uint64_t unwritten_bytes;
    uint32_t reads_waiting;
    const struct raft_counters *counters;
};

void raft_inspect(const struct raft *raft, struct raft_status *status);

enum raft_progress {
    RAFT_PROGRESS_PROBE,     // next index is a guess: one request at a time
    RAFT_PROGRESS_REPLICATE, // next index is known: requests are pipelined
    RAFT_PROGRESS_SNAPSHOT   // the follower needs a snapshot
};

// A leader's view of another member.
struct raft_peer_status {
    enum raft_progress progress;
    uint64_t match;
    uint64_t next;
    bool active;    // sent a message since the last check of QUORUM1
    bool caught_up; // CONF6: can become a voter
    uint32_t messages_in_flight;
    size_t bytes_in_flight;
    struct raft_position snapshot; // the one being sent, else {0, 0}
    uint64_t snapshot_offset;
};

// Returns -ENOENT if this server does not lead or `id` is not another member.
int raft_inspect_peer(const struct raft *raft, uint64_t id, struct raft_peer_status *status);

// Returns the term of the log entry at `index`, durable or not, or of the entry just before the
// first one. Returns 0 if there is no such entry. Reads nothing from the storage: the cost is O(log
// of the number of terms in the log).
uint64_t raft_log_term(const struct raft *raft, uint64_t index);
