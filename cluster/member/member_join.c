// Join tokens, and the admission of hosts with them. A token admits one host. One transaction marks
// the token as used and writes the member's record and its certificate. The token stays known until
// the host is up and running, but only for that host. So a host that was killed before it got the
// answer can ask again with the same id.
#include <gnutls/crypto.h>
#include <gnutls/gnutls.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/secret_digest.h"
#include "base/tls/certificates.h"
#include "cluster/member/backend.h"
#include "cluster/member/client_hosts.h"
#include "cluster/member/member_certificates.h"
#include "cluster/member/membership.h"
#include "cluster/store/client/store_admin.h"

enum {
    TOKEN_PREFIX = 7,
    TOKEN_KEY_SIZE = TOKEN_PREFIX + SECRET_DIGEST_SIZE - 1,
    TOKEN_UNUSED = 8, // size of an unused token's value: the expiry time
    TOKEN_USED = 16,  // size of a used token's value: the expiry time and the member's id
    EXPIRED_AT_ONCE = 16,
    CERTIFICATE_PREFIX = 13,
    CERTIFICATE_KEY_SIZE = CERTIFICATE_PREFIX + 16,
};

static const char token_prefix[TOKEN_PREFIX] = {0, 't', 'o', 'k', 'e', 'n', '/'};

static bool token_key(uint8_t key[TOKEN_KEY_SIZE], const char *secret)
{
    // The store only has the token's digest, so read access to the store isn't enough to join.
    char digest[SECRET_DIGEST_SIZE];
    if (strlen(secret) != STORE_SECRET_SIZE - 1 || !secret_digest(secret, digest))
        return false;
    memcpy(key, token_prefix, TOKEN_PREFIX);
    memcpy(key + TOKEN_PREFIX, digest, SECRET_DIGEST_SIZE - 1);
    return true;
}

// The clock only affects what the leader proposes. Applying the log doesn't depend on it.
static bool has_expired(const struct mvcc_version *token)
{
    return token->length < TOKEN_UNUSED ||
           bytes_get_u64(token->value) < clock_realtime_ns() / NSEC_PER_SEC;
}

// ---- creating a token ----

// Lists expired tokens, which the transaction for the next token deletes.
static unsigned member_join_list_expired(struct member *member, struct store_op *ops, unsigned max)
{
    const struct store_bytes prefix = {(const uint8_t *)token_prefix, TOKEN_PREFIX};
    struct mvcc_key *key = NULL;
    unsigned count = 0;
    while (count < max && (key = mvcc_next(&member->state_machine->mvcc, prefix, key)))
        if (has_expired(mvcc_newest(key)))
            ops[count++] = (struct store_op){.kind = STORE_DELETE, .key = key->key};
    return count;
}

enum store_status member_request_token(struct member *member, const struct request *request,
                                       struct byte_reader *body)
{
    struct store_op ops[1 + EXPIRED_AT_ONCE];
    uint8_t key[TOKEN_KEY_SIZE], value[TOKEN_UNUSED];
    char secret[STORE_SECRET_SIZE];
    uint64_t until = byte_reader_u64(body);
    if (body->failed || !byte_reader_string(body, secret, sizeof(secret)) ||
        !token_key(key, secret))
        return STORE_INVALID;
    // The requesting host's clock may be wrong. So the leader, which checks tokens, adds the
    // lifetime to its own time. Older clients send only an expiry time.
    if (byte_reader_left(body)) {
        uint64_t seconds = byte_reader_u64(body);
        if (body->failed || seconds > UINT32_MAX)
            return STORE_INVALID;
        until = clock_realtime_ns() / NSEC_PER_SEC + seconds;
    }
    if (member_stored(member, key, sizeof(key)))
        return STORE_DENIED;
    bytes_put_u64(value, until);
    ops[0] = (struct store_op){
        .kind = STORE_PUT, .key = {key, sizeof(key)}, .value = {value, sizeof(value)}};
    struct store_txn txn = {
        .then = ops, .then_count = 1 + member_join_list_expired(member, ops + 1, EXPIRED_AT_ONCE)};
    return member_propose_txn(member, &txn, request);
}

// ---- using a token ----

bool member_end_token(struct member *member, uint64_t id)
{
    const struct store_bytes prefix = {(const uint8_t *)token_prefix, TOKEN_PREFIX};
    struct mvcc_key *key = NULL;
    while ((key = mvcc_next(&member->state_machine->mvcc, prefix, key))) {
        const struct mvcc_version *token = mvcc_newest(key);
        if (token->length != TOKEN_USED || bytes_get_u64(token->value + TOKEN_UNUSED) != id)
            continue;
        const struct store_op removal = {.kind = STORE_DELETE, .key = key->key};
        const struct store_txn txn = {.then = &removal, .then_count = 1};
        (void)member_propose_txn(member, &txn, NULL);
        return true;
    }
    return false;
}

// The state of one request to join.
struct admission {
    struct member_record record;
    const struct mvcc_version *token;
    uint8_t token_key[TOKEN_KEY_SIZE], token_value[TOKEN_USED];
    uint8_t member_key[MEMBER_KEY_SIZE], certificate_key[CERTIFICATE_KEY_SIZE];
    size_t member_key_length;
    struct byte_writer value; // the encoded record
    char *certificate;        // NULL: the host asked for none
    bool again;
};

struct namesake {
    const struct member_record *record;
    bool found;
};

static void compare_name(void *context, const struct member_record *other)
{
    struct namesake *namesake = context;
    if (other->id != namesake->record->id && strcmp(other->name, namesake->record->name) == 0)
        namesake->found = true;
}

// The permissions of a client host depend on its name, so no other host may have that name. Two
// members may share a name until their hosts register, which removes the replaced one. A witness
// never registers, so its predecessor would keep counting toward the quorum.
static bool name_is_taken(struct member *member, const struct member_record *record,
                          const struct member_record *members, unsigned count)
{
    struct namesake namesake = {.record = record};
    member_each_client_host(member, compare_name, &namesake);
    const enum desired_role role = record->desired_role;
    for (unsigned i = 0; (role == DESIRED_ROLE_CLIENT || role == DESIRED_ROLE_VOTER) && i < count;
         i++)
        compare_name(&namesake, &members[i]);
    return namesake.found;
}

// Decides the role of a new host that leaves the choice to the cluster. A host that asks again
// keeps its role.
static enum store_status decide_role(struct member *member, struct admission *a)
{
    struct member_record records[RAFT_MEMBERS_MAX], there;
    enum desired_role desired = a->record.desired_role;
    unsigned count = member_list_records(member, records, RAFT_MEMBERS_MAX);
    if (a->again && member_find_record(member, a->record.id, &there))
        a->record.desired_role = there.desired_role;
    else if (a->again)
        a->record.desired_role = DESIRED_ROLE_CLIENT;
    else if (desired == DESIRED_ROLE_ANY)
        a->record.desired_role =
            count < MEMBER_MEMBERS_AUTO ? DESIRED_ROLE_AUTO : DESIRED_ROLE_CLIENT;
    else if (member->backend->location && desired == DESIRED_ROLE_VOTER)
        return STORE_NO_VOTERS;
    else if (desired != DESIRED_ROLE_CLIENT && count >= RAFT_MEMBERS_MAX)
        return STORE_MEMBERS_ENOUGH;
    if (name_is_taken(member, &a->record, records, count))
        return STORE_NAME_TAKEN;
    if (a->record.desired_role == DESIRED_ROLE_CLIENT)
        a->record.peer[0] = 0; // members never connect to a client host
    else if (!a->record.peer[0])
        return STORE_INVALID;
    return STORE_OK;
}

// Whether the token is unused, or was used by this same host, which hasn't become a voter since.
static bool is_admitted(struct member *member, struct admission *a)
{
    struct raft_status status;
    struct member_record there;
    if (!a->token || has_expired(a->token))
        return false;
    bool known = member_find_record(member, a->record.id, &there) ||
                 member_find_client_host(member, a->record.id, &there);
    if (a->token->length == TOKEN_UNUSED)
        return !known && !member_was_removed(member, a->record.id);
    member->backend->inspect(member, &status);
    a->again = a->token->length == TOKEN_USED &&
               bytes_get_u64(a->token->value + TOKEN_UNUSED) == a->record.id && known &&
               !(raft_configuration_roles(status.configuration, a->record.id) & RAFT_VOTER);
    return a->again;
}

static enum store_status propose_admission(struct member *member, const struct request *request,
                                           struct admission *a)
{
    bytes_put_u64(a->token_value, bytes_get_u64(a->token->value));
    bytes_put_u64(a->token_value + TOKEN_UNUSED, a->record.id);
    member_key(a->member_key, a->record.id);
    a->member_key_length = MEMBER_KEY_SIZE;
    if (a->record.desired_role == DESIRED_ROLE_CLIENT) {
        client_host_key(a->member_key, a->record.id);
        a->member_key_length = CLIENT_HOST_KEY_SIZE;
    }
    protocol_id_key(a->certificate_key, "\0certificate/", CERTIFICATE_PREFIX, a->record.id);
    const struct store_bytes token = {a->token_key, TOKEN_KEY_SIZE};
    const struct store_bytes member_bytes = {a->member_key, a->member_key_length};
    const struct store_bytes certificate = {a->certificate_key, CERTIFICATE_KEY_SIZE};
    struct store_compare compares[2] = {
        {.target = STORE_MOD, .relation = STORE_EQUAL, .key = token, .number = a->token->mod},
        {.target = STORE_VERSION,
         .relation = a->again ? STORE_GREATER : STORE_EQUAL,
         .key = member_bytes},
    };
    struct store_op ops[4] = {
        {.kind = STORE_PUT, .key = token, .value = {a->token_value, TOKEN_USED}},
        {.kind = STORE_PUT, .key = member_bytes, .value = {a->value.data, a->value.length}},
    };
    struct store_txn txn = {.compares = compares, .compare_count = 2, .then = ops, .then_count = 2};
    if (a->certificate) {
        ops[2] = (struct store_op){
            .kind = STORE_PUT, .key = certificate, .value = store_string(a->certificate)};
        ops[3] = (struct store_op){.kind = STORE_RANGE, .key = certificate};
        txn.then_count = 4;
    }
    return a->value.failed ? STORE_BUSY : member_propose_txn(member, &txn, request);
}

static enum store_status admit(struct member *member, const struct request *request,
                               struct admission *a, const char *csr)
{
    if (!is_admitted(member, a))
        return STORE_DENIED;
    enum store_status status = decide_role(member, a);
    // A request without a valid token must not cause the work of signing.
    if (status == STORE_OK && csr)
        status = member_ca_sign_host(member, &a->record, csr, &a->certificate);
    if (status != STORE_OK)
        return status;
    member_record_encode(&a->value, &a->record);
    return propose_admission(member, request, a);
}

enum store_status member_request_join(struct member *member, const struct request *request,
                                      struct byte_reader *body)
{
    struct admission a = {.again = false};
    char secret[STORE_SECRET_SIZE], *csr = NULL;
    if (!byte_reader_string(body, secret, sizeof(secret)) || !token_key(a.token_key, secret))
        return STORE_DENIED;
    if (request->kind == REQUEST_ENROL) {
        size_t length;
        const uint8_t *bytes = byte_reader_blob(body, CERTIFICATE_TEXT_MAX, &length);
        csr = bytes ? strndup((const char *)bytes, length) : NULL;
        if (!csr)
            return STORE_INVALID;
    }
    size_t left = byte_reader_left(body);
    const struct store_bytes record = {byte_reader_view(body, left), left};
    enum store_status status = STORE_INVALID;
    byte_writer_init(&a.value);
    a.token = member_stored(member, a.token_key, TOKEN_KEY_SIZE);
    if (member_record_decode(&a.record, record) && a.record.id != RAFT_NONE)
        status = admit(member, request, &a, csr);
    byte_writer_free(&a.value);
    free(a.certificate);
    free(csr);
    return status;
}

// ---- answers ----

// Appends the certificate that the transaction has read back, and the CA's.
static void member_join_put_certificates(struct member *member, const struct request *request,
                                         const struct byte_writer *answer, struct byte_writer *w)
{
    struct store_result result;
    struct client_record client;
    const struct mvcc_version *ca =
        member_stored(member, MEMBER_CA_CERTIFICATE_KEY, sizeof(MEMBER_CA_CERTIFICATE_KEY) - 1);
    if (store_result_decode(&result, answer->data, answer->length)) {
        w->failed = true;
        return;
    }
    const struct store_op_result *last = result.op_count ? &result.ops[result.op_count - 1] : NULL;
    bool found = ca && last && last->key_value_count;
    struct store_bytes own = found ? last->key_values[0].value : (struct store_bytes){NULL, 0};
    if (found && request->kind == REQUEST_CLIENT_SIGN) {
        found = client_record_decode(&client, own);
        own = client.certificate;
    }
    if (found) {
        byte_writer_blob(w, own.data, own.length);
        byte_writer_blob(w, ca->value, ca->length);
    }
    w->failed = w->failed || !found;
    store_result_free(&result);
}

// Whether the transaction has added a member, and not a client host.
static bool has_added_member(struct member *member, const struct member_record *records,
                             unsigned count, uint64_t revision)
{
    uint8_t key[MEMBER_KEY_SIZE];
    for (unsigned i = 0; i < count; i++) {
        member_key(key, records[i].id);
        const struct mvcc_version *version = member_stored(member, key, sizeof(key));
        if (version && (version->create == revision || version->mod == revision))
            return true;
    }
    return false;
}

// A new member needs etcd's URL and login. Client hosts must not get the login, because it grants
// all permissions.
static void put_etcd_location(const struct member *member, struct byte_writer *w)
{
    char *text = json_dumps(member->backend->location(member), JSON_COMPACT);
    if (text)
        byte_writer_string(w, text);
    w->failed = w->failed || !text;
    free(text);
}

void member_answer_change(struct member *member, const struct request *request,
                          const struct byte_writer *answer)
{
    bool joins = request->kind == REQUEST_JOIN || request->kind == REQUEST_ENROL;
    bool needs_location = false;
    if (answer->length <= 10 || answer->data[0] != STORE_OK || !answer->data[9]) {
        member_answer_status(request, STORE_DENIED);
        return;
    }
    struct byte_writer *w = member_begin_answer(member);
    if (joins) {
        struct member_record records[RAFT_MEMBERS_MAX];
        unsigned count = member_list_records(member, records, RAFT_MEMBERS_MAX);
        byte_writer_bytes(w, member->identity.cluster, sizeof(member->identity.cluster));
        byte_writer_u16(w, (uint16_t)count);
        for (unsigned i = 0; i < count; i++)
            member_record_encode(w, &records[i]);
        needs_location = member->backend->location &&
                         has_added_member(member, records, count, bytes_get_u64(answer->data + 1));
    }
    if (request->kind == REQUEST_ENROL || request->kind == REQUEST_CLIENT_SIGN)
        member_join_put_certificates(member, request, answer, w);
    if (needs_location)
        put_etcd_location(member, w);
    member_answer(request, w);
}
