// The answers of `ferry cluster store status`, `ferry cluster store members` and similar commands,
// as JSON.
#include <inttypes.h>
#include <jansson.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/ids.h"
#include "base/json_fields.h"
#include "cluster/member/backend.h"
#include "cluster/member/client_hosts.h"
#include "cluster/member/member_certificates.h"
#include "cluster/member/membership.h"

static enum store_status answer_json(struct member *member, const struct request *request,
                                     json_t *object)
{
    char *text = object ? json_dumps(object, JSON_COMPACT) : NULL;
    json_decref(object);
    if (!text)
        return STORE_BUSY;
    struct byte_writer *w = member_begin_answer(member);
    byte_writer_string(w, text);
    free(text);
    return member_answer(request, w);
}

static json_t *json_id(uint64_t id)
{
    return id ? json_sprintf("%016" PRIx64, id) : json_null();
}

static json_t *json_cluster(const struct member *member)
{
    char text[UUID_TEXT_SIZE];
    struct uuid uuid;
    memcpy(uuid.bytes, member->identity.cluster, sizeof(uuid.bytes));
    return json_string(uuid_format(&uuid, text));
}

static void add_client_host(void *context, const struct member_record *record)
{
    json_array_append_new(context, json_pack("{s:o, s:s, s:s}", "id", json_id(record->id), "name",
                                             record->name, "client", record->client));
}

json_t *member_client_hosts_json(struct member *member)
{
    json_t *list = json_array();
    if (list)
        member_each_client_host(member, add_client_host, list);
    return list;
}

// Adds the back end's fields, and takes ownership of them.
static json_t *describe_more(json_t *object, json_t *own)
{
    if (json_object_update_new(object, own) == 0)
        return object;
    json_decref(object);
    return NULL;
}

enum store_status member_request_status(struct member *member, const struct request *request,
                                        struct byte_reader *body)
{
    const struct mvcc *mvcc = &member->state_machine->mvcc;
    struct raft_status status;
    member->backend->inspect(member, &status);
    json_t *object = json_from_fields((struct json_field[]){
        {"cluster", json_cluster(member)},
        {"id", json_id(member->id)},
        {"name", json_string(member->self.name)},
        {"version", json_string(FERRY_VERSION)},
        {"leader", json_id(status.leader)},
        {"revision", json_integer(mvcc->revision)},
        {"compacted", json_integer(mvcc->compacted)},
        {"keys", json_integer(mvcc->live)},
        {"bytes", json_integer(mvcc->bytes)},
        {NULL, NULL},
    });
    return answer_json(member, request, describe_more(object, member->backend->describe(member)));
}

static json_t *json_member(struct member *member, const struct member_record *record)
{
    json_t *object = json_from_fields((struct json_field[]){
        {"id", json_id(record->id)},
        {"name", json_string(record->name)},
        {"desired_role", json_string(desired_role_name(record->desired_role))},
        {"peer", json_string(record->peer)},
        {"client", json_string(record->client)},
        {NULL, NULL},
    });
    return describe_more(object, member->backend->describe_member(member, record));
}

enum store_status member_request_members(struct member *member, const struct request *request,
                                         struct byte_reader *body)
{
    struct member_record records[RAFT_MEMBERS_MAX];
    unsigned count = member_list_records(member, records, RAFT_MEMBERS_MAX);
    json_t *list = json_array();
    for (unsigned i = 0; i < count; i++)
        json_array_append_new(list, json_member(member, &records[i]));
    json_t *answer =
        json_pack("{s:o, s:o}", "members", list, "client_hosts", member_client_hosts_json(member));
    return answer_json(member, request, describe_more(answer, member->backend->describe(member)));
}

enum store_status member_request_leases(struct member *member, const struct request *request,
                                        struct byte_reader *body)
{
    struct store_lease *lease = state_machine_lease_next(member->state_machine, 0);
    uint64_t now = clock_boottime_ns();
    json_t *list = json_array();
    for (; list && lease; lease = state_machine_lease_next(member->state_machine, lease->id)) {
        struct mvcc_key *key;
        json_int_t keys = 0;
        LIST_FOREACH (key, &lease->keys, of_lease)
            keys++;
        uint64_t left = lease->deadline > now ? lease->deadline - now : 0;
        json_array_append_new(list, json_pack("{s:o, s:I, s:f, s:I}", "id", json_id(lease->id),
                                              "ttl", (json_int_t)lease->ttl, "left",
                                              (double)left / NSEC_PER_SEC, "keys", keys));
    }
    return answer_json(member, request, json_pack("{s:o}", "leases", list));
}

enum store_status member_request_clients(struct member *member, const struct request *request,
                                         struct byte_reader *body)
{
    struct client_record record;
    struct mvcc_key *key = NULL;
    json_t *list = json_array();
    while (list && (key = member_next_client(member, key, &record)))
        json_array_append_new(
            list, json_pack("{s:s, s:s, s:o, s:b, s:b, s:I, s:I}", "name", record.name, "tenant",
                            record.tenant, "id", json_id(record.id), "read_only", record.read_only,
                            "revoked", record.revoked, "made", (json_int_t)record.made, "ends",
                            (json_int_t)record.ends));
    return answer_json(member, request, json_pack("{s:o}", "clients", list));
}
