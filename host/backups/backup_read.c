// Finds backups, and reads their files.
#include <sys/param.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/file_range.h"
#include "base/json_fields.h"
#include "base/text/hex.h"
#include "base/text/text_list.h"
#include "host/backups/backup.h"
#include "host/backups/repository.h"
#include "host/backups/restic/session.h"

enum { SHORTEST_ID = 6, PAGE = 4096 };

char *backup_disk_file(unsigned number, char name[BACKUP_FILE_SIZE])
{
    snprintf(name, BACKUP_FILE_SIZE, "disk%u.raw", number);
    return name;
}

int backup_list(const struct backup_target *target, const char *machine, json_t **list,
                struct error *err)
{
    auto_repository struct repository *repository = NULL;
    *list = NULL;
    int r = repository_open(&repository, target, REPOSITORY_LIST, NULL, err);
    return r ? r : repository_list(repository, machine, list, err);
}

// ---- choosing one ----

static bool backup_is_id(const char *at)
{
    return at && strlen(at) >= SHORTEST_ID && !at[strspn(at, HEX_DIGITS)];
}

// Returns the last nanosecond of the day, minute or second that `at` names, or 0.
static uint64_t backup_parse_time(const char *at)
{
    static const char *const formats[] = {"%F", "%F %R", "%FT%R", "%F %T", "%FT%T"};
    if (!at || strcmp(at, "latest") == 0)
        return UINT64_MAX;
    for (size_t i = 0; i < sizeof(formats) / sizeof(formats[0]); i++) {
        struct tm parts = {.tm_hour = 23, .tm_min = 59, .tm_sec = 59, .tm_isdst = -1};
        const char *end = strptime(at, formats[i], &parts);
        const int day = parts.tm_mday;
        const time_t seconds = end && !*end ? mktime(&parts) : 0;
        if (seconds > 0 && parts.tm_mday == day)
            return seconds > UINT32_MAX ? UINT64_MAX : (uint64_t)(seconds + 1) * NSEC_PER_SEC - 1;
    }
    const uint64_t exact = restic_time_parse(at);
    return exact && !strchr(at, '.') ? exact + NSEC_PER_SEC - 1 : exact;
}

int backup_check_at(const char *at, struct error *err)
{
    return backup_is_id(at) || backup_parse_time(at)
               ? 0
               : error_set(err, EINVAL,
                           "invalid value '%s': expected a backup ID or a date such as 2026-12-20 "
                           "or '2026-12-20 14:30'",
                           at);
}

static bool backup_fits(const json_t *summary, const char *at, uint64_t limit)
{
    return backup_is_id(at) ? strncmp(json_field_text(summary, "id"), at, strlen(at)) == 0
                            : json_field_number(summary, "time_ns") <= limit;
}

json_t *backup_choose(const json_t *list, const char *at, const char *uuid)
{
    const uint64_t limit = backup_parse_time(at);
    json_t *newest = NULL, *summary;
    size_t i;
    json_array_foreach (list, i, summary) {
        if ((!uuid || strcmp(json_field_text(summary, "uuid"), uuid) == 0) &&
            backup_fits(summary, at, limit) && backup_is_as_new(summary, newest))
            newest = summary;
    }
    return newest;
}

static int backup_refuse_choice(const struct backup_choice *choice, const char *location,
                                struct error *err)
{
    const char *joint = backup_is_id(choice->at) ? " with ID " : " taken on or before ";
    return error_refuse(
        err, "invalid-params", ENOENT,
        "cannot find a backup of '%s'%s%s%s%s (see `ferry backup ls`). If the machine was "
        "renamed, try its previous name",
        choice->machine, choice->at ? joint : "", choice->at ? choice->at : "",
        *location ? " in " : "", location);
}

// `namesakes` has the last summary of each UUID.
static int backup_refuse_name(json_t *namesakes, const char *name, struct error *err)
{
    char list[300] = "";
    const char *uuid;
    const json_t *last;
    json_object_foreach (namesakes, uuid, last) {
        const char *host = json_field_text(last, "host");
        if (strlen(list) < sizeof(list) / 2) // so that no entry is cut off
            text_list_add(list, sizeof(list), " or ", "%s (last backup %.10s%s%s)", uuid,
                          json_field_text(last, "time"), *host ? ", from " : "", host);
    }
    if (json_object_size(namesakes) == 1)
        return error_set(err, ENOTUNIQ,
                         "these backups are from a different machine that was also named '%s'. To "
                         "use them, specify that machine's UUID: %s",
                         name, list);
    return error_set(err, ENOTUNIQ,
                     "several machines named '%s' have backups (see `ferry backup ls --wide`). "
                     "Specify one by UUID, such as %s",
                     name, list);
}

int backup_resolve(const json_t *list, const struct backup_choice *choice,
                   char uuid[UUID_TEXT_SIZE], struct error *err)
{
    const bool has_id = backup_is_id(choice->at);
    json_auto_t *namesakes = json_object();
    json_t *summary;
    size_t i;
    json_array_foreach (list, i, summary) {
        const char *one = json_field_text(summary, "uuid");
        const bool is_meant = strcmp(one, choice->uuid ? choice->uuid : choice->machine) == 0;
        if (has_id && !backup_fits(summary, choice->at, 0))
            continue;
        if (is_meant) {
            snprintf(uuid, UUID_TEXT_SIZE, "%s", one);
            return 0;
        }
        if (strcmp(json_field_text(summary, "machine"), choice->machine) == 0)
            json_object_set(namesakes, one, summary);
    }
    if (!json_object_size(namesakes))
        return backup_refuse_choice(choice, "", err);
    if (json_object_size(namesakes) > 1 || (choice->uuid && !choice->takes_namesake && !has_id))
        return backup_refuse_name(namesakes, choice->machine, err);
    snprintf(uuid, UUID_TEXT_SIZE, "%s", json_object_iter_key(json_object_iter(namesakes)));
    return 0;
}

static int backup_copy_to_memory(void *text, uint64_t offset, const uint8_t *data, uint64_t length,
                                 struct error *err)
{
    if (data)
        memcpy((char *)text + offset, data, length);
    return 0;
}

static int backup_read_record(struct backup *backup, struct error *err)
{
    const uint64_t size = json_field_number(backup->files, BACKUP_RECORD_FILE);
    auto_free char *text = size <= BACKUP_RECORD_LIMIT ? calloc(1, size + 1) : NULL;
    int r = text ? repository_read(backup->repository, BACKUP_RECORD_FILE, size,
                                   backup_copy_to_memory, text, err)
                 : 0;
    if (r)
        return r;
    json_auto_t *record = text ? json_loads(text, 0, NULL) : NULL;
    const unsigned long long version = json_field_number(record, "version");
    if (!version)
        return error_set(err, EBADMSG, "the backup's " BACKUP_RECORD_FILE " is missing or corrupt");
    if (version != BACKUP_RECORD_VERSION)
        return error_set(err, EBADMSG,
                         "unsupported backup format version %llu (expected %d). Upgrade ferry",
                         version, BACKUP_RECORD_VERSION);
    backup->record = json_incref(record);
    return 0;
}

static void backup_unselect(struct backup *backup)
{
    json_decrefp(&backup->summary);
    json_decrefp(&backup->files);
    json_decrefp(&backup->used);
    json_decrefp(&backup->record);
}

int backup_select(struct backup *backup, json_t *summary, struct error *err)
{
    json_auto_t *files = NULL;
    const json_t *file;
    const char *name;
    backup_unselect(backup);
    backup->summary = json_incref(summary);
    backup->files = json_object();
    backup->used = json_object();
    int r = repository_select(backup->repository, summary, &files, err);
    if (r)
        return r;
    json_object_foreach (files, name, file) {
        if (json_object_set_new(backup->files, name,
                                json_integer((json_int_t)json_field_number(file, "size"))) ||
            (json_is_true(json_object_get(file, "complete")) &&
             json_object_set(backup->used, name, json_object_get(file, "used"))))
            return error_set(err, ENOMEM, "out of memory");
    }
    return strcmp(json_field_text(summary, "kind"), "machine") == 0
               ? backup_read_record(backup, err)
               : 0;
}

// Replaces backup->list. A snapshot that can't be read is only noted in `damage`.
static int backup_reload_list(struct backup *backup, const char *machine, struct error *damage,
                              struct error *err)
{
    struct error why = {0};
    json_decrefp(&backup->list);
    int r = repository_list(backup->repository, machine, &backup->list, &why);
    if (r)
        *(r == -EBADMSG ? damage : err) = why;
    return r == -EBADMSG ? 0 : r;
}

// Lists all backups of the chosen machine, also those under its other names.
static int backup_list_choice(struct backup *backup, const struct backup_choice *choice,
                              struct error *damage, struct error *err)
{
    const char *first = choice->uuid ? choice->uuid : choice->machine;
    char uuid[UUID_TEXT_SIZE];
    int r = backup_reload_list(backup, first, damage, err);
    if (r || (backup_resolve(backup->list, choice, uuid, &(struct error){0}) == 0 &&
              strcmp(uuid, first) == 0))
        return r;
    if (choice->uuid)
        r = backup_reload_list(backup, choice->machine, damage, err);
    if (!r)
        r = backup_resolve(backup->list, choice, uuid, err);
    return r ? r : backup_reload_list(backup, uuid, damage, err);
}

int backup_open_choice(struct backup *backup, const struct backup_target *target,
                       const struct backup_choice *choice, struct error *err)
{
    struct error damage = {0};
    *backup = (struct backup){.observer = choice->observer};
    int r = backup_check_at(choice->at, err);
    if (r)
        return r;
    r = repository_open(&backup->repository, target, REPOSITORY_READ, &backup->observer, err);
    if (r)
        return r;
    r = backup_list_choice(backup, choice, &damage, err);
    json_t *summary = r ? NULL : backup_choose(backup->list, choice->at, NULL);
    if (damage.code && !(summary && backup_is_id(choice->at)))
        return error_set(err, damage.code, "%s%s", damage.message,
                         summary ? ", so ferry can't tell which backup to use. Select one with "
                                   "--at ID, or move the file out of the repository"
                                 : "");
    if (r ? r == -ENOENT && error_is(err, "invalid-params") : !summary)
        return backup_refuse_choice(choice, target->location, err);
    return r ? r : backup_select(backup, summary, err);
}

int backup_open(struct backup *backup, const struct backup_target *target, const char *machine,
                const char *at, struct error *err)
{
    return backup_open_choice(backup, target, &(struct backup_choice){.machine = machine, .at = at},
                              err);
}

void backup_close(struct backup *backup)
{
    repository_close(&backup->repository);
    json_decref(backup->list);
    backup_unselect(backup);
    *backup = (struct backup){0};
}

// ---- files ----

struct backup_output {
    const struct backup_observer *observer;
    const char *file;
    int fd;
    bool has_holes; // it reads as zeroes where nothing is written
    uint64_t done, size;
};

static int backup_write_sparse(int fd, const uint8_t *data, size_t length, uint64_t offset)
{
    int r = 0;
    for (size_t begin = 0, end; begin < length && !r; begin = end + PAGE) {
        for (end = begin; end < length && !bytes_are_zero(data + end, MIN(PAGE, length - end));)
            end += PAGE;
        r = file_range_write(fd, data + begin, MIN(end, length) - begin, offset + begin);
    }
    return r;
}

static int backup_write_part(void *opaque, uint64_t offset, const uint8_t *data, uint64_t length,
                             struct error *err)
{
    struct backup_output *out = opaque;
    int r = 0;
    if (out->has_holes)
        r = data ? backup_write_sparse(out->fd, data, length, offset) : 0;
    else if (out->fd >= 0)
        r = data ? file_range_write(out->fd, data, length, offset)
                 : file_range_zero(out->fd, length, offset);
    out->done += length;
    if (out->observer->progress)
        out->observer->progress(out->observer->opaque, out->file, out->done, out->size);
    return r ? error_set_errno(err, -r, "cannot restore %s", out->file) : 0;
}

const char *backup_find_omission(const json_t *record, const char *what)
{
    const json_t *entry = json_list_find(json_object_get(record, "omitted"), "what", what);
    return entry ? json_field_text(entry, "reason") : NULL;
}

int backup_check_file(const struct backup *backup, const char *file, struct error *err)
{
    const char *id = json_field_text(backup->summary, "id");
    if (!json_object_get(backup->files, file))
        return error_set(err, ENOENT, "backup %.8s doesn't contain %s", id, file);
    if (!json_object_get(backup->used, file))
        return error_set(
            err, EBADMSG,
            "backup %.8s is corrupt: %s has missing blocks. Select another backup with --at, or "
            "try `restic rebuild-index`. If the machine is intact, back it up again",
            id, file);
    return 0;
}

int backup_extract(struct backup *backup, const char *file, int fd, struct error *err)
{
    struct stat st;
    struct backup_output out = {.observer = &backup->observer,
                                .file = file,
                                .fd = fd,
                                .has_holes = fd >= 0 && fstat(fd, &st) == 0 && S_ISREG(st.st_mode),
                                .size = json_field_number(backup->files, file)};
    int r = backup_check_file(backup, file, err);
    if (!r && out.has_holes && ftruncate(fd, (off_t)out.size) != 0)
        r = error_set_errno(err, errno, "cannot restore %s", file);
    if (r && (fd >= 0 || r != -EBADMSG))
        return r;
    r = (fd < 0 ? repository_check : repository_read)(backup->repository, file, out.size,
                                                      backup_write_part, &out, err);
    if (!r)
        r = backup_check_file(backup, file, err);
    if (r == -EBADMSG)
        return error_prefix(err, "cannot read %s from backup %.8s", file,
                            json_field_text(backup->summary, "id"));
    return r || fd < 0 || fsync(fd) == 0 ? r
                                         : error_set_errno(err, errno, "cannot restore %s", file);
}
