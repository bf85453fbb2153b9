// Reads that wait until this member's copy has all changes that came before them.
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/member/backend.h"

enum { READING_BYTES_MAX = 64 << 20 }; // waiting reads of all clients
enum { CONTINUATIONS_IN_A_ROW = 32 };  // limit, so that new bulk reads aren't starved

enum read_size { READ_SMALL, READ_BULK, READ_CONTINUATION };

struct reading {
    TAILQ_ENTRY(reading) link;
    uint64_t number;
    uint64_t position; // position that the copy must reach; 0: not known yet
    read_handler *answer;
    enum read_size size;
    struct request request;
    size_t length;
    uint8_t body[];
};

struct reads {
    TAILQ_HEAD(, reading) list;  // in the order of their arrival
    struct reading *unconfirmed; // the first read without a position; later reads have none either
    unsigned continuations;      // answered since the last READ_BULK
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
    if (member->reads->unconfirmed == reading)
        member->reads->unconfirmed = TAILQ_NEXT(reading, link);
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
                                     read_handler *answer, enum read_size size, const void *body,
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
                                .size = size,
                                .request = *request,
                                .length = length};
    memcpy(reading->body, body, length);
    reads->bytes += length;
    TAILQ_INSERT_TAIL(&reads->list, reading, link);
    if (!reads->unconfirmed)
        reads->unconfirmed = reading;
    enum store_status status = member->backend->confirm(member, reading->number);
    if (status != STORE_OK)
        reading_free(member, reading);
    return status;
}

enum store_status member_read(struct member *member, const struct request *request,
                              read_handler *answer, const void *body, size_t length)
{
    return reading_add(member, request, answer, READ_SMALL, body, length);
}

enum store_status member_read_bulk(struct member *member, const struct request *request,
                                   read_handler *answer, bool continues, const void *body,
                                   size_t length)
{
    return reading_add(member, request, answer, continues ? READ_CONTINUATION : READ_BULK, body,
                       length);
}

void member_reads_confirm(struct member *member, uint64_t number, uint64_t position)
{
    struct reading *reading;
    while ((reading = member->reads->unconfirmed) && reading->number <= number) {
        member->reads->unconfirmed = TAILQ_NEXT(reading, link);
        reading->position = position;
        if (!position)
            reading_finish(member, reading, STORE_NOT_LEADER);
    }
}

// Answers one large read. Clients that are in the middle of a paged read come first. If all clients
// took turns, each would be so slow that its revision is compacted before its last page.
static void member_reads_answer_large(struct member *member, struct reading *bulk,
                                      struct reading *continuation)
{
    struct reads *reads = member->reads;
    bool continues = continuation && (!bulk || reads->continuations < CONTINUATIONS_IN_A_ROW);
    reads->continuations = continues ? reads->continuations + 1 : 0;
    reading_finish(member, continues ? continuation : bulk, STORE_OK);
}

bool member_reads_answer(struct member *member, uint64_t reached)
{
    struct reading *reading, *next, *first[READ_CONTINUATION + 1] = {NULL};
    uint64_t began = clock_monotonic_ns();
    unsigned large = 0; // large reads that are ready to be answered
    TAILQ_FOREACH_SAFE(reading, &member->reads->list, link, next)
    {
        if (!reading->position)
            break; // the remaining reads arrived later
        const struct client *client = reading->request.client;
        if (reading->position > reached)
            continue;
        if (client && reading->size != READ_SMALL) {
            if (!first[reading->size] && !member_client_has_capacity(client))
                continue;
            first[reading->size] = first[reading->size] ? first[reading->size] : reading;
            large++;
        } else if (!client || member_client_has_capacity(client)) {
            reading_finish(member, reading, STORE_OK);
            if (clock_monotonic_ns() - began > MEMBER_TURN_NS)
                return false;
        }
    }
    if (!large || !member_clients_keep_up(member))
        return true;
    member_reads_answer_large(member, first[READ_BULK], first[READ_CONTINUATION]);
    return large == 1;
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
