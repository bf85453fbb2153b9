#include "cluster/api/audit.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/crc32c.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "cluster/api/methods.h"
#include "cluster/api/tokens.h"

enum { LIST_LIMIT = 1000 };

void audit_init(struct audit *audit)
{
    *audit = (struct audit){0};
    pthread_mutex_init(&audit->lock, NULL);
    for (unsigned i = 0; i < AUDIT_CALLERS; i++)
        token_bucket_set(&audit->refusals[i], AUDIT_REFUSALS_RATE, AUDIT_REFUSALS_BURST,
                         clock_monotonic_ns());
}

// IDs start with the time in milliseconds, so that they sort by time.
static void format_time_id(uint64_t ms, char id[AUDIT_ID_SIZE])
{
    snprintf(id, AUDIT_ID_SIZE, "%012" PRIx64, ms & UINT64_C(0xffffffffffff));
}

static const char *find_target(const struct api_call *call)
{
    static const char *const names[] = {"name", "network", "host", "tenant", "id", "location"};
    for (size_t i = 0; i < sizeof(names) / sizeof(names[0]); i++)
        if (api_text(call, names[i]))
            return api_text(call, names[i]);
    return "";
}

// Texts come from users. Non-ASCII text could be cut in the middle of a character, and then the
// entry couldn't be written.
static void audit_copy_text(char *out, size_t size, const char *text)
{
    size_t i;
    for (i = 0; i + 1 < size && text[i]; i++)
        out[i] = text[i] >= ' ' && text[i] < 127 ? text[i] : '?';
    out[i] = 0;
}

// Users may name a token by its whole text. The secret, which follows its ID, must not be recorded.
static void hide_secret(char *target)
{
    const size_t public = sizeof(TOKEN_PREFIX) - 1 + TOKEN_ID_SIZE - 1;
    if (strncmp(target, TOKEN_PREFIX, sizeof(TOKEN_PREFIX) - 1) == 0 && strlen(target) > public)
        target[public] = 0;
    // A repository's URL with a password is refused, but the refusal has an entry, too.
    char *url = strstr(target, "://");
    if (url)
        url[3 + strcspn(url + 3, ":@?")] = 0;
}

// ---- writing ----

static int write_entry(struct api_call *call, enum record_kind kind)
{
    struct change change;
    struct error err = {0};
    uint64_t revision;
    change_clear(&change);
    change_put(&change, kind, call->audit_id)->audit = call->audit;
    if (record_client_commit(&call->records, &change, &revision, &err) == CHANGE_COMMITTED)
        return 0;
    return error_set(&call->err, EAGAIN, "cannot write the audit log: %s", err.message);
}

static void set_result(struct api_call *call, const char *result, const char *reason)
{
    audit_copy_text(call->audit.result, sizeof(call->audit.result), result);
    audit_copy_text(call->audit.reason, sizeof(call->audit.reason), reason);
}

static void choose_id(struct api_call *call)
{
    uint32_t number = 0;
    random_bytes(&number, sizeof(number));
    call->audit.begun_ms = clock_realtime_ns() / NSEC_PER_MSEC;
    format_time_id(call->audit.begun_ms, call->audit_id);
    snprintf(call->audit_id + 12, AUDIT_ID_SIZE - 12, "-%08" PRIx32, number);
}

void api_audit_begin(struct api_call *call)
{
    const struct api_caller *caller = call->caller;
    struct audit_record *audit = &call->audit;
    if (!api_method_changes(call->method))
        return;
    choose_id(call);
    audit_copy_text(audit->who, sizeof(audit->who), caller->name[0] ? caller->name : "local user");
    audit_copy_text(audit->peer_address, sizeof(audit->peer_address), caller->peer_address);
    audit_copy_text(audit->host, sizeof(audit->host), call->api->host);
    audit_copy_text(audit->tenant, sizeof(audit->tenant), caller->tenant);
    audit_copy_text(audit->method, sizeof(audit->method), call->method->name);
    audit_copy_text(audit->target, sizeof(audit->target), find_target(call));
    hide_secret(audit->target);
}

void api_audit_name(struct api_call *call, const char *tenant, const char *name)
{
    char full[RECORD_NAME_SIZE];
    record_name_of(call->caller->tenant[0] ? "" : tenant, name, full);
    audit_copy_text(call->audit.target, sizeof(call->audit.target), full);
}

int api_audit_first(struct api_call *call)
{
    if (!call->audit_id[0] || !call->method->several_steps)
        return 0;
    set_result(call, "begun", "");
    int r = write_entry(call, RECORD_AUDIT);
    call->audit_written = !r;
    return r;
}

void api_audit_add(struct api_call *call, struct change *change)
{
    if (!call->audit_id[0])
        return;
    set_result(call, "done", "");
    change_put(change, RECORD_AUDIT, call->audit_id)->audit = call->audit;
}

// Rate-limits each caller, so that one caller's refused attempts can't push out those of others.
static bool may_note_refusal(struct audit *audit, const struct api_caller *caller)
{
    const char *who = caller->tenant[0] ? caller->tenant : caller->name;
    struct token_bucket *refusals = &audit->refusals[crc32c(0, who, strlen(who)) % AUDIT_CALLERS];
    pthread_mutex_lock(&audit->lock);
    bool may = token_bucket_allows(refusals, clock_monotonic_ns());
    if (may)
        token_bucket_take(refusals, 1);
    pthread_mutex_unlock(&audit->lock);
    return may;
}

void api_audit_end(struct api_call *call, int r)
{
    const struct error err = call->err; // preserve the method's error
    const struct audit_record *audit = &call->audit;
    if (!call->audit_id[0])
        return;
    if (r)
        log_info("%s%s%s: %s %s: denied or failed: %s", audit->who,
                 audit->peer_address[0] ? " at " : "", audit->peer_address, audit->method,
                 audit->target, err.message);
    // The entry was already written, in the same transaction as the change.
    if (!r && call->audit_written && !call->method->several_steps)
        return;
    if (r)
        set_result(call, err.code == EPERM || err.code == EMLINK ? "refused" : "failed",
                   err.message);
    else
        set_result(call, "done", "");
    bool changes = !r || call->audit_written;
    if ((changes || may_note_refusal(call->api->audit, call->caller)) &&
        write_entry(call, changes ? RECORD_AUDIT : RECORD_REFUSAL))
        log_warning("%s: %s %s: %s", audit->who, audit->method, audit->target, call->err.message);
    call->err = err;
}

// ---- audit.write ----

int api_audit_write(struct api_call *call)
{
    struct audit_record *audit = &call->audit;
    const char *id = api_text(call, "id"), *fault = api_text(call, "error");
    const struct machine_entry *entry = api_read_machine(call) ? NULL : api_find_machine(call);
    if (!entry)
        return -call->err.code;
    char method[sizeof(audit->method)];
    snprintf(method, sizeof(method), "vm.%.36s", api_text(call, "method"));
    choose_id(call);
    if (id) { // the entry keeps its time, which is the ID's prefix
        snprintf(call->audit_id, sizeof(call->audit_id), "%s", id);
        audit->begun_ms = strtoull(id, NULL, 16);
    }
    audit_copy_text(audit->who, sizeof(audit->who), api_text(call, "who"));
    audit_copy_text(audit->peer_address, sizeof(audit->peer_address), api_text(call, "origin"));
    audit_copy_text(audit->host, sizeof(audit->host), call->api->host);
    audit_copy_text(audit->tenant, sizeof(audit->tenant), entry->machine.tenant);
    audit_copy_text(audit->method, sizeof(audit->method), method);
    audit_copy_text(audit->target, sizeof(audit->target), entry->machine.name);
    const char *outcome = fault ? "failed" : "done";
    set_result(call, id ? outcome : "begun", fault ? fault : "");
    int r = write_entry(call, RECORD_AUDIT);
    if (!r)
        call->result = json_pack("{s:s}", "id", call->audit_id);
    call->audit_id[0] = 0; // this method itself has no entry
    return r;
}

// ---- cluster.audit ----

struct page {
    struct api_call *call;
    json_t *list;
    char through[AUDIT_ID_SIZE]; // all entries up to this one were read
    bool more;
};

static int audit_add_entry(void *opaque, struct record *record, uint64_t written_ms)
{
    struct page *page = opaque;
    const struct audit_record *audit = &record->value.audit;
    snprintf(page->through, sizeof(page->through), "%.21s", record->key.name);
    if (!api_sees(page->call, audit->tenant))
        return 0;
    json_t *entry = json_from_fields((struct json_field[]){
        {"id", json_string(record->key.name)},
        {"time_ms", json_integer((json_int_t)audit->begun_ms)},
        {"who", json_string(audit->who)},
        {"origin", json_string(audit->peer_address)},
        {"tenant", json_string(audit->tenant)},
        {"host", json_string(audit->host)},
        {"method", json_string(audit->method)},
        {"target", json_string(audit->target)},
        {"result", json_string(audit->result)},
        {"reason", json_string(audit->reason)},
        {NULL, NULL},
    });
    return json_array_append_new(page->list, entry) ? -ENOMEM : 0;
}

static const char *id_of(const json_t *list, size_t i)
{
    return json_string_value(json_object_get(json_array_get(list, i), "id"));
}

// Reads one of the lists until the page is full. Other tenants' entries don't fill it, so that the
// caller doesn't learn from the end of a page when others have changed something.
static int audit_read_list(struct page *page, enum record_kind kind, const char *after,
                           unsigned limit)
{
    char from[AUDIT_ID_SIZE];
    int r = 0;
    snprintf(page->through, sizeof(page->through), "%s", after);
    do {
        memcpy(from, page->through, sizeof(from));
        r = record_client_list(&page->call->records, kind, from, limit, audit_add_entry, page,
                               &page->more, &page->call->err);
        if (strcmp(from, page->through) == 0)
            page->more = false; // there was nothing that this version can read
    } while (!r && page->more && json_array_size(page->list) < limit);
    return r;
}

// Merges the two lists: moves the earliest entry to `out`. Returns false if there is none, or if
// the other list may have an earlier entry that wasn't read yet.
static bool take_next(struct page pages[2], json_t *out)
{
    const char *first = id_of(pages[0].list, 0), *second = id_of(pages[1].list, 0);
    int next = !second || (first && strcmp(first, second) < 0) ? 0 : 1;
    const struct page *other = &pages[!next];
    const char *id = next ? second : first;
    if (!id || (other->more && strcmp(id, other->through) > 0))
        return false;
    json_array_append(out, json_array_get(pages[next].list, 0));
    json_array_remove(pages[next].list, 0);
    return true;
}

// Returns the ID after which the next page starts, or "" if there is none.
static const char *next_page(const struct page pages[2], const json_t *out, size_t limit)
{
    const char *last = "";
    if (json_array_size(out) == limit &&
        (pages[0].more || pages[1].more || id_of(pages[0].list, 0) || id_of(pages[1].list, 0)))
        return id_of(out, limit - 1);
    for (int i = 0; i < 2; i++)
        if (pages[i].more && (!last[0] || strcmp(pages[i].through, last) < 0))
            last = pages[i].through;
    return last;
}

int api_cluster_audit(struct api_call *call)
{
    char since[AUDIT_ID_SIZE];
    const char *after = api_text(call, "after");
    unsigned limit = (unsigned)api_number(call, "limit", LIST_LIMIT);
    struct page pages[2] = {{.call = call, .list = json_array()},
                            {.call = call, .list = json_array()}};
    json_t *all = json_array();
    int r = 0;
    format_time_id(api_number(call, "since_ms", 0), since);
    for (int i = 0; i < 2 && !r; i++)
        r = audit_read_list(&pages[i], i ? RECORD_REFUSAL : RECORD_AUDIT, after ? after : since,
                            limit);
    while (!r && json_array_size(all) < limit && take_next(pages, all))
        ;
    const char *last = next_page(pages, all, limit);
    call->result = json_pack("{s:o, s:b, s:s}", "entries", all, "more", last[0] != 0, "last", last);
    json_decref(pages[0].list);
    json_decref(pages[1].list);
    return r;
}
