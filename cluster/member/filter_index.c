#include "cluster/member/filter_index.h"

#include <string.h>

#include "base/json_fields.h"
#include "cluster/records/records.h"

// Without this limit and RECORD_NAMES_MAX, a client host could make the index far larger than the
// store. Each filter checks the records that exceed them.
enum { INDEX_NAMES_MAX = 1 << 17 };

static bool version_has(const struct mvcc_version *version, const char *text)
{
    return version && version->value && memmem(version->value, version->length, text, strlen(text));
}

bool stored_record_names(const struct mvcc_version *version, const char *host)
{
    char quoted[NAME_LIMIT + 3] = "\"";
    stpcpy(stpcpy(quoted + 1, host), "\"");
    return version_has(version, quoted);
}

bool stored_owner_is_switching(const struct mvcc_version *owner)
{
    return version_has(owner, "\"switching\"");
}

bool stored_host_is_client(const struct mvcc_version *host)
{
    return version_has(host, "\"client\":true");
}

// A candidate is a valid name between two quotes that isn't the name of a field.
bool stored_record_next_name(const struct mvcc_version *version, size_t *at,
                             char name[NAME_LIMIT + 1])
{
    if (!version || !version->value)
        return false;
    const uint8_t *end = version->value + version->length, *close;
    const uint8_t *open = memchr(version->value + *at, '"', version->length - *at);
    for (; open && (close = memchr(open + 1, '"', (size_t)(end - open - 1))); open = close) {
        size_t length = (size_t)(close - open - 1);
        if (length > NAME_LIMIT || (close + 1 < end && close[1] == ':'))
            continue;
        memcpy(name, open + 1, length);
        name[length] = 0;
        *at = (size_t)(close - version->value);
        if (name_is_valid(name))
            return true;
    }
    return false;
}

// Adds a version of an owner record or a tombstone, or takes it out. Returns false if memory is
// short, as all functions below do.
static bool filter_index_change_machine(struct filter_index *index, const char *key,
                                        const struct mvcc_version *version, bool add)
{
    char name[NAME_LIMIT + 1];
    size_t at = 0;
    if (!version)
        return true;
    for (unsigned count = 0; stored_record_next_name(version, &at, name); count++) {
        bool is_full = add && json_object_size(index->by_name) >= INDEX_NAMES_MAX &&
                       !json_object_get(index->by_name, name);
        if (count == RECORD_NAMES_MAX || is_full)
            return json_set_change(index->for_all, key, add);
        if (!json_sets_change(index->by_name, name, key, add))
            return false;
    }
    return (add && !stored_owner_is_switching(version)) ||
           json_set_change(index->for_all, key, add);
}

static const struct mvcc_version *stored_record(const struct mvcc *mvcc, enum record_kind kind,
                                                const char *name)
{
    char text[RECORD_KEY_SIZE];
    stpcpy(stpcpy(text, record_kind_prefix(kind)), name);
    return mvcc_newest(mvcc_find(mvcc, store_string(text)));
}

// Replaces the version that the index has of a key by the newest one.
static bool filter_index_take(struct filter_index *index, const struct mvcc *mvcc,
                              const struct mvcc_key *key)
{
    char text[RECORD_KEY_SIZE];
    struct record_key parsed;
    if (record_key_parse(key->key, &parsed))
        return true;
    if (parsed.kind == RECORD_HOST || parsed.kind == RECORD_HOST_STATUS) {
        const struct mvcc_version *host = stored_record(mvcc, RECORD_HOST, parsed.name);
        bool exists = host || stored_record(mvcc, RECORD_HOST_STATUS, parsed.name);
        return json_set_change(index->members, parsed.name, exists && !stored_host_is_client(host));
    }
    if (parsed.kind != RECORD_OWNER && parsed.kind != RECORD_TOMBSTONE)
        return true;
    record_key_format(&parsed, text);
    return filter_index_change_machine(index, text, mvcc_at(key, index->revision), false) &&
           filter_index_change_machine(index, text, mvcc_newest(key), true);
}

static bool filter_index_build(struct filter_index *index, const struct mvcc *mvcc)
{
    static const enum record_kind kinds[] = {RECORD_HOST, RECORD_HOST_STATUS, RECORD_OWNER,
                                             RECORD_TOMBSTONE};
    filter_index_clear(index);
    *index = (struct filter_index){0, json_object(), json_object(), json_object()};
    bool done = index->by_name && index->for_all && index->members;
    for (size_t i = 0; i < sizeof(kinds) / sizeof(kinds[0]); i++) {
        struct store_bytes prefix = store_string(record_kind_prefix(kinds[i]));
        for (const struct mvcc_key *key = NULL; done && (key = mvcc_next(mvcc, prefix, key));)
            done = filter_index_take(index, mvcc, key);
    }
    return done;
}

bool filter_index_update(struct filter_index *index, const struct mvcc *mvcc)
{
    size_t at = mvcc_event_find(mvcc, index->revision + 1);
    bool done = true;
    // Rebuild if the changes since the last update are compacted, or are more work than all
    // records.
    if (!index->revision || index->revision < mvcc->compacted ||
        mvcc->event_count - at > mvcc->live) {
        done = filter_index_build(index, mvcc);
        at = mvcc->event_count;
    }
    for (; done && at < mvcc->event_count; at++) {
        const struct mvcc_event *event = mvcc_event_at(mvcc, at);
        // Index each key only once, at its latest event.
        if (event->revision == event->key->versions[event->key->count - 1].mod)
            done = filter_index_take(index, mvcc, event->key);
    }
    index->revision = mvcc->revision;
    if (!done)
        filter_index_clear(index);
    return done;
}

void filter_index_clear(struct filter_index *index)
{
    json_decref(index->by_name);
    json_decref(index->for_all);
    json_decref(index->members);
    *index = (struct filter_index){0};
}
