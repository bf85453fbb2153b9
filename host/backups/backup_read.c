// Finds backups, and reads their files.
#include <sys/param.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/file_range.h"
#include "base/json_fields.h"
#include "base/text/hex.h"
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
                           "'%s' is neither a date such as 2026-12-20 or '2026-12-20 14:30', nor "
                           "the ID of a backup",
                           at);
}

json_t *backup_choose(const json_t *list, const char *at, const char *uuid)
{
    const uint64_t limit = backup_parse_time(at);
    json_t *newest[2] = {0}, *summary; // of other machines, and of that with the UUID
    size_t i;
    json_array_foreach (list, i, summary) {
        const uint64_t time = json_field_number(summary, "time_ns");
        const bool matches = backup_is_id(at)
                                 ? strncmp(json_field_text(summary, "id"), at, strlen(at)) == 0
                                 : time <= limit;
        json_t **best = &newest[uuid && strcmp(json_field_text(summary, "uuid"), uuid) == 0];
        if (matches && time >= json_field_number(*best, "time_ns"))
            *best = summary;
    }
    return newest[1] ? newest[1] : newest[0];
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
        return error_set(err, EBADMSG, "the backup's " BACKUP_RECORD_FILE " is missing or damaged");
    if (version != BACKUP_RECORD_VERSION)
        return error_set(
            err, EBADMSG,
            "the backup has version %llu, and this ferry reads version %d: use a newer ferry",
            version, BACKUP_RECORD_VERSION);
    backup->record = json_incref(record);
    return 0;
}

int backup_select(struct backup *backup, json_t *summary, struct error *err)
{
    json_auto_t *files = NULL;
    const json_t *file;
    const char *name;
    backup->summary = json_incref(summary);
    backup->files = json_object();
    backup->complete = json_object();
    int r = repository_select(backup->repository, summary, &files, err);
    if (r)
        return r;
    json_object_foreach (files, name, file) {
        if (json_object_set_new(backup->files, name,
                                json_integer((json_int_t)json_field_number(file, "size"))) ||
            !json_set_change(backup->complete, name,
                             json_is_true(json_object_get(file, "complete"))))
            return error_set(err, ENOMEM, "out of memory");
    }
    return strcmp(json_field_text(summary, "kind"), "machine") == 0
               ? backup_read_record(backup, err)
               : 0;
}

int backup_open_choice(struct backup *backup, const struct backup_target *target,
                       const struct backup_choice *choice, struct error *err)
{
    const char *at = choice->at;
    struct error why = {0};
    *backup = (struct backup){.observer = choice->observer};
    int r = backup_check_at(at, err);
    if (r ||
        (r = repository_open(&backup->repository, target, REPOSITORY_READ, &backup->observer, err)))
        return r;
    r = repository_list(backup->repository, choice->machine, &backup->list, &why);
    json_t *summary = backup_choose(backup->list, at, choice->uuid);
    if (r && !(summary && backup_is_id(at)))
        return error_set(
            err, -r, "%s%s", why.message,
            summary ? ", and may be the backup that you want. Choose another one by its ID (--at)"
                    : "");
    if (!summary)
        return error_set(err, ENOENT, "'%s' has no backup of '%s'%s%s (see `ferry backup ls`)",
                         target->location, choice->machine,
                         !at                ? ""
                         : backup_is_id(at) ? " with the ID "
                                            : " up to ",
                         at ? at : "");
    return backup_select(backup, summary, err);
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
    json_decref(backup->summary);
    json_decref(backup->files);
    json_decref(backup->complete);
    json_decref(backup->record);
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
    return r ? error_set_errno(err, -r, "restoring %s", out->file) : 0;
}

int backup_check_file(const struct backup *backup, const char *file, struct error *err)
{
    const char *id = json_field_text(backup->summary, "id");
    if (!json_object_get(backup->files, file))
        return error_set(err, ENOENT, "the backup %.8s has no %s", id, file);
    if (!json_object_get(backup->complete, file))
        return error_set(err, EBADMSG,
                         "the backup %.8s is damaged, because blocks of %s are missing: run "
                         "`restic check`, or choose another backup (--at)",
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
        r = error_set_errno(err, errno, "restoring %s", file);
    if (r)
        return r;
    r = repository_read(backup->repository, file, out.size, backup_write_part, &out, err);
    if (r == -EBADMSG)
        return error_prefix(err, "reading %s of the backup %.8s", file,
                            json_field_text(backup->summary, "id"));
    return r || fd < 0 || fsync(fd) == 0 ? r : error_set_errno(err, errno, "restoring %s", file);
}
