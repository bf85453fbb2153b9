// cluster.voter: changes which members of the store vote
#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/text/hex.h"
#include "cluster/api/methods.h"
#include "cluster/store/client/store_admin.h"

struct role_change {
    uint64_t id;
    enum desired_role role;
};

bool api_member_is_alive(const json_t *member)
{
    return !json_is_false(json_object_get(member, "alive"));
}

bool api_member_votes(const json_t *member)
{
    const char *role = json_field_text(member, "role");
    return strcmp(role, "voter") == 0 || strcmp(role, "leader") == 0;
}

static int check_names(struct api_call *call, const char *what, const json_t *answer)
{
    const json_t *members = json_object_get(answer, "members");
    const json_t *list = json_object_get(call->params, what);
    size_t i;
    const json_t *value;
    json_array_foreach (list, i, value) {
        const char *name = json_string_value(value);
        if (json_list_find(members, "name", name))
            continue;
        if (!json_list_find(json_object_get(answer, "client_hosts"), "name", name))
            return error_refuse(
                &call->err, "not-found", ENOENT,
                "host '%s' is not a cluster member. To list hosts, run: ferry cluster hosts", name);
        if (strcmp(what, "remove") == 0)
            return error_set(&call->err, EBUSY, "'%s' is a client host, not a voter", name);
        return error_set(&call->err, EBUSY,
                         "host '%s' can't vote because it joined as a client. To make it a member, "
                         "drain the host and stop ferryd on it. When the cluster reports the host "
                         "as dead, run `ferry cluster remove %s` from another host. Then empty the "
                         "removed host's data directory and join again with --role member",
                         name, name);
    }
    return 0;
}

// Fills in the roles to write, the number of voters after that, and how many of them are alive.
static unsigned api_members_plan(const struct api_call *call, const json_t *members,
                                 struct role_change roles[STORE_MEMBERS_MAX], unsigned *voters,
                                 unsigned *alive)
{
    const json_t *add = json_object_get(call->params, "add"), *member;
    const json_t *remove = json_object_get(call->params, "remove");
    unsigned count = 0;
    size_t i;
    *voters = *alive = 0;
    json_array_foreach (members, i, member) {
        const char *name = json_field_text(member, "name"),
                   *desired = json_field_text(member, "desired_role");
        bool stays = api_member_votes(member) && strcmp(desired, "learner") != 0;
        bool added = json_list_has(add, name), removed = json_list_has(remove, name);
        bool votes = !removed && (added || stays || strcmp(desired, "voter") == 0);
        *voters += votes;
        *alive += votes && api_member_is_alive(member);
        if ((added || removed) && count < STORE_MEMBERS_MAX)
            roles[count++] =
                (struct role_change){hex_parse_id(json_field_text(member, "id")),
                                     added ? DESIRED_ROLE_VOTER : DESIRED_ROLE_LEARNER};
    }
    return count;
}

static int write_roles(struct api_call *call, const struct role_change *roles, unsigned count)
{
    struct byte_writer body;
    struct byte_reader answer;
    byte_writer_init(&body);
    byte_writer_u16(&body, (uint16_t)count);
    for (unsigned i = 0; i < count; i++) {
        byte_writer_u64(&body, roles[i].id);
        byte_writer_u8(&body, (uint8_t)roles[i].role);
    }
    enum store_status status =
        store_client_send(call->records.client, REQUEST_MEMBER_ROLES, &body, &answer, &call->err);
    return status == STORE_OK
               ? 0
               : error_set(&call->err, EAGAIN, "cluster store: %s", store_status_text(status));
}

int api_check_removal(struct api_call *call, const json_t *members, const char *name)
{
    unsigned voters = 0, alive = 0;
    const json_t *member;
    size_t i;
    json_array_foreach (members, i, member) {
        bool stays = api_member_votes(member) && strcmp(json_field_text(member, "name"), name) != 0;
        voters += stays;
        alive += stays && api_member_is_alive(member);
    }
    if (voters == 0 || alive > voters / 2)
        return 0;
    return error_set(&call->err, EBUSY,
                     "cannot remove '%s' because the store would lose quorum (%u of %u voters "
                     "reachable). Start or remove the unreachable voters first",
                     name, alive, voters);
}

int api_cluster_voter(struct api_call *call)
{
    struct role_change roles[STORE_MEMBERS_MAX];
    unsigned voters, alive;
    json_auto_t *answer = api_store_json(call, REQUEST_MEMBERS);
    if (!answer)
        return -call->err.code;
    const json_t *members = json_object_get(answer, "members");
    int r = check_names(call, "add", answer);
    if (!r)
        r = check_names(call, "remove", answer);
    if (r)
        return r;
    unsigned count = api_members_plan(call, members, roles, &voters, &alive);
    if (count == 0)
        return error_set(&call->err, EINVAL, "no host specified");
    if (voters == 0)
        return error_set(&call->err, EINVAL, "at least one voter is required");
    if (voters % 2 == 0 || voters > MEMBER_VOTERS_AUTO)
        return error_set(&call->err, EINVAL,
                         "the cluster would have %u voters but must have 1, 3, 5 or 7. An even "
                         "number adds no fault tolerance, so add or remove voters two at a time",
                         voters);
    if (alive <= voters / 2)
        return error_set(
            &call->err, EBUSY,
            "this change would leave the cluster without a quorum (%u of %u voters reachable). "
            "Start the unreachable voters first (see `ferry cluster status`)",
            alive, voters);
    r = write_roles(call, roles, count);
    if (!r)
        call->result = json_pack("{s:i}", "voters", (int)voters);
    return r;
}
