// Transactions of clients and of the members themselves.
#include "cluster/member/backend.h"
#include "cluster/member/client_hosts.h"
#include "cluster/member/membership.h"

enum store_status member_propose_txn(struct member *member, const struct store_txn *txn,
                                     const struct request *request)
{
    enum store_status status = store_txn_check(txn, true);
    return status == STORE_OK ? member->backend->write(member, txn, request) : status;
}

enum store_status member_answer_read(struct member *member, const struct request *request,
                                     const void *txn, size_t length)
{
    struct byte_reader r;
    byte_reader_init(&r, txn, length);
    byte_writer_reset(&member->answer);
    if (store_txn_decode(member->txn, &r) != STORE_OK ||
        state_machine_read(member->state_machine, &member->txn->txn, &member->answer))
        return STORE_BUSY;
    return member_answer(request, &member->answer);
}

// Whether one of the operations reads an earlier state.
static bool reads_past(const struct store_op *ops, size_t count)
{
    for (size_t i = 0; i < count; i++)
        if (ops[i].kind == STORE_RANGE && ops[i].revision)
            return true;
    return false;
}

static bool reads_ranges(const struct store_txn *txn)
{
    for (size_t i = 0; i < txn->then_count; i++)
        if (txn->then[i].span != STORE_ONE)
            return true;
    return false;
}

enum store_status member_request_txn(struct member *member, const struct request *request,
                                     struct byte_reader *body)
{
    uint8_t flags = byte_reader_u8(body);
    const uint8_t *bytes = body->data + body->offset;
    size_t length = byte_reader_left(body);
    const struct tls_subject *subject = member_client_subject(request->client);
    enum store_status status = store_txn_decode(member->txn, body);
    if (status != STORE_OK)
        return status;
    if (byte_reader_left(body))
        return STORE_INVALID;
    status = store_txn_check(&member->txn->txn, false);
    bool of_client_host = subject && subject_is_client_host(subject);
    if (status == STORE_OK && of_client_host)
        status = client_host_check_txn(member, subject, &member->txn->txn);
    if (status != STORE_OK)
        return status;
    bool is_past = reads_past(member->txn->txn.then, member->txn->txn.then_count);
    if (store_txn_is_read_only(&member->txn->txn)) {
        if (flags & PROTOCOL_STALE)
            return member_answer_read(member, request, bytes, length);
        if (of_client_host && reads_ranges(&member->txn->txn))
            return member_read_bulk(member, request, member_answer_read, is_past, bytes, length);
        return member_read(member, request, member_answer_read, bytes, length);
    }
    // A transaction that writes must not read an earlier revision. If etcd has compacted that
    // revision, only the etcd member that was asked refuses the transaction. The other etcd members
    // carry it out, and their copies diverge.
    if (is_past || reads_past(member->txn->txn.otherwise, member->txn->txn.otherwise_count))
        return STORE_INVALID;
    struct request write = *request;
    write.may_pass_on = flags & PROTOCOL_MAY_PASS_ON;
    return member->backend->write(member, &member->txn->txn, &write);
}

void member_answer_write(struct member *member, const struct request *request,
                         enum store_status status, const struct byte_writer *answer)
{
    if (!request->client)
        return;
    member_client_end(request->client, 0);
    if (status != STORE_OK)
        member_answer_status(request, status);
    else if (request->kind >= REQUEST_STATUS)
        member_answer_change(member, request, answer);
    else
        member_answer(request, answer);
}

enum store_status member_answer_hash(struct member *member, const struct request *request,
                                     uint64_t position, uint64_t hash)
{
    struct byte_writer *w = member_begin_answer(member);
    byte_writer_u64(w, position);
    byte_writer_u64(w, member->state_machine->chain);
    byte_writer_u64(w, hash);
    return member_answer(request, w);
}
