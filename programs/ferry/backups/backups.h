// What the commands of `ferry backup` share. Functions return 0, or -errno with a message.
#pragma once

#include <signal.h>

#include "host/backups/backup_restore.h"
#include "programs/ferry/options.h"
#include "programs/ferry/text/image_progress.h"

struct backup_options {
    struct common_options common;
    const char *location, *password_file, *keep, *at;
    // ferry backup
    int freeze; // enum freeze_choice
    bool full, slow_guest, is_declared_real;
    uint64_t buffer;
    // ferry backup restore
    struct backup_restore restore;
    const char *disk, *output, *pool, *tenant, *host;
    bool start, use_spare_capacity, all, yes;
    // ferry backup verify
    bool boot;
    const char *expect;
    uint64_t timeout_ns;
};

#define BACKUP_OPTION_PASSWORD                                                                     \
    TEXT_OPTION("password-file", "FILE", struct backup_options, password_file,                     \
                "Read the repository password from FILE (default: this host's saved password, "    \
                "RESTIC_PASSWORD_FILE or RESTIC_PASSWORD)")
#define BACKUP_OPTION_FROM                                                                         \
    TEXT_OPTION("from", "DIR|URL", struct backup_options, location,                                \
                "Repository to use (default: any this host has backed up to)")
#define BACKUP_OPTION_AT                                                                           \
    CALL_OPTION("at", "DATE|ID", backups_option_at,                                                \
                "Select a backup by ID, or the latest as of a date such as 2026-12-20 or "         \
                "'2026-12-20 14:30' (default: latest)")
int backups_option_at(void *options, const char *text, struct error *err);
int backups_option_keep(void *options, const char *text, struct error *err);

extern const struct subcommand backup_ls_command, backup_prune_command, backup_restore_command,
    backup_verify_command, backup_inspect_command;

enum { BACKUP_END_SIGNALS = 3 };
// Shows progress and notes on standard error. Meanwhile, SIGINT, SIGTERM and SIGHUP only cancel the
// operation, so that it can clean up. They terminate the process in backup_display_end().
struct backup_display {
    struct backup_observer observer; // its `opaque` is this struct
    struct image_progress_display progress;
    enum image_step step;
    char what[2 * NAME_LIMIT + 2];
    uint64_t next_ns;
    struct sigaction actions[BACKUP_END_SIGNALS]; // from before
};
#define auto_display __attribute__((cleanup(backup_display_end)))
void backup_display_begin(struct backup_display *display, enum image_step step);
void backup_display_end(struct backup_display *display);

// Finds the secrets for a location. Asks on the terminal for a password that is missing.
int backups_find_target(const struct backup_options *o, const char *location,
                        struct backup_target *target, struct error *err);
// The same for --to. Creates a missing repository, and then tells the user about its password.
int backups_prepare_target(const struct backup_options *o, struct backup_target *target,
                           struct error *err);
// The same for --from, or else for the known repository that has the machine's newest backup.
// `takes_namesake` is as in struct backup_choice.
int backups_find_source(const struct backup_options *o, bool takes_namesake,
                        struct backup_target *target, struct error *err);
// Opens the backup that the argument and --at mean. Close it even after a failure.
int backups_open(const struct backup_options *o, bool takes_namesake,
                 const struct backup_target *target, const struct backup_display *display,
                 struct backup *backup, struct error *err);
// Returns what the argument and --at mean. The result may point to `text`.
struct backup_choice backups_choose(const struct backup_options *o, bool takes_namesake,
                                    char text[UUID_TEXT_SIZE]);
// If `failure` is about damage in the backup, records that for `ferry ps` and for schedules.
void backups_record_damage(const struct backup_options *o, const struct backup_target *target,
                           const struct backup *backup, const struct error *failure);
// Writes the UUID of this host's machine. Returns NULL if there is none, or else `text`.
const char *backups_find_uuid(const char *runtime_dir, const char *name, char text[UUID_TEXT_SIZE]);

// Runs a group whose first command needs no word: `ferry backup NAME` is `ferry backup create
// NAME`.
int backups_run_group(const struct subcommand *command, int argc, char **argv);
// Fails if this host has no such machine.
int backups_check_machine(const char *runtime_dir, const char *name, struct error *err);
// Backs up a machine of this host, and records the time for `ferry ps`. The caller owns *summary.
// With --keep, the object `rules` gets the machine's rule for backup_remove_old().
int backups_make_here(const struct backup_options *o, const struct backup_target *target,
                      const char *name, json_t **summary, json_t *rules, struct error *err);
// Removes the schedules of a machine that this host no longer has, and says so.
int backups_drop_schedules(const char *runtime_dir, const char *name, struct error *err);
void backups_print_made(const json_t *summary, int format);
// Prints "NAME: backup ID of DATE " and `outcome`, or the summary as JSON.
void backups_print(const json_t *summary, const char *outcome, int format);
