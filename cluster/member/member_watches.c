// The watches of clients.
#include <stdlib.h>
#include <string.h>

#include "cluster/member/backend.h"
#include "cluster/member/client_hosts.h"
#include "cluster/member/member_clients_internal.h"
#include "cluster/member/watch_filter.h"
#include "cluster/records/records.h"

enum {
    WATCHES_MAX = 4096, // of one client
    // Election timeouts without a leader until watches are ended. Their clients then try another
    // member.
    LEADERLESS_ELECTIONS = 2,
    EVENTS_BYTES = 256 << 10,
    EVENTS_HEAD_MAX = 64,
};

struct watch {
    LIST_ENTRY(watch) link, member_link; // in the lists of its client and of the member
    struct request request;
    uint64_t next;     // the first revision that was not delivered
    bool progress;     // also report progress when there were no changes
    uint64_t asked;    // the client waits until the watch has reported this revision
    uint64_t reported; // the last revision reported as progress
    enum store_span span;
    struct store_bytes key, end, except, lazy; // point to memory behind this struct
    uint64_t lazy_next;   // the first revision of the lazy key that was not delivered
    bool has_filter;      // PROTOCOL_WATCH_FILTERED
    bool is_manager_lazy; // the lazy key is the manager's record
    struct watch_filter filter;
    size_t counted; // bytes charged to the client's and the member's limits
};

// The watch's size in bytes, excluding its filter's names.
static size_t watch_size(const struct watch *watch)
{
    return sizeof(*watch) + watch->key.length + watch->end.length + watch->except.length +
           watch->lazy.length;
}

// Charges the memory that the watch has allocated since the last call. Returns false if its client
// is over the limit.
static bool watch_count_memory(struct watch *watch)
{
    struct client *client = watch->request.client;
    size_t more = watch_size(watch) + watch_filter_bytes(&watch->filter) - watch->counted;
    if (more && !member_client_may_wait(client, more))
        return false;
    watch->counted += more;
    client->watch_bytes += more;
    client->member->clients->waiting_bytes += more;
    return true;
}

static void watch_free(struct watch *watch)
{
    struct client *client = watch->request.client;
    client->watch_count--;
    client->watch_bytes -= watch->counted;
    client->member->clients->waiting_bytes -= watch->counted;
    LIST_REMOVE(watch, link);
    LIST_REMOVE(watch, member_link);
    watch_filter_free(&watch->filter);
    free(watch);
}

static bool watch_sees(const struct watch *watch, struct store_bytes key)
{
    if (key.data[0] == 0)
        return false; // keys that are reserved for the cluster
    if (watch->except.length && key.length >= watch->except.length &&
        memcmp(key.data, watch->except.data, watch->except.length) == 0)
        return false;
    if (watch->span == STORE_ONE)
        return store_bytes_equal(key, watch->key);
    if (store_bytes_compare(key, watch->key) < 0)
        return false;
    return watch->span == STORE_REST || store_bytes_compare(key, watch->end) < 0;
}

static void send_events(struct watch *watch, enum store_status status, uint64_t through,
                        uint32_t count, const void *events, size_t length)
{
    struct byte_writer head;
    uint8_t buffer[EVENTS_HEAD_MAX];
    struct client *client = watch->request.client;
    struct mvcc *mvcc = &client->member->state_machine->mvcc;
    byte_writer_init_fixed(&head, buffer, sizeof(buffer));
    byte_writer_u64(&head, watch->request.id);
    // The state at a compacted revision can still be read, but its changes are lost.
    uint64_t oldest = watch->next > mvcc->compacted ? watch->next : mvcc->compacted + 1;
    store_answer_status(&head, status, through, oldest);
    byte_writer_u32(&head, count);
    client->member->clients->queued_bytes += length;
    member_client_attend(client);
    connection_send2(client->connection, PROTOCOL_EVENTS, head.data, head.length, events, length);
}

// Adds the lazy key as it is at `revision`, if the client doesn't have that. Returns the number of
// added events.
static uint32_t watch_add_lazy(const struct watch *watch, const struct mvcc *mvcc,
                               uint64_t revision, struct byte_writer *w)
{
    const struct mvcc_key *key = watch->lazy.length ? mvcc_find(mvcc, watch->lazy) : NULL;
    const struct mvcc_version *version = key ? mvcc_at(key, revision) : NULL;
    if (!version || version->mod < watch->lazy_next)
        return 0;
    watch_event_encode(w, STORE_PUT, key, version);
    return 1;
}

// Writes the events of whole revisions from number `*at` on, as many as a frame should have.
// Returns their number, and sets `*through` to the last revision. `changed` may be NULL.
static uint32_t watch_collect(struct watch *watch, const struct mvcc *mvcc,
                              const struct changed_names *changed, size_t *at, uint64_t *through,
                              struct byte_writer *w)
{
    uint32_t count = 0;
    uint64_t wanted = 0; // the next revision that may match the filter
    for (; *at < mvcc->event_count; ++*at) {
        const struct mvcc_event *event = mvcc_event_at(mvcc, *at);
        if (event->revision != *through && w->length > EVENTS_BYTES)
            break;
        *through = event->revision;
        if (changed && event->revision > wanted)
            wanted = watch_filter_next_change(&watch->filter, changed, event->revision);
        if (event->revision < wanted || !watch_sees(watch, event->key->key) ||
            store_bytes_equal(event->key->key, watch->lazy))
            continue;
        if (watch->has_filter) {
            count += watch_filter_write_change(&watch->filter, mvcc, event, w);
            continue;
        }
        const struct mvcc_version *version = mvcc_version_of(event->key, event->revision);
        watch_event_encode(w, version->value ? STORE_PUT : STORE_DELETE, event->key, version);
        count++;
    }
    return count;
}

static bool watch_has_to_report(const struct watch *watch, uint64_t revision)
{
    bool asked = watch->reported < watch->asked && watch->asked <= revision;
    return (asked || watch->progress) && watch->reported < revision;
}

// Sends events while the client has capacity for them, always whole revisions. Returns false if the
// watch has closed. `changed` is NULL, or covers all revisions that the watch is missing.
static bool serve_watch(struct watch *watch, const struct changed_names *changed)
{
    struct client *client = watch->request.client;
    struct mvcc *mvcc = &client->member->state_machine->mvcc;
    struct byte_writer *w = &client->member->frame;

    if (watch->next <= mvcc->compacted) {
        send_events(watch, STORE_COMPACTED, mvcc->revision, 0, NULL, 0);
        return false;
    }
    size_t at = mvcc_event_find(mvcc, watch->next);
    while (at < mvcc->event_count || watch_has_to_report(watch, mvcc->revision)) {
        uint64_t through = watch->next - 1;
        if (at < mvcc->event_count && !member_client_has_capacity(client))
            break;
        byte_writer_reset(w);
        uint32_t count = watch_collect(watch, mvcc, changed, &at, &through, w);
        bool reports = !count && watch_has_to_report(watch, mvcc->revision);
        if (reports)
            through = mvcc->revision;
        if (count || reports)
            count += watch_add_lazy(watch, mvcc, through, w);
        // Out of memory: retry later. A filtered watch can't, because collecting the events has
        // already changed its filter.
        if (w->failed && !watch->has_filter)
            break;
        watch->next = through + 1;
        // All events of a revision are sent together, but a revision that deletes a range can be of
        // any size. If it is too large, the client gets the same answer as after a compaction: it
        // reads the state and watches from there.
        if (w->length > CONNECTION_FRAME_MAX - EVENTS_HEAD_MAX || w->failed ||
            watch->filter.failed || !watch_count_memory(watch)) {
            send_events(watch, STORE_COMPACTED, mvcc->revision, 0, NULL, 0);
            return false;
        }
        if (count || reports) {
            send_events(watch, STORE_OK, through, count, w->data, w->length);
            watch->reported = through;
            watch->lazy_next = through + 1;
        }
    }
    if (mvcc_event_find(mvcc, watch->next) < mvcc->event_count ||
        watch_has_to_report(watch, mvcc->revision)) {
        client->lags = true;
        member_client_attend(client);
    }
    return true;
}

// Copies a key to `*at`, the memory behind a watch.
static void watch_keep(struct store_bytes *key, uint8_t **at)
{
    if (key->length)
        memcpy(*at, key->data, key->length);
    key->data = *at;
    *at += key->length;
}

// Reads a request. The caller frees the filter, even after a refusal.
static enum store_status watch_decode(struct watch *wanted, struct byte_reader *body)
{
    const struct client *client = wanted->request.client;
    wanted->key.data = byte_reader_blob(body, STORE_KEY_MAX, &wanted->key.length);
    wanted->span = (enum store_span)byte_reader_u8(body);
    wanted->end.data = byte_reader_blob(body, STORE_KEY_MAX, &wanted->end.length);
    wanted->next = byte_reader_u64(body);
    uint8_t flags = byte_reader_left(body) ? byte_reader_u8(body) : 0;
    wanted->progress = flags & PROTOCOL_WATCH_PROGRESS;
    wanted->has_filter = flags & PROTOCOL_WATCH_FILTERED;
    if (flags & PROTOCOL_WATCH_EXCEPT)
        wanted->except.data = byte_reader_blob(body, STORE_KEY_MAX, &wanted->except.length);
    if (flags & PROTOCOL_WATCH_LAZY)
        wanted->lazy.data = byte_reader_blob(body, STORE_KEY_MAX, &wanted->lazy.length);
    wanted->is_manager_lazy =
        store_bytes_equal(wanted->lazy, store_string(record_kind_prefix(RECORD_MANAGER)));
    if (wanted->has_filter && (wanted->next || !watch_filter_decode(&wanted->filter, body)))
        return STORE_INVALID;
    if (body->failed || byte_reader_left(body) || wanted->span > STORE_REST ||
        flags >= 2 * PROTOCOL_WATCH_FILTERED ||
        (wanted->lazy.length && !watch_sees(wanted, wanted->lazy)))
        return STORE_INVALID;
    const struct tls_subject *subject = member_client_subject(client);
    if (subject && subject_is_client_host(subject) &&
        !client_host_may_watch(subject, wanted->key, wanted->span, wanted->end,
                               wanted->has_filter ? wanted->filter.host : NULL))
        return STORE_DENIED;
    // A filtered watch needs much memory, so it is only allowed to a client without other watches.
    return client->watch_count >= (wanted->has_filter ? 1 : WATCHES_MAX) ? STORE_TOO_LARGE
                                                                         : STORE_OK;
}

// Answers with `answer`, and starts the watch. After STORE_OK the watch owns the filter.
static enum store_status watch_begin(struct member *member, struct watch *wanted,
                                     const struct byte_writer *answer)
{
    struct client *client = wanted->request.client;
    struct watch *watch = answer->failed ? NULL : malloc(watch_size(wanted));
    if (!watch || !watch_count_memory(wanted)) {
        free(watch);
        return STORE_BUSY;
    }
    wanted->next = wanted->next ? wanted->next : member->state_machine->mvcc.revision + 1;
    wanted->reported = wanted->next - 1;
    wanted->lazy_next = wanted->next;
    uint8_t *keys = (uint8_t *)(watch + 1);
    watch_keep(&wanted->key, &keys);
    watch_keep(&wanted->end, &keys);
    watch_keep(&wanted->except, &keys);
    watch_keep(&wanted->lazy, &keys);
    *watch = *wanted;
    LIST_INSERT_HEAD(&member->clients->watches, watch, member_link);
    LIST_INSERT_HEAD(&client->watches, watch, link);
    client->watch_count++;
    member_answer(&watch->request, answer);
    if (!serve_watch(watch, NULL))
        watch_free(watch);
    return STORE_OK;
}

// The answer has the current records that match the filter, and the number of client hosts.
static enum store_status watch_begin_filtered(struct member *member, const struct request *request,
                                              const void *bytes, size_t length)
{
    struct watch wanted = {.request = *request};
    struct byte_reader body;
    byte_reader_init(&body, bytes, length);
    enum store_status status = watch_decode(&wanted, &body);
    if (status == STORE_OK) {
        struct byte_writer *w = member_begin_answer(member);
        size_t count_at = w->length;
        byte_writer_u32(w, 0);
        byte_writer_patch_u32(w, count_at,
                              watch_filter_write_state(&wanted.filter, &member->state_machine->mvcc,
                                                       &member->filter_index, w));
        byte_writer_u32(w, member->clients->client_hosts);
        status = wanted.filter.failed || w->length > CONNECTION_FRAME_MAX - EVENTS_HEAD_MAX
                     ? STORE_TOO_LARGE
                     : watch_begin(member, &wanted, w);
    }
    if (status != STORE_OK)
        watch_filter_free(&wanted.filter);
    return status;
}

enum store_status member_request_watch(struct member *member, const struct request *request,
                                       struct byte_reader *body)
{
    struct watch wanted = {.request = *request};
    const uint8_t *bytes = body->data + body->offset;
    size_t length = byte_reader_left(body);
    enum store_status status = watch_decode(&wanted, body);
    watch_filter_free(&wanted.filter);
    if (status != STORE_OK)
        return status;
    if (wanted.has_filter) // the answer can be large, so it waits for its turn
        return member_read_bulk(member, request, watch_begin_filtered, false, bytes, length);
    return watch_begin(member, &wanted, member_begin_answer(member));
}

static struct watch *watch_find(const struct client *client, uint64_t id)
{
    struct watch *watch;
    LIST_FOREACH (watch, &client->watches, link)
        if (watch->request.id == id)
            break;
    return watch;
}

enum store_status member_request_watch_cancel(struct member *member, const struct request *request,
                                              struct byte_reader *body)
{
    struct watch *watch = watch_find(request->client, byte_reader_u64(body));
    if (!watch)
        return STORE_INVALID;
    watch_free(watch);
    member_answer_status(request, STORE_OK);
    return STORE_OK;
}

// On success there is no separate answer: the watch reports its progress in a PROTOCOL_EVENTS
// frame.
enum store_status member_request_progress(struct member *member, const struct request *request,
                                          struct byte_reader *body)
{
    struct watch *watch = watch_find(request->client, request->id);
    uint64_t revision = byte_reader_u64(body);
    if (!watch || body->failed || byte_reader_left(body))
        return STORE_INVALID;
    watch->asked = revision;
    if (!serve_watch(watch, NULL))
        watch_free(watch);
    return STORE_OK;
}

void member_watches_continue(struct client *client)
{
    struct watch *watch, *next;
    if (!client->lags)
        return;
    client->lags = false;
    LIST_FOREACH_SAFE (watch, &client->watches, link, next)
        if (!serve_watch(watch, NULL))
            watch_free(watch);
}

void member_watches_free(struct client *client)
{
    struct watch *watch, *next;
    LIST_FOREACH_SAFE (watch, &client->watches, link, next)
        watch_free(watch);
}

// Most changes concern few hosts. So the filtered watches of all other hosts skip them.
void member_serve_watches(struct member *member)
{
    const struct mvcc *mvcc = &member->state_machine->mvcc;
    uint64_t before = member->clients->watched_revision;
    struct watch *watch, *next;
    struct changed_names changed = {0};
    bool has_read = false, has_news = false;
    if (before == mvcc->revision)
        return;
    member->clients->watched_revision = mvcc->revision;
    LIST_FOREACH_SAFE (watch, &member->clients->watches, member_link, next) {
        bool fits = watch->has_filter && watch->is_manager_lazy && watch->next > before;
        if (fits && !has_read) {
            has_news = changed_names_read(&changed, mvcc, before);
            has_read = true;
        }
        fits = fits && has_news;
        if (fits &&
            watch_filter_next_change(&watch->filter, &changed, watch->next) > mvcc->revision &&
            !watch_has_to_report(watch, mvcc->revision))
            watch->next = mvcc->revision + 1;
        else if (!serve_watch(watch, fits ? &changed : NULL))
            watch_free(watch);
    }
    free(changed.items);
}

bool member_lacks_leader(const struct member *member)
{
    return member->clients->leaderless_ticks >=
           LEADERLESS_ELECTIONS * (member->options.election_max_ns / member->tick_ns);
}

// Ends watches when there has been no leader for some time. Otherwise, a member that has lost
// contact would let its clients wait for ever while the cluster continues.
void member_watches_tick(struct member *member)
{
    struct raft_status status;
    struct watch *watch, *next;
    member->backend->inspect(member, &status);
    member->clients->leaderless_ticks =
        status.leader == RAFT_NONE ? member->clients->leaderless_ticks + 1 : 0;
    member_serve_watches(member);
    if (!member_lacks_leader(member))
        return;
    LIST_FOREACH_SAFE (watch, &member->clients->watches, member_link, next) {
        send_events(watch, STORE_NO_LEADER, watch->next - 1, 0, NULL, 0);
        watch_free(watch);
    }
}
