#include "cluster/member/watch_filter.h"

#include <string.h>

#include "base/array.h"
#include "base/crc32c.h"
#include "cluster/records/records.h"
#include "cluster/store/client/protocol.h"
#include "cluster/store/net/connection.h"

enum {
    NAMES_MAX = 4096,                // most host and machine names in a filter
    FIRST_NAMES_MAX = NAMES_MAX / 2, // most names at the start, so that the filter can grow
    NAME_BYTES = 128,                // memory for one name in a jansson object
    DECODED_MAX = 2 << 20,           // bytes decoded for one answer, which blocks the member's loop
};

// JSON needs up to 6 bytes for a character, and 4 for a byte of the list of disks. The names in
// `failed_hosts` need no escapes. The rest is for the names of the fields.
_Static_assert(6 * sizeof(struct owner_record) - 2 * sizeof(struct disk_record) -
                           5 * RECORD_TEXT_SIZE + 2048 <=
                       FILTER_RECORD_MAX &&
                   6 * sizeof(struct tombstone_record) + 4096 <= FILTER_RECORD_MAX,
               "real records must stay below the limit");

// The events of one revision, while they are written.
struct filter_writer {
    struct watch_filter *filter;
    const struct mvcc *mvcc;
    uint64_t revision;
    struct byte_writer *w;
    uint32_t count;
    size_t decoded; // bytes of records decoded so far; see DECODED_MAX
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

static size_t filter_size(const struct watch_filter *filter)
{
    return json_object_size(filter->hosts) + json_object_size(filter->machines);
}

static uint16_t filter_bit_of(const char *name)
{
    return crc32c(0, name, strlen(name)) % FILTER_BITS;
}

// Returns true if the name is new.
static bool filter_add_name(struct watch_filter *filter, json_t *names, const char *name)
{
    if (filter->failed || json_object_get(names, name))
        return false;
    uint16_t bit = filter_bit_of(name);
    filter->name_bits[bit / 8] |= (uint8_t)(1 << bit % 8);
    filter->failed = filter_size(filter) == (filter->has_state ? NAMES_MAX : FIRST_NAMES_MAX) ||
                     json_object_set_new_nocheck(names, name, json_true());
    return !filter->failed;
}

bool watch_filter_decode(struct watch_filter *filter, struct byte_reader *body)
{
    char uuid[UUID_TEXT_SIZE];
    *filter = (struct watch_filter){.hosts = json_object(), .machines = json_object()};
    if (!byte_reader_string(body, filter->host, sizeof(filter->host)) ||
        !name_is_valid(filter->host))
        return false;
    for (unsigned count = 0; byte_reader_left(body) && !filter->failed; count++) {
        if (count == FIRST_NAMES_MAX || !byte_reader_string(body, uuid, sizeof(uuid)))
            return false;
        filter_add_name(filter, filter->machines, uuid);
    }
    return !filter->failed;
}

void watch_filter_free(struct watch_filter *filter)
{
    json_decref(filter->hosts);
    json_decref(filter->machines);
}

size_t watch_filter_bytes(const struct watch_filter *filter)
{
    return filter_size(filter) * NAME_BYTES;
}

static const struct mvcc_key *filter_find(const struct filter_writer *out, enum record_kind kind,
                                          const char *name)
{
    char text[RECORD_KEY_SIZE];
    stpcpy(stpcpy(text, record_kind_prefix(kind)), name);
    return mvcc_find(out->mvcc, store_string(text));
}

static bool filter_is_client_host(const struct filter_writer *out, const char *name)
{
    const struct mvcc_key *key = filter_find(out, RECORD_HOST, name);
    return key && stored_host_is_client(mvcc_at(key, out->revision));
}

// ---- writing ----

static void filter_write(struct filter_writer *out, uint8_t kind, const struct mvcc_key *key,
                         const struct mvcc_version *version)
{
    if (out->filter->failed)
        return;
    watch_event_encode(out->w, kind, key, version);
    out->count++;
    out->filter->failed = out->w->failed || out->w->length > CONNECTION_FRAME_MAX;
}

// Writes a record if it exists, and returns it.
static const struct mvcc_version *filter_write_record(struct filter_writer *out,
                                                      enum record_kind kind, const char *name)
{
    const struct mvcc_key *key = filter_find(out, kind, name);
    const struct mvcc_version *version = key ? mvcc_at(key, out->revision) : NULL;
    if (version)
        filter_write(out, STORE_PUT, key, version);
    return version;
}

static void filter_add_host(struct filter_writer *out, const char *name)
{
    if (!name[0] || !filter_add_name(out->filter, out->filter->hosts, name))
        return;
    filter_write_record(out, RECORD_HOST, name);
    filter_write_record(out, RECORD_HOST_STATUS, name);
}

// Adds the hosts that an owner record or a tombstone names.
static void filter_add_hosts_of(struct filter_writer *out, enum record_kind kind,
                                const struct mvcc_version *version)
{
    union record_value value;
    if (!version || !version->value || out->filter->failed)
        return;
    out->decoded += version->length;
    if (version->length > FILTER_RECORD_MAX || out->decoded > DECODED_MAX ||
        record_decode(kind, mvcc_value(version), &value, NULL)) {
        out->filter->failed = true;
        return;
    }
    const struct owner_record *owner = &value.owner;
    const struct cleanup_hosts *left =
        kind == RECORD_OWNER ? &owner->pending_cleanup : &value.tombstone.pending_cleanup;
    const char *hosts[] = {owner->host,
                           owner->home,
                           owner->holder.host,
                           owner->migration.target,
                           owner->migration.source,
                           owner->replica.host,
                           owner->disks.last_host};
    for (size_t i = 0; kind == RECORD_OWNER && i < sizeof(hosts) / sizeof(hosts[0]); i++)
        filter_add_host(out, hosts[i]);
    for (unsigned i = 0; i < left->count; i++)
        filter_add_host(out, left->hosts[i].host);
    record_free(kind, &value);
}

static void filter_write_machine(struct filter_writer *out, const char *uuid)
{
    filter_write_record(out, RECORD_MACHINE, uuid);
    filter_write_record(out, RECORD_STATE, uuid);
    filter_add_hosts_of(out, RECORD_OWNER, filter_write_record(out, RECORD_OWNER, uuid));
    filter_add_hosts_of(out, RECORD_TOMBSTONE, filter_write_record(out, RECORD_TOMBSTONE, uuid));
}

// Adds the host or machine of a record to the filter, if the record matches.
static void filter_consider(struct filter_writer *out, const struct record_key *key,
                            const struct mvcc_version *version)
{
    struct watch_filter *filter = out->filter;
    bool of_host = key->kind == RECORD_HOST || key->kind == RECORD_HOST_STATUS;
    if (of_host && !filter_is_client_host(out, key->name))
        filter_add_host(out, key->name);
    if ((key->kind == RECORD_OWNER || key->kind == RECORD_TOMBSTONE) &&
        stored_record_names(version, filter->host) &&
        filter_add_name(filter, filter->machines, key->name))
        filter_write_machine(out, key->name);
}

// Writes all records of a kind. If `host` isn't NULL, writes only those named "HOST/...".
static void filter_write_range(struct filter_writer *out, enum record_kind kind, const char *host)
{
    char prefix[RECORD_KEY_SIZE];
    char *end = stpcpy(prefix, record_kind_prefix(kind));
    if (host)
        stpcpy(stpcpy(end, host), "/");
    for (const struct mvcc_key *key = NULL;
         !out->filter->failed && (key = mvcc_next(out->mvcc, store_string(prefix), key));)
        filter_write(out, STORE_PUT, key, mvcc_newest(key));
}

// Checks a set of keys from the index. With `migrations`, it also reports the migrations among
// them.
static void filter_search(struct filter_writer *out, json_t *keys, bool migrations)
{
    struct record_key parsed;
    const char *text;
    json_t *value;
    json_object_foreach (keys, text, value) {
        const struct mvcc_key *key = mvcc_find(out->mvcc, store_string(text));
        const struct mvcc_version *version = mvcc_newest(key);
        if (out->filter->failed || !version || record_key_parse(key->key, &parsed))
            continue;
        if (migrations && parsed.kind == RECORD_OWNER && stored_owner_is_switching(version))
            filter_write(out, PROTOCOL_EVENT_MIGRATES, key, version);
        filter_consider(out, &parsed, version);
    }
}

uint32_t watch_filter_write_state(struct watch_filter *filter, const struct mvcc *mvcc,
                                  struct filter_index *index, struct byte_writer *w)
{
    struct filter_writer out = {filter, mvcc, mvcc->revision, w, 0, 0};
    const char *name;
    json_t *value;
    filter->failed |= !filter_index_update(index, mvcc);
    filter_write_record(&out, RECORD_SETTINGS, "");
    filter_write_record(&out, RECORD_MANAGER, "");
    filter_write_record(&out, RECORD_OVERLOAD, "");
    filter_add_host(&out, filter->host);
    json_object_foreach (filter->machines, name, value)
        filter_write_machine(&out, name);
    filter_write_range(&out, RECORD_TENANT, NULL);
    filter_write_range(&out, RECORD_NETWORK, NULL);
    filter_write_range(&out, RECORD_IMAGE_JOB, filter->host);
    json_object_foreach (index->members, name, value)
        filter_add_host(&out, name);
    filter_search(&out, json_object_get(index->by_name, filter->host), false);
    filter_search(&out, index->for_all, true);
    filter->has_state = true;
    return out.count;
}

static bool filter_has(const struct watch_filter *filter, const struct record_key *key)
{
    size_t length = strlen(filter->host);
    switch (key->kind) {
    case RECORD_SETTINGS:
    case RECORD_MANAGER:
    case RECORD_OVERLOAD:
    case RECORD_TENANT:
    case RECORD_NETWORK:
        return true;
    case RECORD_IMAGE_JOB:
        return strncmp(key->name, filter->host, length) == 0 && key->name[length] == '/';
    case RECORD_HOST:
    case RECORD_HOST_STATUS:
        return json_object_get(filter->hosts, key->name);
    case RECORD_MACHINE:
    case RECORD_OWNER:
    case RECORD_STATE:
    case RECORD_TOMBSTONE:
        return json_object_get(filter->machines, key->name);
    default:
        return false;
    }
}

uint32_t watch_filter_write_change(struct watch_filter *filter, const struct mvcc *mvcc,
                                   const struct mvcc_event *event, struct byte_writer *w)
{
    struct filter_writer out = {filter, mvcc, event->revision, w, 0, 0};
    struct record_key key;
    if (filter->failed || record_key_parse(event->key->key, &key))
        return 0;
    const struct mvcc_version *version = mvcc_version_of(event->key, event->revision);
    if (key.kind == RECORD_OWNER && stored_owner_is_switching(version))
        filter_write(&out, PROTOCOL_EVENT_MIGRATES, event->key, version);
    else if (key.kind == RECORD_OWNER &&
             stored_owner_is_switching(mvcc_at(event->key, event->revision - 1)))
        filter_write(&out, PROTOCOL_EVENT_MIGRATED, event->key, version);
    if (!filter_has(filter, &key)) {
        filter_consider(&out, &key, version);
    } else {
        filter_write(&out, version->value ? STORE_PUT : STORE_DELETE, event->key, version);
        if (key.kind == RECORD_OWNER || key.kind == RECORD_TOMBSTONE)
            filter_add_hosts_of(&out, key.kind, version);
    }
    return out.count;
}

// ---- changed names ----

static bool changed_names_add(struct changed_names *changed, uint64_t revision, uint16_t bit)
{
    if (array_reserve(changed->items, changed->count, changed->capacity))
        return false;
    changed->items[changed->count++] = (struct changed_names_item){revision, bit};
    return true;
}

// Must cover every case in which watch_filter_write_change() passes a record that has none of the
// filter's names.
static bool event_is_for_all(const struct mvcc *mvcc, const struct mvcc_event *event,
                             const struct record_key *key)
{
    const struct filter_writer at_event = {.mvcc = mvcc, .revision = event->revision};
    if (key->kind == RECORD_OWNER)
        return stored_owner_is_switching(mvcc_at(event->key, event->revision)) ||
               stored_owner_is_switching(mvcc_at(event->key, event->revision - 1));
    if (key->kind == RECORD_HOST || key->kind == RECORD_HOST_STATUS)
        return !filter_is_client_host(&at_event, key->name);
    return key->kind == RECORD_SETTINGS || key->kind == RECORD_TENANT ||
           key->kind == RECORD_NETWORK || key->kind == RECORD_OVERLOAD;
}

static bool changed_names_take(struct changed_names *changed, const struct mvcc *mvcc,
                               const struct mvcc_event *event)
{
    struct record_key key;
    char name[NAME_LIMIT + 1];
    if (record_key_parse(event->key->key, &key) || key.kind == RECORD_RENEWAL ||
        key.kind == RECORD_MANAGER)
        return true;
    if (event_is_for_all(mvcc, event, &key))
        return changed_names_add(changed, event->revision, FILTER_BITS);
    if (key.kind == RECORD_IMAGE_JOB)
        *strchr(key.name, '/') = 0; // keep only the host's name
    bool done = changed_names_add(changed, event->revision, filter_bit_of(key.name));
    if (key.kind != RECORD_OWNER && key.kind != RECORD_TOMBSTONE)
        return done;
    const struct mvcc_version *version = mvcc_at(event->key, event->revision);
    for (size_t at = 0, count = 0; done && stored_record_next_name(version, &at, name); count++) {
        if (count == RECORD_NAMES_MAX)
            return changed_names_add(changed, event->revision, FILTER_BITS);
        done = changed_names_add(changed, event->revision, filter_bit_of(name));
    }
    return done;
}

bool changed_names_read(struct changed_names *changed, const struct mvcc *mvcc, uint64_t after)
{
    // If `after` is in the future, the store has been replaced.
    bool done = after >= mvcc->compacted && after <= mvcc->revision;
    *changed = (struct changed_names){0};
    for (size_t at = mvcc_event_find(mvcc, after + 1); done && at < mvcc->event_count; at++)
        done = changed_names_take(changed, mvcc, mvcc_event_at(mvcc, at));
    return done;
}

uint64_t watch_filter_next_change(const struct watch_filter *filter,
                                  const struct changed_names *changed, uint64_t from)
{
    size_t at = 0;
    for (size_t end = changed->count; at < end;) {
        size_t middle = at + (end - at) / 2;
        if (changed->items[middle].revision < from)
            at = middle + 1;
        else
            end = middle;
    }
    for (; at < changed->count; at++) {
        uint16_t bit = changed->items[at].bit;
        if (bit == FILTER_BITS || filter->name_bits[bit / 8] >> bit % 8 & 1)
            return changed->items[at].revision;
    }
    return UINT64_MAX;
}
