// Shared by the files of a migration's target: from the HELLO to the machine's configuration
// (target_handshake.c), disks (target_disks.c), and the rest (target.c).
#pragma once

#include <pthread.h>
#include <stdatomic.h>

#include "base/clock.h"
#include "base/loop_call.h"
#include "migrate/arbiter.h"
#include "migrate/ram/ram_receiver.h"
#include "migrate/result.h"
#include "migrate/snapshot_carrier.h"
#include "migrate/target.h"
#include "vmm/machine_clock.h"

#define FINAL_MESSAGE_LIMIT (2 * NSEC_PER_SEC)  // for a last frame on control after the end
#define PROGRESS_INTERVAL   (5 * NSEC_PER_SEC)  // between signs that data still arrives
#define SILENCE_LIMIT       (30 * NSEC_PER_SEC) // of the source, before the attempt fails

// Authenticated connections of this attempt: data and questions.
enum { ACCEPTED_LIMIT = 2 * MIGRATE_STREAMS_LIMIT };
struct accepted {
    struct channel channel;
    struct migrate_hello hello;
};

// How the attempt ended, for questions. Decided once.
enum outcome { OUTCOME_OPEN, OUTCOME_STARTED, OUTCOME_NOT_STARTED };

struct migration_target {
    struct migration_target_params params;
    int listen_fd; // for data connections and questions of this attempt
    bool owns_listen_fd;
    bool has_second_port; // the control connection came to another port
    // Once the machine is built, a thread accepts connections and passes on the authenticated ones.
    struct acceptor *acceptor;
    pthread_t acceptor_thread;
    bool acceptor_started;
    int accepted_fd, acceptor_stop_fd; // eventfds
    pthread_mutex_t accepted_lock;     // guards the next two
    struct accepted accepted[ACCEPTED_LIMIT];
    unsigned accepted_count;
    struct channel control;
    struct migrate_hello hello;
    struct migrate_description description;
    int image_fds[2];
    struct disk_receiver disks;
    bool receives_disks;
    int snapshots; // the helper that receives them; 0: none
    bool has_received_snapshots;

    struct machine *machine;
    struct migration_target_listener listener;
    struct loop_call *main;
    pthread_t thread;
    bool thread_started;
    atomic_bool ending, finished;
    uv_loop_t *loop;

    struct channel data[MIGRATE_STREAMS_LIMIT];
    struct ram_receiver *receiver;
    uint64_t pong_ns; // when the last PONG was sent; 0 for a source that doesn't know that frame
    pthread_mutex_t
        send_lock; // guards sending on control: ROUND_DONE comes from a receiver's thread
    pthread_mutex_t err_lock; // guards the next four
    struct error ram_err;
    uint32_t confirmed_round; // the last one whose ROUND_DONE was sent
    bool has_result;
    struct migration_result result;
    pthread_cond_t round_finished; // by ROUND_DONE or a failure
    uint64_t accepted_ns;          // when the source connected
    struct machine_gap gap;        // how long the guest's clock has been stopped
    bool loaded;                   // LOADED may have been sent: the source may come to be in doubt
    bool source_notified;          // the source knows how the attempt ended
    struct arbiter arbiter;
    bool undecided;       // LOADED was sent, and only COMMIT or the arbiter decides what follows
    bool asked;           // in that time a source that had lost its connection asked
    uint64_t answered_ns; // when the last question was answered; 0 = never
    uint64_t start_by_ns; // CLOCK_BOOTTIME
    enum outcome outcome;
    struct error err;
};

// Sends on the control connection; 0 or -errno.
int target_send(struct migration_target *t, uint32_t type, const struct byte_writer *w);
// Sends a frame with a text. A failure shows on the connection itself.
void target_send_text(struct channel *channel, uint32_t type, const char *text);
// Describes the error `code` of an exchange with the source, and returns it.
int target_source_error(int code, struct error *err);
// target_result.c: records this side's own figures. The source's RESULT replaces them.
void target_measure_result(struct migration_target *t, bool running);
void target_take_result(struct migration_target *t, const struct byte_writer *frame);
// target_disks.c: answers a frame about disks that arrived before the expected frame.
int target_answer_of_disks(struct migration_target *t, uint32_t type,
                           const struct byte_writer *frame, struct error *err);
// Receives the snapshots, after their first frame.
int target_receive_snapshots(struct migration_target *t, struct error *err);
// The disks that are copied here, one bit for each.
unsigned target_new_disks(const struct migration_target *t);
// target_networks.c: passes a connection to the relay of a NIC or to the hub of ferry-guest, and
// closes `channel`.
void target_networks_link(struct migration_target *t, struct channel *channel,
                          const struct migrate_hello *hello);
// Gives the contents of NET_FRAMES to the guest.
void target_networks_take_frames(struct migration_target *t, const struct byte_writer *message);
