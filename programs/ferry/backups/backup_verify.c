// ferry backup verify
#include <string.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "host/machines/machine_log.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/access/agent_access.h"
#include "programs/ferry/backups/backups.h"
#include "programs/ferry/kill.h"

enum { POLL_MS = 250, BOOT_SECONDS = 300, EXPECT_LIMIT = 200 };

struct boot_trial {
    const struct backup_options *options;
    const struct backup_observer *observer;
    struct runtime_dir dir;
    char name[NAME_LIMIT + 1];
    const char *text; // to find on the console
    bool has_text;
    char tail[EXPECT_LIMIT + 1]; // the end of the console's output, with spaces before it
};

static int trial_search_console(void *opaque, const char *bytes, size_t length)
{
    struct boot_trial *trial = opaque;
    const size_t wanted = strlen(trial->text);
    for (size_t i = 0; i < length; i++) {
        memmove(trial->tail, trial->tail + 1, EXPECT_LIMIT - 1);
        trial->tail[EXPECT_LIMIT - 1] = (char)((uint8_t)bytes[i] < ' ' ? ' ' : bytes[i]);
        trial->has_text |= memcmp(trial->tail + EXPECT_LIMIT - wanted, trial->text, wanted) == 0;
    }
    return 0;
}

static bool trial_has_booted(struct boot_trial *trial)
{
    const struct machine_log_request request = {
        .tail = UINT64_MAX, .print = trial_search_console, .opaque = trial};
    json_auto_t *state = NULL;
    struct error ignored;
    memset(trial->tail, ' ', EXPECT_LIMIT);
    machine_log_read(&trial->dir, trial->name, &request, &ignored);
    if (trial->has_text || trial->options->expect)
        return trial->has_text;
    machine_client_call(&trial->dir, trial->name, "query", &state, &ignored);
    return json_is_true(json_object_get(state, "guest_program")) ||
           agent_link_call(&trial->options->common, trial->name, "guest-ping", NULL,
                           AGENT_ANSWER_MS, NULL, &ignored) == 0;
}

static int trial_make_temporary(struct machine_config *config, void *opaque, struct error *err)
{
    config->temporary = true;
    return 0;
}

static int trial_await_boot(struct boot_trial *trial, struct error *err)
{
    // Schedules leave temporary machines out. If the copy had started as one, its console's output
    // would disappear with its end.
    auto_config struct machine_config config = {0};
    if (saved_machine_edit(trial->options->common.runtime_dir, trial->name, &config,
                           trial_make_temporary, NULL, err))
        return -err->code;
    const uint64_t deadline = clock_monotonic_ns() + trial->options->timeout_ns;
    for (;;) {
        const bool has_stopped = machine_client_await_end(&trial->dir, trial->name, POLL_MS);
        if (trial_has_booted(trial))
            return 0;
        if (trial->observer->is_cancelled(trial->observer->opaque))
            return error_set(err, EINTR, "interrupted");
        if (has_stopped || clock_monotonic_ns() > deadline)
            return error_set(
                err, ETIMEDOUT,
                "the backup is intact but may not be bootable: %s before the guest printed '%s' "
                "or started its agent.%s The console output ended with \"%s\"",
                has_stopped ? "the machine stopped" : "the test timed out (see --timeout)",
                trial->text,
                trial->options->expect ? "" : " To wait for different text, use --expect.",
                trial->tail + strspn(trial->tail, " "));
    }
}

// Starts the restored copy, and removes it in any case.
static int trial_run(struct boot_trial *trial, struct error *err)
{
    const char *runtime_dir = trial->options->common.runtime_dir;
    // The timeout ends the copy if this command is killed.
    const struct start_request request = {.runtime_dir = runtime_dir,
                                          .timeout_ns = trial->options->timeout_ns +
                                                        BOOT_SECONDS * NSEC_PER_SEC};
    struct error why = {0};
    int r = machine_spawn_saved(trial->name, &request, &why) == STATUS_OK
                ? trial_await_boot(trial, err)
                : error_set(err, EIO, "the backup is intact, but the machine failed to start: %s",
                            why.message);
    kill_machine(&trial->dir, trial->name, &why);
    if (saved_machine_remove_whole(&trial->dir, runtime_dir, trial->name, &why))
        backup_observer_note(trial->observer, "failed to remove test machine '%s': %s", trial->name,
                             why.message);
    return r;
}

static int backups_verify_boot(const struct backup_options *o, struct backup *backup,
                               struct error *err)
{
    struct boot_trial trial = {o, &backup->observer, .text = o->expect ? o->expect : "login:"};
    struct backup_restore restore = {o->common.runtime_dir, trial.name, .is_trial = true};
    snprintf(trial.name, sizeof(trial.name), "verify-%.8s", json_field_text(backup->summary, "id"));
    int r = runtime_dir_open(&trial.dir, restore.runtime_dir, err);
    if (r)
        return r;
    r = backup_restore_machine(backup, &restore, err);
    if (r == -EEXIST)
        error_set(err, EEXIST,
                  "another boot test of this backup is running or was interrupted. If it was "
                  "interrupted, clean up with `ferry kill` and `ferry rm %s`",
                  trial.name);
    if (!r) {
        backup_observer_note(trial.observer, "booting the backup as '%s' without networking",
                             trial.name);
        r = trial_run(&trial, err);
    }
    runtime_dir_close(&trial.dir);
    return r;
}

static int backups_verify(const struct subcommand *command, void *values, struct error *err)
{
    const struct backup_options *o = values;
    struct backup_target target;
    if (o->expect && (!*o->expect || strlen(o->expect) > EXPECT_LIMIT))
        return options_usage_error(command, "--expect must be 1 to %d characters long",
                                   EXPECT_LIMIT);
    int r = backups_find_source(o, false, &target, err);
    if (r)
        return r;
    auto_display struct backup_display display;
    backup_display_begin(&display, IMAGE_STEP_COMPARE);
    auto_backup struct backup backup;
    r = backups_open(o, false, &target, &display, &backup, err);
    if (!r)
        r = o->boot ? backups_verify_boot(o, &backup, err) : backup_verify(&backup, err);
    if (r == -EBADMSG && o->boot && backup.record) // the restore has stopped at the first damage
        backup_verify(&backup, &(struct error){0});
    if (r) {
        backups_record_damage(o, &target, &backup, err);
        return r;
    }
    image_progress_end(&display.progress);
    json_object_set_new(backup.summary, "state", json_string(o->boot ? "booted" : "intact"));
    backups_print(backup.summary, o->boot ? "is intact and bootable" : "is intact",
                  o->common.format);
    return STATUS_OK;
}

static const struct option_spec options[] = {
    BACKUP_OPTION_FROM,
    BACKUP_OPTION_AT,
    BACKUP_OPTION_PASSWORD,
    FLAG_OPTION("boot", struct backup_options, boot,
                "Also boot a temporary copy with no network and wait for it to come up"),
    TEXT_OPTION("expect", "TEXT", struct backup_options, expect,
                "Console text to wait for (default: a login prompt or a guest agent response)",
                .needs = "boot"),
    TIMEOUT_OPTION("timeout", "TIME", struct backup_options, timeout_ns,
                   "Time to wait for the guest (default: 5m)", .needs = "boot"),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};
const struct subcommand backup_verify_command = {
    .name = "backup verify",
    .arguments = "NAME",
    .summary = "Verify an entire backup against its checksums",
    .details = "--boot requires enough space in the data directory for the machine's disks.",
    .examples = "# Verify the latest backup\n"
                "ferry backup verify web\n"
                "# Also check that it boots\n"
                "ferry backup verify web --boot\n",
    .options = options,
    OPTION_VALUES(struct backup_options, .timeout_ns = BOOT_SECONDS * NSEC_PER_SEC),
    .act = backups_verify,
};
