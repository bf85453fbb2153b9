// What agent.c, agent_migration.c and agent_replica.c share. All of it is pure code, as agent.h
// describes.
#pragma once

#include "cluster/agent/agent.h"

// The arguments of agent_machine_step().
struct step {
    const struct agent_self *self;
    const struct record_view *view;
    const struct machine_entry *entry;
    const struct owner_record *owner;
    const struct local_view *local;
    struct agent_machine *machine;
    uint64_t now;
    struct change *change;
};

// ---- agent.c ----

// Whether the machine needs a process.
bool agent_should_run(const struct machine_entry *entry);
// Whether the machine's current guest is still wanted, which it isn't during a restart.
bool agent_guest_may_go_on(const struct machine_entry *entry);
// This host shuts down, so its machines stop here and start elsewhere.
bool agent_host_is_stopping(const struct step *s);
// Starts a change, and returns the new owner record. The change is refused if the record has
// changed, or if this incarnation is over.
struct owner_record *agent_change_owner(struct step *s);
// Clears the migration. Its other host may still have a copy of the machine, so that host is listed
// for cleanup.
void agent_forget_migration(const struct step *s, struct owner_record *owner);
// Ends a step that has filled in its change.
enum agent_action agent_commit(struct step *s);

// ---- agent_migration.c ----

// Whether a migration to this incarnation of the host is under way.
bool agent_is_target(const struct agent_self *self, const struct owner_record *owner);
enum agent_action agent_commit_migration(struct step *s, enum migration_stage stage);
// The step of a migration's source, whose process is alive.
enum agent_action agent_step_source(struct step *s);
// The step of a host for which agent_is_target() holds.
enum agent_action agent_step_target(struct step *s);

// ---- agent_replica.c ----

// Lifts or restores the deadline of a running process (deadline.h). A replicated machine has a
// deadline exactly while its replica is up to date.
enum agent_action agent_step_deadline(struct step *s);
// Whether the replica can pause the guest, or the record assumes that it can.
bool agent_replica_limits_process(const struct step *s);
// The holder's step for a machine for which agent_replica_needs_last_update() holds.
enum agent_action agent_step_stopped_replica(struct step *s);
// Whether this host has lost a disk of an exact replica that the holder can send again.
bool agent_replica_is_damaged(const struct step *s);
// Records that the replica is behind, which makes the holder update it.
enum agent_action agent_lapse_replica(struct step *s);
// Makes this host the holder, in the change that starts the machine from its replica.
void agent_take_over_replica(const struct step *s, struct owner_record *owner);
