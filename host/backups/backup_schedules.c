#include "host/backups/backup_schedules.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/data_dir.h"
#include "base/files/json_file.h"
#include "base/files/replace_file.h"
#include "base/json_fields.h"
#include "host/machines/saved_machine.h"

#define SCHEDULES_FILE "schedules.json"
enum { HISTORIES_NAME_SIZE = UUID_TEXT_SIZE + 8 };

// Returns the directory or -errno. With `for_change`, the directory is created, and locked.
static int backup_schedules_open(const char *runtime_dir, bool for_change, struct error *err)
{
    char root[PATH_MAX], path[PATH_MAX + 32];
    int r = saved_machine_root(runtime_dir, root, err);
    if (r)
        return r;
    snprintf(path, sizeof(path), "%s/.backup-schedules", root);
    r = for_change ? data_dir_create(path) : 0;
    int directory = r ? -1 : open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (directory < 0)
        return error_set_errno(err, r ? -r : errno, "cannot open '%s'", path);
    if (for_change)
        flock(directory, LOCK_EX); // NFS can't lock directories
    return directory;
}

static int backup_schedules_save(int directory, const char *name, const json_t *document,
                                 struct error *err)
{
    auto_free char *text = json_dumps(document, JSON_INDENT(2));
    int r = text ? replace_file(directory, name, text, 0600) : -ENOMEM;
    return r ? error_set_errno(err, -r, "cannot write machines/.backup-schedules/%s", name) : 0;
}

int backup_schedules_read(const char *runtime_dir, json_t **schedules, struct error *err)
{
    struct error why = {0};
    auto_close int directory = backup_schedules_open(runtime_dir, false, &why);
    auto_close int fd =
        directory < 0 ? -1 : openat(directory, SCHEDULES_FILE, O_RDONLY | O_CLOEXEC);
    if (fd < 0 && directory >= 0)
        error_set_errno(&why, errno, SCHEDULES_FILE);
    if (why.code == ENOENT)
        *schedules = json_array();
    else if (fd < 0)
        *schedules = NULL;
    else
        *schedules = json_file_read(fd, 0, NULL);
    if (json_is_array(*schedules))
        return 0;
    return error_set(err, why.code ? why.code : EBADMSG, "cannot read the backup schedules: %s",
                     why.code ? why.message
                              : "machines/.backup-schedules/" SCHEDULES_FILE
                                " is corrupt. Delete the file and recreate the schedules");
}

// Returns the schedule's index, or the array's size.
static size_t backup_schedules_find(const json_t *schedules, const char *machine,
                                    const char *location)
{
    const json_t *schedule;
    size_t i;
    json_array_foreach (schedules, i, schedule) {
        if (strcmp(json_field_text(schedule, "machine"), machine) == 0 &&
            strcmp(json_field_text(schedule, "location"), location) == 0)
            break;
    }
    return i;
}

int backup_schedules_change(const char *runtime_dir, const char *machine, const char *location,
                            json_t *schedule, bool has_timer, struct error *err)
{
    json_auto_t *schedules = NULL;
    auto_close int directory = backup_schedules_open(runtime_dir, true, err);
    if (directory < 0 || backup_schedules_read(runtime_dir, &schedules, err))
        return -err->code;
    if (json_array_remove(schedules, backup_schedules_find(schedules, machine, location)) &&
        !schedule)
        return error_set(err, ENOENT,
                         "schedule not found. To list schedules, run: ferry backup schedule ls");
    if (schedule && json_array_append(schedules, schedule))
        return error_set(err, ENOMEM, "out of memory");
    int r = 0;
    if (!json_array_size(schedules))
        r = backup_timer_remove(runtime_dir, err);
    else if (has_timer)
        r = backup_timer_install(runtime_dir, err);
    return r ? r : backup_schedules_save(directory, SCHEDULES_FILE, schedules, err);
}

int backup_schedules_drop(const char *runtime_dir, const char *machine, struct error *err)
{
    json_auto_t *schedules = NULL;
    const json_t *schedule;
    size_t i;
    int count = 0;
    if (backup_schedules_read(runtime_dir, &schedules, err))
        return -err->code;
    json_array_foreach (schedules, i, schedule) {
        if (strcmp(json_field_text(schedule, "machine"), machine) != 0)
            continue;
        if (backup_schedules_change(runtime_dir, machine, json_field_text(schedule, "location"),
                                    NULL, false, err))
            return -err->code;
        count++;
    }
    return count;
}

bool backup_schedule_covers(const json_t *schedules, const json_t *schedule, const char *machine)
{
    const json_t *own =
        json_array_get(schedules, backup_schedules_find(schedules, machine,
                                                        json_field_text(schedule, "location")));
    return own ? own == schedule : !json_field_text(schedule, "machine")[0];
}

int backup_schedules_lock_run(const char *runtime_dir, struct error *err)
{
    auto_close int directory = backup_schedules_open(runtime_dir, true, err);
    if (directory < 0)
        return directory;
    int fd = openat(directory, "run.lock", O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot create the backup schedule lock");
    if (flock(fd, LOCK_EX | LOCK_NB) == 0)
        return fd;
    close(fd);
    return error_set(err, EBUSY, "scheduled backups are already running");
}

static const char *backup_histories_name(const struct uuid *machine, char out[HISTORIES_NAME_SIZE])
{
    return strcat(uuid_format(machine, out), ".json");
}

bool backup_histories_exist(const char *runtime_dir)
{
    auto_close int directory = backup_schedules_open(runtime_dir, false, &(struct error){0});
    return directory >= 0;
}

json_t *backup_histories_read(const char *runtime_dir, const struct uuid *machine)
{
    char name[HISTORIES_NAME_SIZE];
    auto_close int directory = backup_schedules_open(runtime_dir, false, &(struct error){0});
    auto_close int fd = directory < 0 ? -1
                                      : openat(directory, backup_histories_name(machine, name),
                                               O_RDONLY | O_CLOEXEC);
    return fd < 0 ? NULL : json_file_read(fd, 0, NULL);
}

int backup_histories_add(const char *runtime_dir, const struct uuid *machine, const char *location,
                         const json_t *summary, const char *failure, struct error *err)
{
    char name[HISTORIES_NAME_SIZE];
    auto_close int directory = backup_schedules_open(runtime_dir, true, err);
    if (directory < 0)
        return directory;
    json_auto_t *histories = json_object();
    json_object_update_new(histories, backup_histories_read(runtime_dir, machine));
    const uint64_t now_ms = clock_realtime_ns() / NSEC_PER_MSEC;
    // A backup that has inherited a date in the future would look fresh, and be due, all the time.
    if (summary)
        backup_history_add_success(
            histories, location, MIN(json_field_number(summary, "time_ns") / NSEC_PER_MSEC, now_ms),
            json_field_text(summary, "id"));
    else
        backup_history_add_failure(histories, location, now_ms, failure);
    return backup_schedules_save(directory, backup_histories_name(machine, name), histories, err);
}

int backup_histories_add_damage(const char *runtime_dir, const struct uuid *machine,
                                const char *location, const char *reason, struct error *err)
{
    char name[HISTORIES_NAME_SIZE];
    auto_close int directory = backup_schedules_open(runtime_dir, true, err);
    if (directory < 0)
        return directory;
    json_auto_t *histories = json_object();
    json_object_update_new(histories, backup_histories_read(runtime_dir, machine));
    backup_history_add_damage(histories, location, reason);
    return backup_schedules_save(directory, backup_histories_name(machine, name), histories, err);
}
