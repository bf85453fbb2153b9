#include "host/backups/restic/lock.h"

#include <stdlib.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/json_fields.h"

struct lock_search {
    const struct restic_id *own;
    bool has_own;
    struct error conflict;
};

static int lock_examine(void *opaque, const struct restic_id *id, struct byte_reader *text)
{
    struct lock_search *search = opaque;
    json_auto_t *lock = json_loadb((const char *)text->data, text->length, 0, NULL);
    search->has_own |= restic_id_compare(id, search->own) == 0;
    if (json_is_true(json_object_get(lock, "exclusive")))
        error_set(&search->conflict, EBUSY,
                  "it has been locked by process %u on host '%.64s' since %.19s, "
                  "probably for a prune or "
                  "check. " RESTIC_LOCK_ADVICE,
                  (unsigned)json_field_number(lock, "pid"), json_field_text(lock, "hostname"),
                  json_field_text(lock, "time"));
    return 0;
}

// A lock that can't be read may be just arriving. Its writer will see this process's lock.
static int lock_search(struct lock_search *search, struct restic_session *session,
                       struct error *err)
{
    const struct restic_visit visit = {"locks", RESTIC_SMALL_FILE_LIMIT, lock_examine, search,
                                       .damage = &(struct error){0}};
    return restic_session_visit(session, NULL, &visit, err);
}

static int lock_write(const struct restic_lock *lock, struct restic_session *session,
                      struct restic_id *id, struct error *err)
{
    char now[RESTIC_TIME_SIZE];
    json_auto_t *object = json_pack(
        "{s:s, s:b, s:s, s:s, s:i}", "time", restic_time_format(clock_realtime_ns(), now),
        "exclusive", false, "hostname", lock->host, "username", "ferry", "pid", (int)getpid());
    return restic_session_save_json(session, "locks", object, id, err);
}

static void lock_discard(struct restic_session *session, const struct restic_id *id)
{
    session->storage.ops->discard(&session->storage, "locks", id, &(struct error){0});
}

// Each side writes its lock before it reads the others. So at least one sees the conflict.
int restic_lock_take(struct restic_lock *lock, struct restic_session *session, struct error *err)
{
    struct lock_search search = {.own = &lock->id};
    pthread_mutex_lock(&lock->mutex);
    int r = lock_write(lock, session, &lock->id, err);
    if (!r) {
        r = lock_search(&search, session, err);
        if (!r && !search.has_own) // then the list may be missing an exclusive lock, too
            r = error_set(err, EIO, "the newly created lock isn't visible on the storage");
        if (!r && search.conflict.code)
            r = error_set(err, EBUSY, "%s", search.conflict.message);
        if (r)
            lock_discard(session, &lock->id);
    }
    lock->is_held = !r;
    pthread_mutex_unlock(&lock->mutex);
    return r;
}

static int lock_replace(struct restic_lock *lock, struct restic_session *session, struct error *err)
{
    const struct restic_id old = lock->id;
    struct lock_search search = {.own = &old};
    struct restic_id next;
    int r = lock_write(lock, session, &next, err);
    if (r)
        return r;
    r = lock_search(&search, session, err);
    if (!r && search.has_own)
        lock->id = next;
    else if (!r)
        lock->is_held = false;
    lock_discard(session, !r && search.has_own ? &old : &next);
    return r;
}

int restic_lock_renew(struct restic_lock *lock, struct restic_session *session, struct error *err)
{
    pthread_mutex_lock(&lock->mutex);
    int r = lock->is_held ? lock_replace(lock, session, err) : 0;
    if (!lock->is_held)
        r = error_set(err, ENOLCK,
                      "this backup's lock was removed, so the new data may "
                      "have been pruned. Run the "
                      "backup again");
    pthread_mutex_unlock(&lock->mutex);
    return r;
}

void restic_lock_release(struct restic_lock *lock, struct restic_session *session)
{
    pthread_mutex_lock(&lock->mutex);
    if (lock->is_held)
        lock_discard(session, &lock->id);
    lock->is_held = false;
    pthread_mutex_unlock(&lock->mutex);
}

static int lock_describe(void *locks, const struct restic_id *id, struct byte_reader *text)
{
    char name[RESTIC_ID_TEXT_SIZE];
    json_auto_t *lock = json_loadb((const char *)text->data, text->length, 0, NULL);
    json_object_set_new(locks, restic_id_format(id, name),
                        json_pack("{s:s, s:I}", "hostname", json_field_text(lock, "hostname"),
                                  "pid", (json_int_t)json_field_number(lock, "pid")));
    return 0;
}

int restic_lock_list(struct restic_session *session, json_t *locks, struct error *err)
{
    const struct restic_visit visit = {"locks", RESTIC_SMALL_FILE_LIMIT, lock_describe, locks,
                                       .damage = &(struct error){0}};
    struct restic_folder files = {0};
    char name[RESTIC_ID_TEXT_SIZE];
    int r = session->storage.ops->list(&session->storage, "locks", &files, err);
    for (size_t i = 0; i < files.count; i++)
        json_object_set_new(locks, restic_id_format(&files.entries[i].id, name), json_object());
    if (!r)
        r = restic_session_visit(session, &files, &visit, err);
    free(files.entries);
    return r;
}
