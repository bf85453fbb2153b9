#include "cluster/member/client_hosts.h"

#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "base/tls/certificates.h"
#include "cluster/member/filter_index.h"
#include "cluster/member/member_certificates.h"
#include "cluster/member/membership.h"
#include "cluster/member/subject.h"
#include "cluster/member/watch_filter.h"
#include "cluster/records/path_policy.h"
#include "cluster/records/records.h"

bool member_find_client_host(struct member *member, uint64_t id, struct member_record *record)
{
    uint8_t key[CLIENT_HOST_KEY_SIZE];
    client_host_key(key, id);
    const struct mvcc_version *version = member_stored(member, key, sizeof(key));
    return version && member_record_decode(record, mvcc_value(version));
}

void member_each_client_host(struct member *member,
                             void (*each)(void *context, const struct member_record *record),
                             void *context)
{
    static const struct store_bytes prefix = {(const uint8_t *)"\0agent/", 7};
    struct member_record record;
    struct mvcc_key *key = NULL;
    while ((key = mvcc_next(&member->state_machine->mvcc, prefix, key)))
        if (member_record_decode(&record, mvcc_value(mvcc_newest(key))))
            each(context, &record);
}

// ---- permissions ----

static bool client_hosts_begins_with(struct store_bytes key, const char *prefix)
{
    size_t length = strlen(prefix);
    return key.length >= length && memcmp(key.data, prefix, length) == 0;
}

// Whether the whole range lies within the records.
static bool is_of_records(struct store_bytes key, enum store_span span, struct store_bytes end)
{
    uint8_t last[sizeof(RECORD_PREFIX)];
    struct store_bytes limit = {last, store_prefix_end(store_string(RECORD_PREFIX), last)};
    if (!client_hosts_begins_with(key, RECORD_PREFIX))
        return false;
    return span == STORE_ONE || (span == STORE_UNTIL && store_bytes_compare(end, limit) <= 0);
}

static bool may_write(const struct tls_subject *who, const struct store_op *op)
{
    static const enum record_kind own[] = {RECORD_HOST, RECORD_HOST_STATUS, RECORD_RENEWAL,
                                           RECORD_HOST_COPY, RECORD_LOAD};
    struct record_key key;
    if (op->kind == STORE_DELETE && op->span != STORE_ONE)
        return false;
    if (record_key_parse(op->key, &key) || key.kind == RECORD_SETTINGS ||
        key.kind == RECORD_MANAGER || key.kind == RECORD_REFUSED || key.kind == RECORD_TOKEN ||
        key.kind == RECORD_NETWORK || key.kind == RECORD_REPOSITORY || key.kind == RECORD_SCHEDULE)
        return false;
    // Members must decode these records for filtered watches.
    if ((key.kind == RECORD_OWNER || key.kind == RECORD_TOMBSTONE) && op->kind == STORE_PUT)
        return op->value.length <= FILTER_RECORD_MAX;
    // Without its host record, a client host would be mistaken for a member.
    if (key.kind == RECORD_HOST && op->kind == STORE_DELETE)
        return false;
    // A client host updates a tenant's record for accounting, but can't create or remove tenants.
    if (key.kind == RECORD_TENANT && op->kind == STORE_DELETE)
        return false;
    if ((key.kind == RECORD_AUDIT || key.kind == RECORD_REFUSAL) && op->kind == STORE_DELETE)
        return false;
    if (key.kind == RECORD_IMAGE && op->kind == STORE_DELETE)
        return false;
    if (key.kind == RECORD_IMAGE_COPY)
        return strcmp(strchr(key.name, '/') + 1, who->name) == 0;
    if (key.kind == RECORD_IMAGE_JOB) {
        *strchr(key.name, '/') = 0;
        return strcmp(key.name, who->name) == 0;
    }
    for (size_t i = 0; i < sizeof(own) / sizeof(own[0]); i++)
        if (key.kind == own[i])
            return strcmp(key.name, who->name) == 0;
    return true;
}

static bool may_all(const struct tls_subject *who, const struct store_op *ops, size_t count)
{
    for (size_t i = 0; i < count; i++)
        if (ops[i].kind == STORE_RANGE ? !is_of_records(ops[i].key, ops[i].span, ops[i].end)
                                       : !may_write(who, &ops[i]))
            return false;
    return true;
}

bool client_host_may_txn(const struct tls_subject *who, const struct store_txn *txn)
{
    for (size_t i = 0; i < txn->compare_count; i++)
        if (!client_hosts_begins_with(txn->compares[i].key, RECORD_PREFIX))
            return false;
    return may_all(who, txn->then, txn->then_count) &&
           may_all(who, txn->otherwise, txn->otherwise_count);
}

static bool are_equal_limits(const char *a, const char *b)
{
    json_auto_t *one = a ? json_loads(a, 0, NULL) : NULL,
                *other = b ? json_loads(b, 0, NULL) : NULL;
    return one == other || json_equal(one, other);
}

// Whether client_host_may_replace() reads the old record. Decoding it for all kinds would be slow.
static bool client_host_rule_needs_old(enum record_kind kind)
{
    return kind == RECORD_MACHINE || kind == RECORD_TENANT || kind == RECORD_IMAGE ||
           kind == RECORD_AUDIT || kind == RECORD_REFUSAL;
}

bool client_host_may_replace(const struct tls_subject *who, enum record_kind kind,
                             const union record_value *before, const union record_value *after)
{
    switch (kind) {
    case RECORD_HOST: // hosts trust the client flag, and a removal revokes the certificate
        return after->host.client && tls_subject_is(who, after->host.certificate);
    case RECORD_MACHINE:
        return path_policy_is_kept(before ? &before->machine : NULL, &after->machine);
    case RECORD_TENANT: // only the change counter may differ
        return before && are_equal_limits(before->tenant.limits, after->tenant.limits);
    case RECORD_IMAGE: // other hosts verify pieces against this record
        return !before || !before->image.list[0] ||
               (strcmp(before->image.list, after->image.list) == 0 &&
                before->image.size == after->image.size &&
                before->image.pieces == after->image.pieces &&
                strcmp(before->image.checksum, after->image.checksum) == 0);
    case RECORD_AUDIT:
    case RECORD_REFUSAL:
        return strcmp(after->audit.host, who->name) == 0 &&
               (!before || strcmp(before->audit.host, who->name) == 0);
    default:
        return true;
    }
}

// Other hosts treat a host with a lease as a member, unless its host record has the client flag. In
// failsafe mode they would wait for its confirmations. But agents write the host record only after
// registering. So the member sets the flag, and the host has to repeat its request.
static enum store_status client_host_require_flag(struct member *member,
                                                  const struct tls_subject *who)
{
    const struct record_key parsed = record_key_of(RECORD_HOST, who->name);
    union record_value value = {0};
    char key[RECORD_KEY_SIZE];
    record_key_format(&parsed, key);
    const struct mvcc_version *old = member_stored(member, key, strlen(key));
    if (stored_host_is_client(old))
        return STORE_OK;
    if (old) // the record of an earlier member with this name, which may be drained
        record_decode(RECORD_HOST, mvcc_value(old), &value, NULL);
    value.host.client = true;
    // Removing the host revokes this certificate.
    tls_subject_describe(who, member->options.own_tls, value.host.certificate,
                         sizeof(value.host.certificate));
    auto_free char *text = record_encode(RECORD_HOST, &value, clock_realtime_ns() / NSEC_PER_MSEC);
    record_free(RECORD_HOST, &value);
    if (!text)
        return STORE_BUSY;
    const struct store_op put = {
        .kind = STORE_PUT, .key = store_string(key), .value = store_string(text)};
    const struct store_compare unchanged = {
        .target = STORE_MOD, .relation = STORE_EQUAL, .key = put.key, .number = old ? old->mod : 0};
    const struct store_txn txn = {
        .compares = &unchanged, .compare_count = 1, .then = &put, .then_count = 1};
    enum store_status status = member_propose_txn(member, &txn, NULL);
    return status == STORE_OK ? STORE_BUSY : status;
}

static enum store_status client_host_check_put(struct member *member, const struct tls_subject *who,
                                               const struct store_op *op)
{
    union record_value before = {0}, after = {0};
    struct record_key key;
    if (op->kind != STORE_PUT || record_key_parse(op->key, &key))
        return STORE_OK;
    const struct mvcc_version next = {.value = (uint8_t *)(uintptr_t)op->value.data,
                                      .length = (uint32_t)op->value.length};
    // stored_host_is_client() searches the text, so refuse a record in which it can't find the
    // client flag.
    if (key.kind == RECORD_HOST && !stored_host_is_client(&next))
        return STORE_DENIED;
    // Hosts decide nothing while they can't read a record, so such a record would stop the cluster.
    if (record_decode(key.kind, op->value, &after, NULL))
        return STORE_DENIED;
    const struct mvcc_version *version = client_host_rule_needs_old(key.kind)
                                             ? member_stored(member, op->key.data, op->key.length)
                                             : NULL;
    const bool known = version && record_decode(key.kind, mvcc_value(version), &before, NULL) == 0;
    const bool may = client_host_may_replace(who, key.kind, known ? &before : NULL, &after);
    record_free(key.kind, &before);
    record_free(key.kind, &after);
    if (!may)
        return STORE_DENIED;
    // Only a registration sets the client flag, not a renewal. A replaced client host still sends
    // renewals, and would flag the member that has taken over its name.
    return key.kind == RECORD_HOST_STATUS ? client_host_require_flag(member, who) : STORE_OK;
}

enum store_status client_host_check_txn(struct member *member, const struct tls_subject *who,
                                        const struct store_txn *txn)
{
    enum store_status status = client_host_may_txn(who, txn) ? STORE_OK : STORE_DENIED;
    for (size_t i = 0; status == STORE_OK && i < txn->then_count; i++)
        status = client_host_check_put(member, who, &txn->then[i]);
    for (size_t i = 0; status == STORE_OK && i < txn->otherwise_count; i++)
        status = client_host_check_put(member, who, &txn->otherwise[i]);
    return status;
}

bool client_host_may_watch(const struct tls_subject *who, struct store_bytes key,
                           enum store_span span, struct store_bytes end, const char *filter_host)
{
    return is_of_records(key, span, end) && (!filter_host || strcmp(filter_host, who->name) == 0);
}

bool client_host_may_ask(enum protocol_request kind)
{
    switch (kind) {
    case REQUEST_TXN: // client_host_may_txn() checks its operations
    case REQUEST_WATCH:
    case REQUEST_WATCH_CANCEL:
    case REQUEST_PROGRESS:
    case REQUEST_STATUS:
    case REQUEST_MEMBERS:
    case REQUEST_ACCESS:
    case REQUEST_ACCESS_WAIT:
    case REQUEST_HOST_RENEW:
        return true;
    default:
        return false;
    }
}

// ---- data that client hosts poll ----

static void put_members(struct member *member, struct byte_writer *w)
{
    struct member_record records[RAFT_MEMBERS_MAX];
    unsigned count = member_list_records(member, records, RAFT_MEMBERS_MAX);
    byte_writer_u16(w, (uint16_t)count);
    // This member comes first, because it is the leader.
    for (unsigned pass = 0; pass < 2; pass++)
        for (unsigned i = 0; i < count; i++)
            if ((records[i].id == member->id) == (pass == 0))
                byte_writer_string(w, member_client_address(member, &records[i]));
}

static void put_removed(struct member *member, struct byte_writer *w)
{
    static const struct store_bytes prefix = {(const uint8_t *)"\0gone/", 6};
    struct mvcc_key *key = NULL;
    size_t at = w->length;
    uint32_t count = 0;
    uint64_t id;
    byte_writer_u32(w, 0);
    while ((key = mvcc_next(&member->state_machine->mvcc, prefix, key))) {
        if (!member_gone_key_parse(key->key, &id))
            continue;
        byte_writer_u64(w, id);
        count++;
    }
    byte_writer_patch_u32(w, at, count);
}

static void put_revoked(struct member *member, struct byte_writer *w)
{
    struct client_record record;
    struct mvcc_key *key = NULL;
    size_t at = w->length;
    uint32_t count = 0;
    byte_writer_u32(w, 0);
    while ((key = member_next_client(member, key, &record))) {
        if (!record.revoked)
            continue;
        byte_writer_u64(w, record.id);
        count++;
    }
    byte_writer_patch_u32(w, at, count);
}

static void put_refused(struct member *member, struct byte_writer *w)
{
    const struct store_bytes prefix = store_string(record_kind_prefix(RECORD_REFUSED));
    struct mvcc_key *key = NULL;
    size_t at = w->length;
    uint32_t count = 0;
    byte_writer_u32(w, 0);
    while ((key = mvcc_next(&member->state_machine->mvcc, prefix, key))) {
        struct record_key name;
        if (record_key_parse(key->key, &name) || !member_refuses_digest(member, name.name))
            continue;
        byte_writer_string(w, name.name);
        count++;
    }
    byte_writer_patch_u32(w, at, count);
}

// Returns the checksum. The caller frees `lists`.
static uint32_t put_lists(struct member *member, struct byte_writer *lists)
{
    byte_writer_init(lists);
    put_members(member, lists);
    put_removed(member, lists);
    put_revoked(member, lists);
    put_refused(member, lists);
    return crc32c(0, lists->data, lists->length);
}

uint32_t member_access_sum(struct member *member)
{
    struct byte_writer lists;
    uint32_t sum = put_lists(member, &lists);
    byte_writer_free(&lists);
    return sum;
}

bool member_access_has_changed(const struct member *member, uint64_t since)
{
    const struct mvcc *mvcc = &member->state_machine->mvcc;
    if (!since || since < mvcc->compacted)
        return true;
    for (size_t at = mvcc_event_find(mvcc, since + 1); at < mvcc->event_count; at++) {
        struct store_bytes key = mvcc_event_at(mvcc, at)->key->key;
        if (key.data[0] == 0 || client_hosts_begins_with(key, record_kind_prefix(RECORD_REFUSED)))
            return true;
    }
    return false;
}

enum store_status member_request_access(struct member *member, const struct request *request,
                                        struct byte_reader *body)
{
    struct byte_writer lists = {0};
    struct member_record record;
    uint64_t id = byte_reader_u64(body);
    uint32_t known = byte_reader_u32(body);
    if (body->failed || byte_reader_left(body))
        return STORE_INVALID;
    if (member_was_removed(member, id) || !member_find_client_host(member, id, &record))
        return STORE_MEMBER_NOT_FOUND;
    uint32_t sum = member_clients_access_sum(member);
    if (sum != known)
        sum = put_lists(member, &lists);
    // A host may only invalidate its own token. Without a certificate, its id is trusted.
    const struct tls_subject *subject = member_client_subject(request->client);
    uint64_t own_id;
    if (!subject || !subject_id(subject, &own_id) || own_id == id)
        member_client_end_token(request->client, id);
    struct byte_writer *w = member_begin_answer(member);
    byte_writer_bytes(w, member->identity.cluster, sizeof(member->identity.cluster));
    byte_writer_u32(w, sum);
    if (sum != known)
        byte_writer_bytes(w, lists.data, lists.length);
    w->failed = w->failed || lists.failed;
    byte_writer_free(&lists);
    return member_answer(request, w);
}

enum store_status member_request_host_renew(struct member *member, const struct request *request,
                                            struct byte_reader *body)
{
    struct member_record record;
    const struct tls_subject *subject = member_client_subject(request->client);
    auto_free char *certificate = NULL;
    size_t length;
    uint64_t id;
    const uint8_t *csr = byte_reader_blob(body, CERTIFICATE_TEXT_MAX, &length);
    if (!csr || byte_reader_left(body))
        return STORE_INVALID;
    // A client host only gets a certificate for the id in its current certificate.
    if (!member->options.own_tls)
        return STORE_NO_CA;
    if (!subject || !subject_is_client_host(subject) || !subject_id(subject, &id) ||
        member_was_removed(member, id) || !member_find_client_host(member, id, &record))
        return STORE_DENIED;
    if (!member_client_may_renew(request->client))
        return STORE_BUSY;
    auto_free char *text = strndup((const char *)csr, length);
    enum store_status status =
        text ? member_ca_sign_host(member, &record, text, &certificate) : STORE_BUSY;
    if (status != STORE_OK)
        return status;
    struct byte_writer *w = member_begin_answer(member);
    byte_writer_string(w, certificate);
    return member_answer(request, w);
}
