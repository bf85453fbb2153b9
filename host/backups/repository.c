#include "host/backups/repository.h"

#include <ctype.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/socket.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/path_links.h"
#include "base/ids.h"
#include "base/json_fields.h"
#include "base/text/hex.h"
#include "base/wait_ready.h"
#include "host/backups/backup_line.h"
#include "host/backups/backup_programs.h"
#include "host/backups/restic/session.h"
#include "host/backups/stale_locks.h"

enum {
    SILENCE_SECONDS = 180,
    POLL_MS = 200,
    LOCK_TRIES = 8,
    LOCK_DELAY_SECONDS = 4,
    ERRNO_LIMIT = 200
};

struct repository {
    struct backup_target target;
    struct backup_route route;
    const struct backup_observer *observer;
    int socket;
    struct restic_shared *shared;
    struct restic_request requests[RESTIC_SLOTS];
    uint32_t busy; // a bit for each slot whose answer is due
    bool has_index;
    struct error lost; // why the helper can no longer be used
};
_Static_assert(RESTIC_SLOTS == 32, "repository.busy has one bit for each slot");

// ---- requests ----

static int repository_lose(struct repository *repository, int code, const char *why,
                           struct error *err)
{
    error_set(err, code, "%s", why);
    if (code != EINTR)
        backup_route_explain(&repository->route, err);
    repository->lost = *err;
    return -code;
}

static int repository_await(struct repository *repository, struct error *err)
{
    const struct backup_observer *observer = repository->observer;
    unsigned activity = repository->shared->activity;
    if (repository->lost.code) {
        *err = repository->lost;
        return -err->code;
    }
    for (unsigned silent = 0; silent < SILENCE_SECONDS * 1000 / POLL_MS; silent++) {
        if (observer->is_cancelled && observer->is_cancelled(observer->opaque))
            return repository_lose(repository, EINTR, "interrupted", err);
        if (wait_ready(repository->socket, POLLIN,
                       clock_monotonic_ns() + POLL_MS * NSEC_PER_MSEC) != -ETIMEDOUT)
            return 0;
        if (activity != repository->shared->activity)
            silent = 0;
        activity = repository->shared->activity;
    }
    return repository_lose(repository, ETIMEDOUT, "the storage stopped responding", err);
}

// Waits for the next answer, and frees its slot. Returns the request's result.
static int repository_receive(struct repository *repository, struct restic_answer *answer,
                              struct error *err)
{
    *answer = (struct restic_answer){0};
    int r = repository_await(repository, err);
    if (r)
        return r;
    ssize_t length = recv(repository->socket, answer, sizeof(*answer), 0);
    if (length < 0) // the report of unread requests comes before the helper's last message
        length = recv(repository->socket, answer, sizeof(*answer), 0);
    if (length > 0 && length < (ssize_t)sizeof(*answer)) // why the helper can't start
        return repository_lose(repository, ENOEXEC, (const char *)answer, err);
    if (length <= 0 || answer->slot >= RESTIC_SLOTS || !(repository->busy >> answer->slot & 1) ||
        answer->code > ERRNO_LIMIT)
        return repository_lose(repository, ECANCELED, "the helper process exited unexpectedly",
                               err);
    repository->busy &= ~(1u << answer->slot);
    if (!answer->code)
        return 0;
    error_set(err, (int)answer->code, "%.*s", (int)sizeof(answer->message), answer->message);
    return backup_route_explain(&repository->route, err);
}

// Waits for all answers. Returns the first failure.
static int repository_drain(struct repository *repository, struct error *err)
{
    struct restic_answer answer;
    struct error later;
    if (repository->lost.code) {
        *err = repository->lost;
        return -err->code;
    }
    int first = 0;
    while (repository->busy && !repository->lost.code) {
        int r = repository_receive(repository, &answer, first ? &later : err);
        first = first ? first : r;
    }
    return first;
}

// Needs a free slot, to which it copies `data`. The next answer reports a failure.
static void repository_send(struct repository *repository, struct restic_request request,
                            const char *file, const void *data, size_t length)
{
    request.slot = (uint32_t)__builtin_ctz(~repository->busy);
    snprintf(request.file, sizeof(request.file), "%s", file);
    if (data)
        memcpy(repository->shared->text + (size_t)request.slot * RESTIC_BLOCK, data, length);
    repository->requests[request.slot] = request;
    repository->busy |= 1u << request.slot;
    if (send(repository->socket, &request, sizeof(request), MSG_NOSIGNAL) < 0)
        shutdown(repository->socket, SHUT_RDWR);
}

// `in` and `out` may be NULL.
static int repository_call(struct repository *repository, enum restic_operation operation,
                           const json_t *in, json_t **out, struct error *err)
{
    const struct restic_shared *shared = repository->shared;
    auto_free char *text = in ? json_dumps(in, JSON_COMPACT) : strdup("");
    if (!text)
        return error_set(err, ENOMEM, "out of memory");
    int r = repository_drain(repository, err);
    if (r)
        return r;
    repository_send(repository, (struct restic_request){.operation = operation}, "", text,
                    strlen(text) + 1);
    r = repository_drain(repository, err);
    if (!r && out) {
        *out = json_loadb(shared->text, strnlen(shared->text, sizeof(shared->text)), 0, NULL);
        if (!*out)
            r = repository_lose(repository, EPROTO, "invalid response from the helper", err);
    }
    return r;
}

// ---- opening ----

static int repository_start_helper(struct repository *repository, enum repository_use use,
                                   struct error *err)
{
    const struct backup_target *target = &repository->target;
    const bool is_directory = *target->location == '/';
    char resolved[PATH_MAX];
    if (is_directory && path_links_resolve(target->location, resolved, NULL, err) != 0)
        return -err->code;
    auto_close int directory =
        is_directory ? open(target->location, O_RDONLY | O_DIRECTORY | O_CLOEXEC) : -1;
    if (is_directory && directory < 0)
        return error_set_errno(err, errno, "cannot open repository '%s'", target->location);
    // Without the seal, the helper could make this process's accesses fault.
    auto_close int memory = memfd_create("blocks", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    void *shared = MAP_FAILED;
    if (memory >= 0 && ftruncate(memory, sizeof(struct restic_shared)) == 0 &&
        fcntl(memory, F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL) == 0)
        shared =
            mmap(NULL, sizeof(struct restic_shared), PROT_READ | PROT_WRITE, MAP_SHARED, memory, 0);
    if (shared == MAP_FAILED)
        return error_set_errno(err, errno, "cannot allocate backup buffers");
    repository->shared = shared;
    hex_parse(target->key, &repository->shared->derived, sizeof(struct restic_key));
    struct restic_arguments arguments = {.server = repository->route.server,
                                         .is_writer = use == REPOSITORY_WRITE};
    snprintf(arguments.password, sizeof(arguments.password), "%s", target->password);
    stale_locks_name_host(arguments.host);
    return restic_helper_start(&arguments, memory, directory, &repository->socket, err);
}

bool repository_remove_stale_locks(struct repository *repository)
{
    json_auto_t *locks = NULL;
    struct error ignored;
    bool has_removed = false;
    if (repository_call(repository, RESTIC_LOCKS, NULL, &locks, &ignored) != 0)
        return false;
    json_auto_t *stale = stale_locks_choose(repository->target.location, locks);
    for (size_t i = 0; i < json_array_size(stale); i++) {
        json_auto_t *lock = json_pack("{s:O}", "id", json_array_get(stale, i));
        has_removed |= repository_call(repository, RESTIC_UNLOCK, lock, NULL, &ignored) == 0;
    }
    return has_removed;
}

static int repository_lock(struct repository *repository, enum repository_use use,
                           struct error *err)
{
    struct error why = {0};
    int r = repository_call(repository, RESTIC_LOCK, NULL, NULL, &why);
    for (unsigned tries = 0; r == -EBUSY && tries < LOCK_TRIES; tries++) {
        if (tries == 1)
            backup_observer_note(repository->observer,
                                 "waiting for another process to unlock the repository");
        if (tries)
            clock_sleep_ns(LOCK_DELAY_SECONDS * NSEC_PER_SEC);
        else
            repository_remove_stale_locks(repository);
        r = repository_call(repository, RESTIC_LOCK, NULL, NULL, &why);
    }
    // A reader notices if data disappears, so it can do without a lock that can't be written.
    if (!r || (use == REPOSITORY_READ && r != -EBUSY))
        return 0;
    *err = why;
    return r;
}

int repository_open(struct repository **out, const struct backup_target *target,
                    enum repository_use use, const struct backup_observer *observer,
                    struct error *err)
{
    static const struct backup_observer silent;
    struct repository *repository = *out = malloc(sizeof(*repository));
    if (!repository)
        return error_set(err, ENOMEM, "out of memory");
    *repository = (struct repository){
        .target = *target, .observer = observer ? observer : &silent, .socket = -1};
    int r = backup_route_open(&repository->route, &repository->target, err);
    if (!r)
        r = repository_start_helper(repository, use, err);
    if (!r)
        r = repository_call(repository, RESTIC_OPEN, NULL, NULL, err);
    if (r == -ENOENT)
        return error_set(err, ENOENT, "repository '%s' not found", target->location);
    return r || use == REPOSITORY_LIST ? r : repository_lock(repository, use, err);
}

void repository_close(struct repository **pointer)
{
    enum { CLEANUP_SECONDS = 3 };
    struct repository *repository = *pointer;
    struct error ignored;
    if (!repository)
        return;
    if (repository->socket >= 0) {
        if (!repository->busy)
            repository_call(repository, RESTIC_CLOSE, NULL, NULL, &ignored);
        // The helper may still need rclone to remove its lock.
        shutdown(repository->socket, SHUT_WR);
        if (repository->busy)
            wait_ready(repository->socket, POLLRDHUP,
                       clock_monotonic_ns() + CLEANUP_SECONDS * NSEC_PER_SEC);
        close(repository->socket);
    }
    if (repository->shared)
        munmap(repository->shared, sizeof(*repository->shared));
    backup_route_close(&repository->route);
    free(repository);
    *pointer = NULL;
}

void repository_export_key(const struct repository *repository, char key[BACKUP_KEY_SIZE])
{
    hex_format(&repository->shared->derived, sizeof(struct restic_key), key);
}

// ---- reading ----

// Comes after the listing of backups: only then does the index have the blobs of all of them.
static int repository_load_index(struct repository *repository, struct error *err)
{
    json_auto_t *index = NULL;
    int r =
        repository->has_index ? 0 : repository_call(repository, RESTIC_INDEX, NULL, &index, err);
    repository->has_index = true;
    if (*json_field_text(index, "damage"))
        backup_observer_note(
            repository->observer,
            "the repository needs repair: %s. Run `restic rebuild-index`, then `restic check`",
            json_field_text(index, "damage"));
    return r;
}

uint64_t repository_estimate_restic_memory(struct repository *repository)
{
    enum { BYTES_FOR_BLOB = 1024, COPIES_OF_TREE = 16 }; // with Go's garbage
    json_auto_t *index = NULL;
    repository_call(repository, RESTIC_INDEX, NULL, &index, &(struct error){0});
    repository->has_index = true;
    return json_field_number(index, "blobs") * BYTES_FOR_BLOB +
           json_field_number(index, "largest_tree") * COPIES_OF_TREE;
}

// These return a new string, or NULL if the field is invalid.
static json_t *repository_check_id(const json_t *object, const char *name)
{
    const char *text = json_field_text(object, name);
    return strlen(text) == RESTIC_ID_TEXT_SIZE - 1 && !text[strspn(text, HEX_DIGITS)]
               ? json_string(text)
               : NULL;
}

static json_t *repository_check_name(const json_t *object) // NAME or TENANT/NAME
{
    const char *text = json_field_text(object, "machine"), *slash = strchrnul(text, '/');
    auto_free char *first = strndup(text, (size_t)(slash - text));
    return first && name_is_valid(first) && (!*slash || name_is_valid(slash + 1))
               ? json_string(text)
               : NULL;
}

static json_t *repository_check_line(const json_t *object)
{
    const char *text = json_field_text(object, "line");
    return backup_line_parse(text, &(struct backup_line){0}) ? json_string(text) : NULL;
}

static json_t *repository_check_host(const json_t *object)
{
    const char *text = json_field_text(object, "host");
    for (const char *c = text; *c; c++)
        if (!isalnum((unsigned char)*c) && *c != '.' && *c != '-')
            return NULL;
    return json_string(text);
}

static json_t *repository_check_summary(const json_t *entry)
{
    const uint64_t ns = json_field_number(entry, "time_ns");
    char time[RESTIC_TIME_SIZE], text[UUID_TEXT_SIZE];
    struct uuid uuid;
    if (!ns || uuid_parse(json_field_text(entry, "uuid"), &uuid) != 0)
        return NULL;
    return json_from_fields((const struct json_field[]){
        {"id", repository_check_id(entry, "id")},
        {"machine", repository_check_name(entry)},
        {"uuid", json_string(uuid_format(&uuid, text))},
        {"kind", json_string(strcmp(json_field_text(entry, "kind"), "cluster") == 0 ? "cluster"
                                                                                    : "machine")},
        {"time", json_string(restic_time_format(ns, time))},
        {"time_ns", json_integer((json_int_t)ns)},
        {"bytes", json_integer((json_int_t)json_field_number(entry, "bytes"))},
        {"line", repository_check_line(entry)},
        {"host", repository_check_host(entry)},
        {"tree", repository_check_id(entry, "tree")},
        {0},
    });
}

// Takes over `summary`. Returns 0, or -1 if it is NULL.
static int repository_insert_by_time(json_t *list, json_t *summary)
{
    size_t low = 0, high = json_array_size(list);
    while (low < high) {
        const size_t middle = (low + high) / 2;
        if (json_field_number(json_array_get(list, middle), "time_ns") >
            json_field_number(summary, "time_ns"))
            high = middle;
        else
            low = middle + 1;
    }
    return json_array_insert_new(list, low, summary);
}

int repository_list(struct repository *repository, const char *machine, json_t **list,
                    struct error *err)
{
    json_auto_t *filter = json_pack("{s:s*}", "machine", machine), *answer = NULL;
    const json_t *entry;
    size_t i;
    if (machine && !*json_field_text(filter, "machine"))
        return error_set(err, EINVAL, "invalid machine name '%s'", machine);
    int r = repository_call(repository, RESTIC_LIST, filter, &answer, err);
    if (r)
        return r;
    if (*json_field_text(answer, "damage"))
        r = error_set(err, EBADMSG, "%s", json_field_text(answer, "damage"));
    *list = json_array();
    json_array_foreach (json_object_get(answer, "snapshots"), i, entry)
        if (repository_insert_by_time(*list, repository_check_summary(entry)) != 0)
            r = error_set(err, EBADMSG, "file 'snapshots/%.64s' is invalid",
                          json_field_text(entry, "id"));
    return r ? backup_route_explain(&repository->route, err) : 0;
}

int repository_select(struct repository *repository, const json_t *summary, json_t **files,
                      struct error *err)
{
    const char *name;
    const json_t *file;
    int r = repository_load_index(repository, err);
    if (r)
        return r;
    r = repository_call(repository, RESTIC_SELECT, summary, files, err);
    if (r)
        return r;
    json_object_foreach (*files, name, file)
        if (!name_is_valid(name) || json_field_number(file, "size") > RESTIC_SIZE_LIMIT)
            return repository_lose(repository, EPROTO, "invalid response from the helper", err);
    return 0;
}

// With `damage`, a damaged block is skipped, and the first one is described there.
static int repository_read_blocks(struct repository *repository, const char *file, uint64_t size,
                                  repository_sink *sink, void *opaque, struct error *damage,
                                  struct error *err)
{
    const uint64_t count = restic_block_count(size), whole = size / RESTIC_BLOCK;
    uint64_t next = 0;
    int r = repository_drain(repository, err);
    while (!r && (next < count || repository->busy)) {
        struct restic_answer answer;
        while (next < count && ~repository->busy)
            repository_send(repository, (struct restic_request){RESTIC_GET, .block = next++}, file,
                            NULL, 0);
        r = repository_receive(repository, &answer, err);
        if (r == -EBADMSG && damage && !repository->lost.code) {
            if (!damage->code)
                *damage = *err;
            *err = (struct error){0};
            r = 0;
            continue;
        }
        if (r)
            break;
        const uint64_t block = repository->requests[answer.slot].block;
        r = sink(opaque, block * RESTIC_BLOCK,
                 answer.value ? NULL : repository->shared->slots[answer.slot],
                 restic_block_length(size, block), err);
        const uint64_t hole_end = answer.value < whole - block ? block + answer.value : whole;
        if (!r && hole_end > next) {
            r = sink(opaque, next * RESTIC_BLOCK, NULL, (hole_end - next) * RESTIC_BLOCK, err);
            next = hole_end;
        }
    }
    if (r == -EBADMSG) // the caller may continue without this file
        repository_drain(repository, &(struct error){0});
    return r;
}

int repository_read(struct repository *repository, const char *file, uint64_t size,
                    repository_sink *sink, void *opaque, struct error *err)
{
    return repository_read_blocks(repository, file, size, sink, opaque, NULL, err);
}

int repository_check(struct repository *repository, const char *file, uint64_t size,
                     repository_sink *sink, void *opaque, struct error *err)
{
    struct error damage = {0};
    int r = repository_read_blocks(repository, file, size, sink, opaque, &damage, err);
    if (r || !damage.code)
        return r;
    *err = damage;
    return -damage.code;
}

int repository_salvage(struct repository *repository, unsigned *removed, struct error *err)
{
    json_auto_t *answer = NULL;
    int r = repository_load_index(repository, err);
    if (!r)
        r = repository_call(repository, RESTIC_SALVAGE, NULL, &answer, err);
    *removed = (unsigned)json_field_number(answer, "removed");
    return r;
}

int repository_compare(struct repository *repository, const char *file, uint64_t offset,
                       const uint8_t *data, size_t length, struct error *err)
{
    struct restic_answer answer;
    int r = repository_drain(repository, err);
    if (r)
        return r;
    repository_send(repository,
                    (struct restic_request){RESTIC_COMPARE, .block = offset / RESTIC_BLOCK}, file,
                    data, length);
    r = repository_receive(repository, &answer, err);
    return r ? r : answer.value != 0;
}

// ---- writing ----

int repository_create(struct repository *repository, const char *file, uint64_t size, bool inherit,
                      struct error *err)
{
    int r = repository_load_index(repository, err);
    if (r)
        return r;
    r = repository_drain(repository, err);
    if (r)
        return r;
    repository_send(
        repository,
        (struct restic_request){inherit ? RESTIC_INHERIT : RESTIC_CREATE, .count = size}, file,
        NULL, 0);
    return repository_drain(repository, err);
}

// The helper's threads could finish two writes of a block in the wrong order.
static bool repository_must_wait(const struct repository *repository,
                                 const struct restic_request *request)
{
    for (unsigned slot = 0; slot < RESTIC_SLOTS; slot++) {
        const struct restic_request *other = &repository->requests[slot];
        if ((repository->busy >> slot & 1) && other->block < request->block + request->count &&
            request->block < other->block + other->count)
            return true;
    }
    return !~repository->busy;
}

int repository_write(struct repository *repository, const char *file, uint64_t offset,
                     const uint8_t *data, uint64_t length, struct error *err)
{
    for (uint64_t done = 0, part; done < length; done += part) {
        part = data ? restic_block_length(length, done / RESTIC_BLOCK) : length;
        const bool is_zero = !data || bytes_are_zero(data + done, part);
        const struct restic_request request = {is_zero ? RESTIC_ZERO : RESTIC_PUT,
                                               .block = (offset + done) / RESTIC_BLOCK,
                                               .count = restic_block_count(part)};
        struct restic_answer answer;
        while (repository_must_wait(repository, &request))
            if (repository_receive(repository, &answer, err))
                return -err->code;
        repository_send(repository, request, file, is_zero ? NULL : data + done, part);
    }
    return 0;
}

static json_t *repository_make_tags(const json_t *summary)
{
    static const char *const optional[] = {"line", "host"};
    json_t *tags = json_pack("[s+++]", "ferry-", json_field_text(summary, "kind"), "=",
                             json_field_text(summary, "uuid"));
    for (size_t i = 0; i < sizeof(optional) / sizeof(optional[0]); i++) {
        const char *value = json_field_text(summary, optional[i]);
        if (*value && json_array_append_new(tags, json_sprintf("ferry-%s=%s", optional[i], value)))
            json_decrefp(&tags);
    }
    return tags;
}

int repository_commit(struct repository *repository, json_t *summary, struct error *err)
{
    char time[RESTIC_TIME_SIZE];
    const char *uuid = json_field_text(summary, "uuid");
    restic_time_format(json_field_number(summary, "time_ns"), time);
    json_auto_t *answer = NULL;
    json_auto_t *snapshot = json_from_fields((const struct json_field[]){
        {"time", json_string(time)},
        // `restic forget` groups by host and paths, so it keeps machines of the same name apart.
        {"paths", json_pack("[s+]", "ferry:", uuid)},
        {"hostname", repository_check_name(summary)},
        {"username", json_string("ferry")},
        {"tags", repository_make_tags(summary)},
        {"program_version", json_string("ferry " FERRY_VERSION)},
        {"summary", json_pack("{s:O}", "total_bytes_processed", json_object_get(summary, "bytes"))},
        {0},
    });
    if (!snapshot)
        return error_set(err, EINVAL, "invalid machine name '%s'",
                         json_field_text(summary, "machine"));
    int r = repository_call(repository, RESTIC_COMMIT, snapshot, &answer, err);
    if (!r && json_object_update_new(
                  summary, json_pack("{s:o, s:s, s:I}", "id", repository_check_id(answer, "id"),
                                     "time", time, "added_bytes",
                                     (json_int_t)json_field_number(answer, "added_bytes"))))
        r = repository_lose(repository, EPROTO, "invalid response from the helper", err);
    return r;
}
