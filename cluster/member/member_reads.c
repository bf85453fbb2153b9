// Reads that wait until this member's copy has all changes that came before them.
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/member/backend.h"

enum { READING_BYTES_MAX = 64 << 20 }; // waiting reads of all clients

struct reading {
    TAILQ_ENTRY(reading) link;
    uint64_t number;
    uint64_t position; // that the copy must have reached; 0: not known yet
    read_handler *answer;
    bool bulk;
    struct request request;
    size_t length;
    uint8_t body[];
};

struct reads {
    TAILQ_HEAD(, reading) list; // in the order of their arrival
    uint64_t last_number;
    size_t bytes;
};

bool member_reads_create(struct member *member)
{
    member->reads = calloc(1, sizeof(*member->reads));
    if (member->reads)
        TAILQ_INIT(&member->reads->list);
    return member->reads != NULL;
}

static void reading_free(struct member *member, struct reading *reading)
{
    TAILQ_REMOVE(&member->reads->list, reading, link);
    member->reads->bytes -= reading->length;
    if (reading->request.client)
        member_client_end(reading->request.client, reading->length);
    free(reading);
}

static void reading_finish(struct member *member, struct reading *reading, enum store_status status)
{
    const struct request *request = &reading->request;
    if (request->client && status == STORE_OK)
        status = reading->answer(member, request, reading->body, reading->length);
    if (request->client && status != STORE_OK)
        member_answer_status(request, status);
    reading_free(member, reading);
}

static enum store_status reading_add(struct member *member, const struct request *request,
                                     read_handler *answer, bool bulk, const void *body,
                                     size_t length)
{
    struct reads *reads = member->reads;
    if (reads->bytes + length > READING_BYTES_MAX)
        return STORE_BUSY;
    struct reading *reading = malloc(sizeof(*reading) + length);
    if (!reading || !member_client_begin(request->client, length)) {
        free(reading);
        return STORE_BUSY;
    }
    *reading = (struct reading){.number = ++reads->last_number,
                                .answer = answer,
                                .bulk = bulk,
                                .request = *request,
                                .length = length};
    memcpy(reading->body, body, length);
    reads->bytes += length;
    TAILQ_INSERT_TAIL(&reads->list, reading, link);
    enum store_status status = member->backend->confirm(member, reading->number);
    if (status != STORE_OK)
        reading_free(member, reading);
    return status;
}

enum store_status member_read(struct member *member, const struct request *request,
                              read_handler *answer, const void *body, size_t length)
{
    return reading_add(member, request, answer, false, body, length);
}

enum store_status member_read_bulk(struct member *member, const struct request *request,
                                   const void *txn, size_t length)
{
    return reading_add(member, request, member_answer_read, true, txn, length);
}

void member_reads_confirm(struct member *member, uint64_t number, uint64_t position)
{
    struct reading *reading, *next;
    TAILQ_FOREACH_SAFE(reading, &member->reads->list, link, next)
    {
        if (reading->number > number)
            return;
        if (reading->position)
            continue;
        reading->position = position;
        if (!position)
            reading_finish(member, reading, STORE_NOT_LEADER);
    }
}

bool member_reads_answer(struct member *member, uint64_t reached)
{
    struct reading *reading, *next;
    uint64_t began = clock_monotonic_ns();
    unsigned bulks = 0; // that could be answered
    TAILQ_FOREACH_SAFE(reading, &member->reads->list, link, next)
    {
        if (!reading->position)
            break; // those behind it came later
        const struct client *client = reading->request.client;
        if (reading->position > reached || (client && !member_client_has_capacity(client)))
            continue;
        if (client && reading->bulk && (!member_clients_keep_up(member) || ++bulks > 1))
            continue;
        reading_finish(member, reading, STORE_OK);
        if (clock_monotonic_ns() - began > MEMBER_TURN_NS)
            return false;
    }
    return bulks <= 1;
}

void member_reads_give_up(struct member *member, uint64_t reached)
{
    struct reading *reading, *next;
    TAILQ_FOREACH_SAFE(reading, &member->reads->list, link, next)
    if (reading->position > reached)
        reading_finish(member, reading, STORE_NO_LEADER);
}

void member_reads_forget_client(struct member *member, const struct client *client)
{
    struct reading *reading;
    TAILQ_FOREACH (reading, &member->reads->list, link)
        if (reading->request.client == client)
            reading->request.client = NULL;
}

void member_reads_free(struct member *member)
{
    struct reading *reading;
    while (member->reads && (reading = TAILQ_FIRST(&member->reads->list)))
        reading_free(member, reading);
    free(member->reads);
}
