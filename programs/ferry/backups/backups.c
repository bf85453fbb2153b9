#include "programs/ferry/backups/backups.h"

#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/process/terminal.h"
#include "host/backups/backup_schedules.h"
#include "host/machines/host_path.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/backups/in_cluster.h"
#include "programs/ferry/text/output.h"

enum { FIRST_PROGRESS_MS = 1000, PROGRESS_MS = 200, CLEANUP_SECONDS = 30 };

int backups_option_at(void *options, const char *text, struct error *err)
{
    ((struct backup_options *)options)->at = text;
    return backup_check_at(text, err);
}

int backups_option_keep(void *options, const char *text, struct error *err)
{
    ((struct backup_options *)options)->keep = text;
    return backup_check_keep(text, err);
}

// ---- output ----

static void backup_display_progress(void *opaque, const char *what, uint64_t done, uint64_t total)
{
    struct backup_display *display = opaque;
    const uint64_t now = clock_monotonic_ns();
    if (strcmp(display->what, what) != 0) {
        snprintf(display->what, sizeof(display->what), "%s", what);
        image_progress_end(&display->progress);
        image_progress_begin(&display->progress);
        display->progress.step = display->step;
        display->progress.begin = now;
        display->next_ns = now + FIRST_PROGRESS_MS * NSEC_PER_MSEC;
    }
    if (now < display->next_ns && (done < total || !display->progress.line.is_shown))
        return;
    display->next_ns = now + PROGRESS_MS * NSEC_PER_MSEC;
    image_progress_show(&(struct image_progress){display->step, what, .done = done, .total = total},
                        &display->progress);
}

static void backup_display_note(void *display, const char *text)
{
    image_progress_note(text, &((struct backup_display *)display)->progress);
}

static const int end_signals[BACKUP_END_SIGNALS] = {SIGINT, SIGTERM, SIGHUP};
static volatile sig_atomic_t caught_signal;

// The cleanup may hang on dead storage. Then a second signal, or the alarm, terminates the process.
static void backup_display_catch(int number)
{
    caught_signal = number;
    alarm(CLEANUP_SECONDS);
}

static bool backup_display_is_cancelled(void *opaque)
{
    return caught_signal != 0;
}

void backup_display_begin(struct backup_display *display, enum image_step step)
{
    const struct sigaction action = {.sa_handler = backup_display_catch,
                                     .sa_flags = SA_RESTART | SA_RESETHAND};
    *display = (struct backup_display){.observer = {backup_display_progress, backup_display_note,
                                                    backup_display_is_cancelled, display},
                                       .step = step};
    for (unsigned i = 0; i < BACKUP_END_SIGNALS; i++) {
        sigaction(end_signals[i], NULL, &display->actions[i]);
        if (display->actions[i].sa_handler != SIG_IGN) // as with nohup
            sigaction(end_signals[i], &action, NULL);
    }
}

void backup_display_end(struct backup_display *display)
{
    image_progress_end(&display->progress);
    fflush(stdout);
    for (unsigned i = 0; i < BACKUP_END_SIGNALS; i++)
        sigaction(end_signals[i], &display->actions[i], NULL);
    if (caught_signal)
        raise(caught_signal);
}

void backups_print(const json_t *summary, const char *outcome, int format)
{
    const time_t seconds = (time_t)(output_number_of(summary, "time_ns") / NSEC_PER_SEC);
    char date[32];
    struct tm parts;
    strftime(date, sizeof(date), "%F %T", localtime_r(&seconds, &parts));
    if (format == OUTPUT_JSON)
        output_json_line(summary);
    else
        printf("%s: backup %.8s (%s) %s\n", output_text_of(summary, "machine"),
               output_text_of(summary, "id"), date, outcome);
    fflush(stdout);
}

// ---- repositories ----

int backups_find_target(const struct backup_options *o, const char *location,
                        struct backup_target *target, struct error *err)
{
    int r = backup_target_parse(target, location, err);
    if (!r)
        r = backup_target_find_secrets(target, o->common.runtime_dir, o->password_file, err);
    if (!r && !*target->password)
        backups_cluster_find_secrets(&o->common, target);
    if (r || *target->password || !terminal_is_ours(STDIN_FILENO) ||
        backup_target_try(target, &(struct error){0}) != -ENOKEY)
        return r;
    const char *typed = getpass("Repository password: ");
    return backup_target_set_password(target, typed ? typed : "", err);
}

int backups_prepare_target(const struct backup_options *o, struct backup_target *target,
                           struct error *err)
{
    char created[PATH_MAX];
    int r = backups_find_target(o, o->location, target, err);
    if (!r)
        r = host_path_check_private(target->location, o->common.runtime_dir, NULL, err);
    if (r)
        return r;
    r = backup_target_prepare(target, o->common.runtime_dir, created, err);
    if (r)
        return r;
    if (*created)
        fprintf(
            stderr,
            "Created encrypted repository %s. The password is stored in\n"
            "  %s\n"
            "Keep a copy of this file on another computer. You can't restore backups without it.\n",
            target->location, created);
    return 0;
}

const char *backups_find_uuid(const char *runtime_dir, const char *name, char text[UUID_TEXT_SIZE])
{
    auto_config struct machine_config config = {0};
    if (saved_machine_read(runtime_dir, name, &config, &(struct error){0}))
        return NULL;
    return uuid_format(&config.uuid, text);
}

struct backup_choice backups_choose(const struct backup_options *o, bool takes_namesake,
                                    char text[UUID_TEXT_SIZE])
{
    const char *name = o->common.arguments[0];
    const char *uuid = backups_find_uuid(o->common.runtime_dir, name, text);
    if (!uuid)
        uuid = backups_cluster_find_uuid(&o->common, name, text);
    return (struct backup_choice){name, o->at, uuid, .takes_namesake = takes_namesake};
}

int backups_open(const struct backup_options *o, bool takes_namesake,
                 const struct backup_target *target, const struct backup_display *display,
                 struct backup *backup, struct error *err)
{
    char text[UUID_TEXT_SIZE];
    struct backup_choice choice = backups_choose(o, takes_namesake, text);
    choice.observer = display->observer;
    int r = backup_open_choice(backup, target, &choice, err);
    const char *chosen = json_field_text(backup->summary, "uuid");
    if (!r && choice.uuid && strcmp(choice.uuid, chosen) != 0)
        backup_observer_note(&display->observer,
                             "this backup belongs to a different machine (%s), not the local '%s'",
                             chosen, choice.machine);
    return r;
}

void backups_record_damage(const struct backup_options *o, const struct backup_target *target,
                           const struct backup *backup, const struct error *failure)
{
    const char *text = json_field_text(backup->summary, "uuid");
    struct uuid uuid;
    if (failure->code != EBADMSG || uuid_parse(text, &uuid) != 0)
        return;
    json_auto_t *histories = backup_histories_read(o->common.runtime_dir, &uuid);
    if (json_object_get(histories, target->location))
        backup_histories_add_damage(o->common.runtime_dir, &uuid, target->location,
                                    failure->message, &(struct error){0});
    backups_cluster_record_damage(&o->common, text, target->location, failure->message);
}
