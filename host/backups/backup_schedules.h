// The schedules of a host without a cluster, and what it knows about its machines' backups.
//
//   DIR/.backup-schedules/schedules.json   an array of {"machine", "location", "every_ms",
//                                          "offset_ms", "zone", "keep", "slow_guest"}
//                        /UUID.json        a machine's histories, by location (backup_times.h). The
//                                          UUID of zeroes has those of removing old backups
//
// DIR and `runtime_dir` are as in host/machines/saved_machine.h. The "machine" "" stands for all
// machines that have no schedule of their own for the location.
//
// Functions with `err` return 0, or -errno with a message.
#pragma once

#include "base/ids.h"
#include "host/backups/backup_times.h"

// The caller owns *schedules, which is empty if there are none.
int backup_schedules_read(const char *runtime_dir, json_t **schedules, struct error *err);
// Adds or replaces the schedule for this machine and location. If `schedule` is NULL, removes it,
// or fails with -ENOENT. With `has_timer`, the first schedule installs the timer. The removal of
// the last schedule removes the timer.
int backup_schedules_change(const char *runtime_dir, const char *machine, const char *location,
                            json_t *schedule, bool has_timer, struct error *err);
// Removes the schedules of a machine that no longer exists. Returns how many there were, or -errno.
int backup_schedules_drop(const char *runtime_dir, const char *machine, struct error *err);
// Whether a member of `schedules` is the one that applies to the machine, for its location.
bool backup_schedule_covers(const json_t *schedules, const json_t *schedule, const char *machine);
// Returns a descriptor that holds the right to run the schedules, or -errno with a message.
int backup_schedules_lock_run(const char *runtime_dir, struct error *err);

// Whether any machine may have histories.
bool backup_histories_exist(const char *runtime_dir);
// Returns a machine's histories, or NULL if it has none.
json_t *backup_histories_read(const char *runtime_dir, const struct uuid *machine);
// Records the good backup with this summary, or if that is NULL, a failure with this reason.
int backup_histories_add(const char *runtime_dir, const struct uuid *machine, const char *location,
                         const json_t *summary, const char *failure, struct error *err);
// Records that a backup in this repository is damaged.
int backup_histories_add_damage(const char *runtime_dir, const struct uuid *machine,
                                const char *location, const char *reason, struct error *err);

// ---- backup_timer.c ----

// Writes and enables a systemd timer that calls `ferry backup schedule run` every five minutes. It
// is a unit of the system for root, and otherwise one of the user. After a failure, no new file is
// left.
int backup_timer_install(const char *runtime_dir, struct error *err);
// Does nothing if there is no timer.
int backup_timer_remove(const char *runtime_dir, struct error *err);
