// The source of a migration: sends a running machine to a target, and stops it here once it runs
// there.
//
// States. Before COMMIT each of them may fail; then the machine continues here as before.
//
//   connecting -> preparing -> rounds -> frozen -> committing -> completed
//                                                      |
//                                                      '--> in doubt
//
// In doubt, the link is lost and the target does not answer. The machine stays paused until a user
// or the arbiter decides.
//
// Threads: call the functions on the machine's main thread. A thread of its own drives the
// migration and calls into the main thread to access the machine. The control socket answers all
// the time.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "base/error.h"
#include "migrate/arbiter.h"
#include "migrate/channel.h"
#include "migrate/protocol.h"
#include "vmm/machine.h"

struct migration_source;

// What happens to the disks. AUTO: the target uses those that it reaches too, and gets copies of
// other files, if it takes them.
enum migrate_disks { MIGRATE_DISKS_AUTO, MIGRATE_DISKS_SHARED, MIGRATE_DISKS_COPY };
extern const char *const migrate_disks_names[]; // by value; ends with NULL

struct migration_params {
    struct channel_address target;
    char new_name[NAME_LIMIT + 1];  // the machine's name on the target, for messages; may be ""
    char token[MIGRATE_TOKEN_SIZE]; // "" for none
    uint64_t downtime_aim_ns;       // see convergence.h
    uint64_t downtime_limit_ns;     // no switch starts that is expected to take longer
    uint64_t timeout_ns;            // 0 = none
    uint64_t stall_timeout_ns;      // for rounds that don't get smaller; 0 = none
    enum migrate_disks disks;
    bool force_on_timeout;       // at the timeout, switch anyway instead of canceling
    uint64_t bandwidth;          // bytes a second; 0 = no cap
    unsigned streams;            // 1 to MIGRATE_STREAMS_LIMIT
    bool adapts_streams;         // open more of them while that raises the rate
    unsigned throttle_limit;     // thousandths of a vCPU's time that throttling may take; 0 = none
    struct tls_credentials *tls; // for a tls:// target
    int connector;  // opens the connections (base/net/connector.h); -1: the source does it itself
    int snapshots;  // the helper that sends the snapshots (snapshot_carrier.h); 0: none
    int commands;   // the helper that forwards the clients of ferry-guest; 0: none
    int boot_files; // the helper that opens the current kernel and initrd; 0: none
    char *command, *moves_command;     // for the configuration; may be NULL
    uint64_t saved_cpus, saved_memory; // as in struct migrate_description
    char tls_peer[80];  // the certificate that the target must have (tls_subject_is()); "" = any
    char tls_name[256]; // the host whose certificate the target must have; "" = any of the CA
    bool has_id;        // the caller has chosen the migration's id; otherwise one is generated
    uint8_t id[MIGRATE_ID_SIZE];
};

enum migration_outcome {
    MIGRATION_OUTCOME_STAYED, // COMMIT was never sent, or the target refused it
    MIGRATION_OUTCOME_LEFT,
    MIGRATION_OUTCOME_UNKNOWN,
};

// Keeps the durable record of where the machine is. Either function may be NULL.
struct migration_recorder {
    // Called on the migration's thread before the final pause, while the guest is still running. An
    // error, with a message, fails the migration. `copied_disks` has a bit for each disk that the
    // target doesn't share.
    int (*switching)(void *opaque, const struct migration_params *params, unsigned copied_disks,
                     struct error *err);
    // Called exactly once on the main thread, before any client can act on the outcome, and even if
    // the machine was killed in the meantime.
    void (*settled)(void *opaque, const struct migration_params *params,
                    enum migration_outcome outcome);
    void *opaque;
};

struct migration_listener {
    // The migration has finished, and migration_source_free() may be called.
    void (*done)(void *opaque, int result, const struct error *err);
    // For a managed machine: asks the arbiter. Called again until migration_source_decide()
    // answers. On the main thread. Returns false if the question has certainly reached nobody.
    bool (*ask)(void *opaque, enum arbiter_question question);
    void *opaque;
    struct migration_recorder recorder;
};

// Closes the descriptors and frees params->tls and the strings.
void migration_params_free(struct migration_params *params);

// Starts a migration of a machine that is running or paused. Takes over what
// migration_params_free() frees, also on failure.
int migration_source_start(struct migration_source **source, struct machine *machine,
                           uv_loop_t *loop, const struct migration_params *params,
                           const struct migration_listener *listener, struct error *err);
// Cancels the migration. -EBUSY once COMMIT is being sent.
int migration_source_cancel(struct migration_source *source, struct error *err);
// The machine has stopped or lost its lease. Cancels the migration and no longer waits for the
// arbiter.
void migration_source_abandon(struct migration_source *source);
// Passes on the arbiter's answer.
void migration_source_decide(struct migration_source *source, enum arbiter_question question,
                             enum arbiter_decision decision);
const uint8_t *migration_source_id(const struct migration_source *source);
// A new object with phase, round, bytes, rates and an estimate (docs/reference/control.md,
// migrate.status).
json_t *migration_source_status(struct migration_source *source);
// Call it after `done`, or at the end of the machine: then it cancels and waits. NULL is allowed.
void migration_source_free(struct migration_source *source);
