#include "cluster/member/host_part.h"

#include <string.h>

#include "base/array.h"
#include "base/crc32c.h"
#include "cluster/records/records.h"
#include "store/client/protocol.h"
#include "store/net/connection.h"

enum {
    NAMES_MAX = 4096,                // in a filter
    FIRST_NAMES_MAX = NAMES_MAX / 2, // at the start, leaving space to grow
    NAME_BYTES = 128,                // memory for one name in a jansson object
    DECODED_MAX = 2 << 20,           // bytes decoded for one answer, which blocks the member's loop
};

// JSON needs up to 6 bytes for a character, and 4 for a byte of the list of disks. The rest is for
// the names of the fields.
_Static_assert(6 * sizeof(struct owner_record) - 2 * sizeof(struct disk_record) + 2048 <=
                       PART_RECORD_MAX &&
                   6 * sizeof(struct tombstone_record) + 4096 <= PART_RECORD_MAX,
               "real records must stay below the limit");

// The events of one revision, while they are written.
struct part_writer {
    struct host_part *part;
    const struct mvcc *mvcc;
    uint64_t revision;
    struct byte_writer *w;
    uint32_t count;
    size_t decoded; // bytes
};

void watch_event_encode(struct byte_writer *w, uint8_t kind, const struct mvcc_key *key,
                        const struct mvcc_version *version)
{
    struct store_key_value kv = {
        .key = key->key,
        .value = mvcc_value(version),
        .create_revision = version->create,
        .mod_revision = version->mod,
        .version = version->version,
        .lease = version->lease,
    };
    byte_writer_u8(w, kind);
    store_key_value_encode(w, &kv);
}

static size_t part_size(const struct host_part *part)
{
    return json_object_size(part->hosts) + json_object_size(part->machines);
}

static uint16_t part_mark_of(const char *name)
{
    return crc32c(0, name, strlen(name)) % PART_MARKS;
}

// Returns true if the name is new.
static bool part_add_name(struct host_part *part, json_t *names, const char *name)
{
    if (part->failed || json_object_get(names, name))
        return false;
    uint16_t mark = part_mark_of(name);
    part->marks[mark / 8] |= (uint8_t)(1 << mark % 8);
    part->failed = part_size(part) == (part->has_state ? NAMES_MAX : FIRST_NAMES_MAX) ||
                   json_object_set_new_nocheck(names, name, json_true());
    return !part->failed;
}

bool host_part_decode(struct host_part *part, struct byte_reader *body)
{
    char uuid[UUID_TEXT_SIZE];
    *part = (struct host_part){.hosts = json_object(), .machines = json_object()};
    if (!byte_reader_string(body, part->host, sizeof(part->host)) || !name_is_valid(part->host))
        return false;
    for (unsigned count = 0; byte_reader_left(body) && !part->failed; count++) {
        if (count == FIRST_NAMES_MAX || !byte_reader_string(body, uuid, sizeof(uuid)))
            return false;
        part_add_name(part, part->machines, uuid);
    }
    return !part->failed;
}

void host_part_free(struct host_part *part)
{
    json_decref(part->hosts);
    json_decref(part->machines);
}

size_t host_part_bytes(const struct host_part *part)
{
    return part_size(part) * NAME_BYTES;
}

static const struct mvcc_key *part_find(const struct part_writer *out, enum record_kind kind,
                                        const char *name)
{
    char text[RECORD_KEY_SIZE];
    stpcpy(stpcpy(text, record_kind_prefix(kind)), name);
    return mvcc_find(out->mvcc, store_string(text));
}

static bool part_is_client_host(const struct part_writer *out, const char *name)
{
    const struct mvcc_key *key = part_find(out, RECORD_HOST, name);
    return key && stored_host_is_client(mvcc_at(key, out->revision));
}

// ---- writing ----

static void part_write(struct part_writer *out, uint8_t kind, const struct mvcc_key *key,
                       const struct mvcc_version *version)
{
    if (out->part->failed)
        return;
    watch_event_encode(out->w, kind, key, version);
    out->count++;
    out->part->failed = out->w->failed || out->w->length > CONNECTION_FRAME_MAX;
}

// Writes a record if it exists, and returns it.
static const struct mvcc_version *part_write_record(struct part_writer *out, enum record_kind kind,
                                                    const char *name)
{
    const struct mvcc_key *key = part_find(out, kind, name);
    const struct mvcc_version *version = key ? mvcc_at(key, out->revision) : NULL;
    if (version)
        part_write(out, STORE_PUT, key, version);
    return version;
}

static void part_add_host(struct part_writer *out, const char *name)
{
    if (!name[0] || !part_add_name(out->part, out->part->hosts, name))
        return;
    part_write_record(out, RECORD_HOST, name);
    part_write_record(out, RECORD_HOST_STATUS, name);
}

// Adds the hosts that an owner record or a tombstone names.
static void part_add_hosts_of(struct part_writer *out, enum record_kind kind,
                              const struct mvcc_version *version)
{
    union record_value value;
    if (!version || !version->value || out->part->failed)
        return;
    out->decoded += version->length;
    if (version->length > PART_RECORD_MAX || out->decoded > DECODED_MAX ||
        record_decode(kind, mvcc_value(version), &value, NULL)) {
        out->part->failed = true;
        return;
    }
    const struct owner_record *owner = &value.owner;
    const struct cleanup_hosts *left =
        kind == RECORD_OWNER ? &owner->pending_cleanup : &value.tombstone.pending_cleanup;
    const char *hosts[] = {owner->host, owner->home, owner->holder.host, owner->migration.target,
                           owner->migration.source};
    for (size_t i = 0; kind == RECORD_OWNER && i < sizeof(hosts) / sizeof(hosts[0]); i++)
        part_add_host(out, hosts[i]);
    for (unsigned i = 0; i < left->count; i++)
        part_add_host(out, left->hosts[i].host);
    record_free(kind, &value);
}

static void part_write_machine(struct part_writer *out, const char *uuid)
{
    part_write_record(out, RECORD_MACHINE, uuid);
    part_write_record(out, RECORD_STATE, uuid);
    part_add_hosts_of(out, RECORD_OWNER, part_write_record(out, RECORD_OWNER, uuid));
    part_add_hosts_of(out, RECORD_TOMBSTONE, part_write_record(out, RECORD_TOMBSTONE, uuid));
}

// Adds the host or machine of a record to the filter, if the record matches.
static void part_consider(struct part_writer *out, const struct record_key *key,
                          const struct mvcc_version *version)
{
    struct host_part *part = out->part;
    bool of_host = key->kind == RECORD_HOST || key->kind == RECORD_HOST_STATUS;
    if (of_host && !part_is_client_host(out, key->name))
        part_add_host(out, key->name);
    if ((key->kind == RECORD_OWNER || key->kind == RECORD_TOMBSTONE) &&
        stored_record_names(version, part->host) && part_add_name(part, part->machines, key->name))
        part_write_machine(out, key->name);
}

// Writes all records of a kind whose names begin with `host` and a slash, if `host` isn't NULL.
static void part_write_range(struct part_writer *out, enum record_kind kind, const char *host)
{
    char prefix[RECORD_KEY_SIZE];
    char *end = stpcpy(prefix, record_kind_prefix(kind));
    if (host)
        stpcpy(stpcpy(end, host), "/");
    for (const struct mvcc_key *key = NULL;
         !out->part->failed && (key = mvcc_next(out->mvcc, store_string(prefix), key));)
        part_write(out, STORE_PUT, key, mvcc_newest(key));
}

// Checks a set of keys from the index. With `migrations`, it also reports the migrations among
// them.
static void part_search(struct part_writer *out, json_t *keys, bool migrations)
{
    struct record_key parsed;
    const char *text;
    json_t *value;
    json_object_foreach (keys, text, value) {
        const struct mvcc_key *key = mvcc_find(out->mvcc, store_string(text));
        const struct mvcc_version *version = mvcc_newest(key);
        if (out->part->failed || !version || record_key_parse(key->key, &parsed))
            continue;
        if (migrations && parsed.kind == RECORD_OWNER && stored_owner_is_switching(version))
            part_write(out, PROTOCOL_EVENT_MIGRATES, key, version);
        part_consider(out, &parsed, version);
    }
}

uint32_t host_part_write_state(struct host_part *part, const struct mvcc *mvcc,
                               struct part_index *index, struct byte_writer *w)
{
    struct part_writer out = {part, mvcc, mvcc->revision, w, 0, 0};
    const char *name;
    json_t *value;
    part->failed |= !part_index_update(index, mvcc);
    part_write_record(&out, RECORD_SETTINGS, "");
    part_write_record(&out, RECORD_MANAGER, "");
    part_add_host(&out, part->host);
    json_object_foreach (part->machines, name, value)
        part_write_machine(&out, name);
    part_write_range(&out, RECORD_TENANT, NULL);
    part_write_range(&out, RECORD_NETWORK, NULL);
    part_write_range(&out, RECORD_IMAGE_ORDER, part->host);
    json_object_foreach (index->members, name, value)
        part_add_host(&out, name);
    part_search(&out, json_object_get(index->by_name, part->host), false);
    part_search(&out, index->for_all, true);
    part->has_state = true;
    return out.count;
}

static bool part_has(const struct host_part *part, const struct record_key *key)
{
    size_t length = strlen(part->host);
    switch (key->kind) {
    case RECORD_SETTINGS:
    case RECORD_MANAGER:
    case RECORD_TENANT:
    case RECORD_NETWORK:
        return true;
    case RECORD_IMAGE_ORDER:
        return strncmp(key->name, part->host, length) == 0 && key->name[length] == '/';
    case RECORD_HOST:
    case RECORD_HOST_STATUS:
        return json_object_get(part->hosts, key->name);
    case RECORD_MACHINE:
    case RECORD_OWNER:
    case RECORD_STATE:
    case RECORD_TOMBSTONE:
        return json_object_get(part->machines, key->name);
    default:
        return false;
    }
}

uint32_t host_part_write_change(struct host_part *part, const struct mvcc *mvcc,
                                const struct mvcc_event *event, struct byte_writer *w)
{
    struct part_writer out = {part, mvcc, event->revision, w, 0, 0};
    struct record_key key;
    if (part->failed || record_key_parse(event->key->key, &key))
        return 0;
    const struct mvcc_version *version = mvcc_version_of(event->key, event->revision);
    if (key.kind == RECORD_OWNER && stored_owner_is_switching(version))
        part_write(&out, PROTOCOL_EVENT_MIGRATES, event->key, version);
    else if (key.kind == RECORD_OWNER &&
             stored_owner_is_switching(mvcc_at(event->key, event->revision - 1)))
        part_write(&out, PROTOCOL_EVENT_MIGRATED, event->key, version);
    if (!part_has(part, &key)) {
        part_consider(&out, &key, version);
    } else {
        part_write(&out, version->value ? STORE_PUT : STORE_DELETE, event->key, version);
        if (key.kind == RECORD_OWNER || key.kind == RECORD_TOMBSTONE)
            part_add_hosts_of(&out, key.kind, version);
    }
    return out.count;
}

// ---- news ----

static bool part_news_add(struct part_news *news, uint64_t revision, uint16_t mark)
{
    if (array_reserve(news->items, news->count, news->capacity))
        return false;
    news->items[news->count++] = (struct part_news_item){revision, mark};
    return true;
}

// Must cover every case in which host_part_write_change() passes a record that has none of the
// filter's names.
static bool event_is_for_all(const struct mvcc *mvcc, const struct mvcc_event *event,
                             const struct record_key *key)
{
    const struct part_writer at_event = {.mvcc = mvcc, .revision = event->revision};
    if (key->kind == RECORD_OWNER)
        return stored_owner_is_switching(mvcc_at(event->key, event->revision)) ||
               stored_owner_is_switching(mvcc_at(event->key, event->revision - 1));
    if (key->kind == RECORD_HOST || key->kind == RECORD_HOST_STATUS)
        return !part_is_client_host(&at_event, key->name);
    return key->kind == RECORD_SETTINGS || key->kind == RECORD_TENANT ||
           key->kind == RECORD_NETWORK;
}

static bool part_news_take(struct part_news *news, const struct mvcc *mvcc,
                           const struct mvcc_event *event)
{
    struct record_key key;
    char name[NAME_LIMIT + 1];
    if (record_key_parse(event->key->key, &key) || key.kind == RECORD_RENEWAL ||
        key.kind == RECORD_MANAGER)
        return true;
    if (event_is_for_all(mvcc, event, &key))
        return part_news_add(news, event->revision, PART_MARKS);
    if (key.kind == RECORD_IMAGE_ORDER)
        *strchr(key.name, '/') = 0; // keep only the host's name
    bool done = part_news_add(news, event->revision, part_mark_of(key.name));
    if (key.kind != RECORD_OWNER && key.kind != RECORD_TOMBSTONE)
        return done;
    const struct mvcc_version *version = mvcc_at(event->key, event->revision);
    for (size_t at = 0, count = 0; done && stored_record_next_name(version, &at, name); count++) {
        if (count == RECORD_NAMES_MAX)
            return part_news_add(news, event->revision, PART_MARKS);
        done = part_news_add(news, event->revision, part_mark_of(name));
    }
    return done;
}

bool part_news_read(struct part_news *news, const struct mvcc *mvcc, uint64_t after)
{
    // If `after` is in the future, the store has been replaced.
    bool done = after >= mvcc->compacted && after <= mvcc->revision;
    *news = (struct part_news){0};
    for (size_t at = mvcc_event_find(mvcc, after + 1); done && at < mvcc->event_count; at++)
        done = part_news_take(news, mvcc, mvcc_event_at(mvcc, at));
    return done;
}

uint64_t host_part_next_news(const struct host_part *part, const struct part_news *news,
                             uint64_t from)
{
    size_t at = 0;
    for (size_t end = news->count; at < end;) {
        size_t middle = at + (end - at) / 2;
        if (news->items[middle].revision < from)
            at = middle + 1;
        else
            end = middle;
    }
    for (; at < news->count; at++) {
        uint16_t mark = news->items[at].mark;
        if (mark == PART_MARKS || part->marks[mark / 8] >> mark % 8 & 1)
            return news->items[at].revision;
    }
    return UINT64_MAX;
}
