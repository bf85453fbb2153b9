// Shared by the files of a migration's source: phases and freeze (source.c), connections
// (source_connect.c), rounds (source_rounds.c), the switch (source_commit.c), disks
// (source_disks.c) and the status (source_status.c).
#pragma once

#include <pthread.h>
#include <stdatomic.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/loop_call.h"
#include "migrate/arbiter.h"
#include "migrate/convergence.h"
#include "migrate/description.h"
#include "migrate/progress.h"
#include "migrate/ram/ram_sender.h"
#include "migrate/snapshot_carrier.h"
#include "migrate/source.h"
#include "migrate/write_back.h"
#include "vmm/machine.h"

#define SILENCE_LIMIT (30 * NSEC_PER_SEC) // of the target, before the attempt fails
// These limits match those of target.c. If the source is in doubt, at least one thing is certain: a
// target that has not started the machine by then never will.
#define COMMIT_WINDOW (12 * NSEC_PER_SEC) // from LOADED to COMMIT
#define STARTED_LIMIT                                                                              \
    (20 * NSEC_PER_SEC) // from COMMIT to its answer, before the link counts as lost
#define ASK_LIMIT              (30 * NSEC_PER_SEC) // how long a lost target is asked for the outcome
#define ASK_LIMIT_WITH_ARBITER (10 * NSEC_PER_SEC) // shorter: the cluster decides automatically
#define QUESTION_LIMIT         (5 * NSEC_PER_SEC)  // for one question
#define FROZEN_LIMIT           (20 * NSEC_PER_SEC) // longest pause, beyond the allowed downtime

enum phase {
    PHASE_CONNECTING,
    PHASE_PREPARING,
    PHASE_ROUNDS,
    PHASE_FROZEN,
    PHASE_ASKING, // asking the arbiter
    PHASE_COMMITTING,
    PHASE_COMPLETED,
    PHASE_FAILED,
    PHASE_IN_DOUBT,
};

struct migration_source {
    struct machine *machine;
    uv_loop_t *loop;
    struct migration_params params;
    struct migration_listener listener;
    uint8_t id[MIGRATE_ID_SIZE];

    pthread_t thread;
    bool thread_started;
    struct loop_call *main; // into the machine's main thread
    uv_async_t *finished;   // tells the main thread that the thread is about to exit
    uv_timer_t *watchdog;   // time limits of whole phases
    int result;             // for the listener
    struct error err;

    struct channel control;
    uint8_t target_features; // enum migrate_feature, from READY
    uint64_t round_trip_ns;  // the shortest one so far
    struct channel data[MIGRATE_STREAMS_LIMIT];
    struct channel network;                                 // until a relay has it
    unsigned user_nics[MACHINE_NETS_LIMIT], user_nic_count; // numbers of those with `user`
    unsigned tap_nics[MACHINE_NETS_LIMIT], tap_nic_count;   // and of those with a tap
    atomic_uint broken_nics; // one bit for each of these whose connections break
    struct send_rate snapshot_rate;
    atomic_bool has_sent_snapshots;
    struct ram_sender *sender;
    struct dirty_log log;
    bool log_started;
    struct page_bitmap pages; // for the next round
    uint32_t round;
    uint64_t probes[MACHINE_DISKS_LIMIT]; // on the disks, for the target to find
    bool same_disk[MACHINE_DISKS_LIMIT];  // the target has proved that it has this disk
    unsigned offered_disks;               // one bit for each disk that may be copied
    unsigned fetched_disks;               // and for each one whose ISO or base image was sent
    unsigned equal_disks;   // one bit for each read-only file of which it has a copy already
    unsigned new_disks;     // one bit for each disk of which the target wants a copy
    unsigned similar_disks; // those of them that it may have in part
    struct disk_sender *disk_sender; // NULL without such disks
    struct write_back *write_back;
    atomic_bool awaits_storage; // the rounds only continue because a pass of the write-back does
    // The generation of each disk's map of changes that is sent next; 0: no map is sent.
    uint32_t next_generations[MACHINE_DISKS_LIMIT];
    bool is_paused, was_running, frozen, disks_released, held;
    struct arbiter arbiter;
    bool was_heard; // a question may have reached the arbiter
    atomic_bool abandoned;
    struct byte_writer state;

    pthread_mutex_t lock; // guards what follows, and the channels' descriptors against a cancel
    enum phase phase;
    atomic_bool cancelled; // written under the lock
    bool timed_out;
    uint64_t started_ns, rounds_ns, finished_ns, frozen_ns, downtime_ns;
    uint64_t clock_read_ns; // when the guest's clock was read for the state; CLOCK_BOOTTIME
    uint64_t loaded_ns;     // when LOADED arrived; CLOCK_BOOTTIME, like the target's limit
    uint64_t bandwidth, dirty_rate;
    uint64_t seen_bytes, seen_ns;          // what was sent, and when a status first saw that much
    _Atomic uint64_t uncompared;           // bytes of the similar disks
    uint64_t to_send[MACHINE_DISKS_LIMIT]; // bytes of each disk in the first round
    struct progress progress;
    struct convergence convergence; // only the migration's thread writes it
    uint64_t slowed_ns;             // when vCPUs or disks were first slowed; 0: never
};

extern const char *const source_phase_names[];
void source_set_phase(struct migration_source *s, enum phase phase);
// -errno and the reason if the migration was canceled or a time limit has passed; 0 otherwise.
int source_interruption(struct migration_source *s, struct error *err);

int source_send(struct migration_source *s, uint32_t type, const struct byte_writer *w,
                struct error *err);
// Reads the reason of a REFUSE, ABORT or NOT_STARTED.
void source_read_reason(const struct byte_writer *frame, char *out, size_t size);
// Receives the frame `wanted`. Any other frame is an error; a REFUSE contains the target's reason.
int source_expect(struct migration_source *s, uint32_t wanted, struct byte_writer *frame,
                  struct error *err);
// Connects and sends the HELLO of that role. `limit_ns` is for each step, and for later calls on
// the channel. A question is not interrupted by a cancel.
int source_open(struct migration_source *s, struct channel *channel, enum migrate_role role,
                unsigned index, uint64_t limit_ns, struct error *err);
// Whether the migration may open more data connections during its rounds.
bool source_may_add_streams(const struct migration_source *s);
// Opens such a connection for the sender of RAM (ram_sender_options.open_stream).
struct channel *source_add_stream(void *source, unsigned index);
// Opens the first connections and waits until the target is ready. Checks the disks as far as
// possible while the guest runs.
int source_prepare(struct migration_source *s, struct error *err);

// source_rounds.c: measures the link's round trip, and fails if that alone exceeds the downtime.
int source_check_latency(struct migration_source *s, struct error *err);
// Sends rounds until it is time for the switch.
int source_run_rounds(struct migration_source *s, struct error *err);
// Sends the set as one more round and empties it. `capped` false ignores the bandwidth limit.
int source_send_round(struct migration_source *s, bool capped, struct error *err);
int source_wait_round_done(struct migration_source *s, struct error *err);
// Says why the rounds haven't led to a switch, and which option would help. Returns -ETIMEDOUT.
int source_explain_failure(const struct migration_source *s, bool timed_out, struct error *err);
// source_status.c: tells the target the figures of the completed migration, if it can.
void source_send_result(struct migration_source *s);

// source_disks.c: what the target may use or get of a disk. Also sets the disk's probe lock. Main
// thread.
struct migrate_disk source_offer_disk(const struct migration_source *s, unsigned index);
// Checks that the target has the machine's disks, or wants copies. An error names the disk.
int source_check_disks(struct migration_source *s, struct error *err);
// source_difference.c: clears the dirty bits of the blocks that the target already has.
int source_find_difference(struct migration_source *s, struct error *err);
// Checks the remaining disks when the guest is frozen.
int source_check_frozen_disks(struct migration_source *s, struct error *err);
// How many disks that is. Each takes a round trip.
unsigned source_count_frozen_checks(const struct migration_source *s);
// source_changes.c: brings the target's maps of changes up to date.
int source_send_changes(struct migration_source *s, struct error *err);

// source_networks.c: finds the NICs of `user` networks. Main thread.
void source_networks_list(struct migration_source *s);
// Sends the frames that wait at the taps to the target, where the guest runs now. With `lingers`,
// continues until the network has learned that.
void source_networks_pass_frames(struct migration_source *s, bool lingers);
// Links the relays of `user` networks with those of the target.
void source_networks_link(struct migration_source *s);
// Tells the relays how the migration ended. Main thread.
void source_networks_settle(struct migration_source *s);
// Opens s->network, a connection that outlives the migration, and receives USER_STREAM_KEY_SIZE
// bytes as the key for its next TLS session. Call source_close_link() also after a failure.
int source_open_link(struct migration_source *s, enum migrate_role role, unsigned index,
                     uint8_t *key);
void source_close_link(struct migration_source *s);

// source_commands.c: links the hub of ferry-guest with that of the target.
int source_commands_link(struct migration_source *s, struct error *err);
// Drops the link unless the migration has succeeded. Main thread.
void source_commands_settle(struct migration_source *s);

// Passes the machine to the target; it is frozen, flushed and unlocked. 0 when it runs there.
// -EOWNERDEAD if the outcome is unknown: it stays paused. After any other failure it continues
// here.
int source_commit(struct migration_source *s, struct error *err);
