// Decides who may do what, by certificates that the cluster has made.
//
// A host's certificate carries its member's id. It is valid until that member is removed. Each
// member knows that from the key "\0gone/" with the id, as soon as it has applied the removal. A
// client's certificate carries an id of its own, and the store records whether it was revoked.
//
// Both are deny lists, not allow lists. So a member that is behind may accept a certificate that
// others refuse, but it never refuses the peer that would bring it up to date.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/ids.h"
#include "base/tls/certificates.h"
#include "base/tls/tls.h"
#include "cluster/member/member_certificates.h"
#include "cluster/member/membership.h"
#include "cluster/member/subject.h"
#include "cluster/records/records.h"

enum { REVOKED_AT_ONCE = 64, EXPIRED_AT_ONCE = 16 };

// ---- checking certificates ----

static bool find_client(struct member *member, uint64_t id, struct client_record *record)
{
    uint8_t key[CLIENT_KEY_SIZE];
    client_key(key, id);
    const struct mvcc_version *version = member_stored(member, key, sizeof(key));
    return version && client_record_decode(record, mvcc_value(version));
}

static const char *host_fault(struct member *member, const struct tls_subject *subject)
{
    uint64_t id;
    if (!certificate_id_parse(subject->id, &id))
        return "it doesn't contain a host ID";
    return member_was_removed(member, id) ? "its host was removed from the cluster" : NULL;
}

static const char *client_fault(struct member *member, const struct tls_subject *subject)
{
    struct client_record record;
    uint64_t id;
    if (!certificate_id_parse(subject->id, &id))
        return "it wasn't issued by this version of ferry, or is for another purpose";
    return find_client(member, id, &record) && record.revoked ? "it was revoked" : NULL;
}

bool member_refuses_digest(struct member *member, const char *digest)
{
    const struct record_key key = record_key_of(RECORD_REFUSED, digest);
    char text[RECORD_KEY_SIZE];
    union record_value value;
    uint64_t id;
    record_key_format(&key, text);
    const struct mvcc_version *version = member_stored(member, text, strlen(text));
    return version && (record_decode(RECORD_REFUSED, mvcc_value(version), &value, NULL) ||
                       !certificate_id_parse(value.refused.member, &id) ||
                       !member_find_record(member, id, &(struct member_record){0}));
}

static const char *member_access_foreign_fault(struct member *member,
                                               const struct tls_subject *subject)
{
    return member_refuses_digest(member, subject->digest)
               ? "its host was removed from the cluster"
               : NULL; // an external CA decides how long the certificate is valid
}

const char *member_certificate_fault(struct member *member, const struct tls_subject *subject)
{
    uint64_t now = clock_realtime_ns() / NSEC_PER_SEC;
    if (subject->ends >= 0 && now > (uint64_t)subject->ends)
        return "it has expired";
    if (!member->options.own_tls)
        return member_access_foreign_fault(member, subject);
    return subject->client ? client_fault(member, subject) : host_fault(member, subject);
}

const char *member_certificate_fault_later(struct member *member, const struct tls_subject *subject)
{
    // An open connection may outlive the host's certificate: the host renews it and uses the new
    // one for its next connection.
    if (!subject->client && !member->options.own_tls)
        return member_access_foreign_fault(member, subject);
    if (!subject->client)
        return host_fault(member, subject);
    return member_certificate_fault(member, subject);
}

bool member_is_who(struct member *member, const struct connection *connection, uint64_t id)
{
    struct tls_subject subject;
    struct member_record record;
    uint64_t shown;
    if (!member->options.own_tls || !connection_is_remote(connection))
        return true;
    // A client host is never a member, whatever its id is.
    if (!connection_subject(connection, &subject) || subject.client ||
        subject_is_client_host(&subject))
        return false;
    if (certificate_id_parse(subject.id, &shown))
        return shown == id;
    return !member_find_record(member, id, &record) || strcmp(record.name, subject.name) == 0;
}

// ---- creating a client's certificate ----

struct mvcc_key *member_next_client(struct member *member, struct mvcc_key *key,
                                    struct client_record *record)
{
    static const struct store_bytes prefix = {(const uint8_t *)"\0client/", 8};
    do
        key = mvcc_next(&member->state_machine->mvcc, prefix, key);
    while (key && !client_record_decode(record, mvcc_value(mvcc_newest(key))));
    return key;
}

// Lists records of expired certificates, which the next transaction deletes. It waits long after
// the expiry, because this clock may be ahead: without its record, a revoked certificate would be
// valid again on hosts with a correct clock.
static unsigned member_access_list_expired(struct member *member, struct store_op *ops,
                                           unsigned max)
{
    uint64_t now = clock_realtime_ns() / NSEC_PER_SEC;
    struct client_record record;
    struct mvcc_key *key = NULL;
    unsigned count = 0;
    while (count < max && (key = member_next_client(member, key, &record)))
        if (record.ends + CERTIFICATE_CLOCKS_OFF < now)
            ops[count++] = (struct store_op){.kind = STORE_DELETE, .key = key->key};
    return count;
}

static enum store_status propose_client(struct member *member, const struct request *request,
                                        const struct client_record *record)
{
    struct byte_writer value = {0};
    uint8_t key[CLIENT_KEY_SIZE];
    struct store_op ops[2 + EXPIRED_AT_ONCE];
    client_key(key, record->id);
    client_record_encode(&value, record);
    unsigned expired = member_access_list_expired(member, ops, EXPIRED_AT_ONCE);
    ops[expired] = (struct store_op){
        .kind = STORE_PUT, .key = {key, sizeof(key)}, .value = {value.data, value.length}};
    ops[expired + 1] = (struct store_op){.kind = STORE_RANGE, .key = {key, sizeof(key)}};
    struct store_txn txn = {.then = ops, .then_count = expired + 2};
    enum store_status status =
        value.failed ? STORE_BUSY : member_propose_txn(member, &txn, request);
    byte_writer_free(&value);
    return status;
}

// Writes the certificate's organisational unit (OU), which states its owner's permissions
// (member.h). "" means all permissions.
static void format_unit(const struct client_record *record, char unit[TLS_NAME_SIZE])
{
    bool tenant = record->tenant[0];
    snprintf(unit, TLS_NAME_SIZE, "%s%s%s%.40s", record->read_only ? MEMBER_UNIT_READ_ONLY : "",
             record->read_only && tenant ? " " : "", tenant ? MEMBER_UNIT_TENANT : "",
             record->tenant);
}

enum store_status member_request_client_sign(struct member *member, const struct request *request,
                                             struct byte_reader *body)
{
    struct client_record record = {.made = clock_realtime_ns() / NSEC_PER_SEC};
    auto_free char *certificate = NULL;
    size_t length;
    if (!byte_reader_string(body, record.name, sizeof(record.name)) || !name_is_free(record.name))
        return STORE_INVALID;
    record.read_only = byte_reader_u8(body);
    uint64_t seconds = byte_reader_u64(body);
    const uint8_t *bytes = byte_reader_blob(body, CERTIFICATE_TEXT_MAX, &length);
    if (byte_reader_left(body) &&
        (!byte_reader_string(body, record.tenant, sizeof(record.tenant)) ||
         !name_is_valid(record.tenant)))
        return STORE_INVALID;
    if (!bytes || !seconds || seconds > MEMBER_CLIENT_SECONDS_MAX)
        return STORE_INVALID;
    if (random_bytes(&record.id, sizeof(record.id)))
        return STORE_BUSY;
    record.id |= 1; // 0 means none
    record.ends = record.made + seconds;
    auto_free char *csr = strndup((const char *)bytes, length);
    char unit[TLS_NAME_SIZE];
    format_unit(&record, unit);
    struct certificate_subject subject = {
        .client = true, .name = record.name, .unit = unit[0] ? unit : NULL, .seconds = seconds};
    enum store_status status =
        csr ? member_ca_sign(member, csr, record.id, &subject, &certificate) : STORE_BUSY;
    if (status == STORE_OK) {
        record.certificate = store_string(certificate);
        status = propose_client(member, request, &record);
    }
    return status;
}

// ---- revoking a client's certificate ----

// Revokes all certificates with that name, or the one with that id.
enum store_status member_request_client_revoke(struct member *member, const struct request *request,
                                               struct byte_reader *body)
{
    struct byte_writer values[REVOKED_AT_ONCE];
    struct store_op ops[REVOKED_AT_ONCE];
    struct client_record record;
    struct mvcc_key *key = NULL;
    char which[MEMBER_NAME_SIZE];
    uint64_t id = 0;
    unsigned count = 0;
    bool known = false, complete = true;
    if (!byte_reader_string(body, which, sizeof(which)))
        return STORE_INVALID;
    if (!certificate_id_parse(which, &id))
        id = 0;
    while ((key = member_next_client(member, key, &record))) {
        if (strcmp(record.name, which) != 0 && record.id != id)
            continue;
        known = true;
        if (record.revoked)
            continue;
        if (count == REVOKED_AT_ONCE)
            break;
        record.revoked = true;
        byte_writer_init(&values[count]);
        client_record_encode(&values[count], &record);
        complete = complete && !values[count].failed;
        ops[count] = (struct store_op){.kind = STORE_PUT,
                                       .key = key->key,
                                       .value = {values[count].data, values[count].length}};
        count++;
    }
    struct store_txn txn = {.then = ops, .then_count = count};
    enum store_status status = known ? STORE_OK : STORE_MEMBER_NOT_FOUND;
    if (key) // more certificates than one transaction can revoke
        status = STORE_TOO_LARGE;
    else if (count)
        status = complete ? member_propose_txn(member, &txn, request) : STORE_BUSY;
    else if (known)
        member_answer_status(request, STORE_OK);
    while (count > 0)
        byte_writer_free(&values[--count]);
    return status;
}
