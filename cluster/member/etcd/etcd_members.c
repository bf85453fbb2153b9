#include "cluster/member/etcd/etcd_members.h"

#include <stdlib.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/units.h"

// With three idle hosts, the rest of the default quota lasts for about ten days.
static const double QUOTA_WARNING = 0.7, DEFAULT_QUOTA = 2.0 * (1 << 30);

// Says what an operator has to do about an alarm or another error of etcd.
static json_t *problem_of(const char *error)
{
    int code = etcd_code_of(0, error);
    if (code == ETCD_NO_SPACE_ALARM)
        return json_string("it is out of space and rejecting writes. Compact and defragment it, "
                           "then run `etcdctl alarm disarm`");
    if (code == ETCD_CORRUPT_ALARM)
        return json_string("its data is inconsistent with the other members. Remove it from etcd "
                           "and add it back with an empty data directory");
    if (code == ETCD_NO_LEADER)
        return json_string("it has no leader because it can't reach a majority of etcd members");
    return json_string(error);
}

static json_t *problems_of(const struct etcd_result *result)
{
    json_t *problems = json_array();
    const json_t *error;
    size_t i;
    json_array_foreach (json_object_get(result->answer, "errors"), i, error)
        json_array_append_new(problems, problem_of(json_string_value(error)));
    if (result->code == ETCD_UNAUTHENTICATED)
        json_array_append_new(problems, json_sprintf("it rejected the credentials in etcd.json: %s",
                                                     result->message));
    else if (!result->answer)
        json_array_append_new(problems, json_string(result->message));
    return problems;
}

void etcd_member_take(struct etcd_member *member, const char *endpoint,
                      const struct etcd_result *result)
{
    const json_t *answer = result->answer;
    uint64_t id = etcd_number(json_object_get(answer, "header"), "member_id");
    member->index = etcd_number(answer, "raftIndex");
    member->size = etcd_number(answer, "dbSize");
    json_decref(member->text);
    member->text = json_from_fields((struct json_field[]){
        {"name", json_string(endpoint)},
        {"role", json_string(id && id == etcd_number(answer, "leader") ? "leader" : "voter")},
        {"alive", json_boolean(answer || result->code == ETCD_UNAUTHENTICATED)},
        {"problems", problems_of(result)},
        {NULL, NULL},
    });
}

void etcd_member_take_metrics(struct etcd_member *member, const struct etcd_result *result)
{
    static const char metric[] = "\netcd_server_quota_backend_bytes ";
    const char *line = strstr(json_string_value(result->answer) ?: "", metric);
    if (line)
        member->quota = strtod(line + strlen(metric), NULL);
}

static void etcd_member_warn_of_quota(const struct etcd_member *member, json_t *problems)
{
    const double used = (double)member->size / (member->quota ?: DEFAULT_QUOTA);
    char size[32];
    // A database that outgrew the default without an alarm must have a larger quota.
    if (used >= QUOTA_WARNING && (member->quota || used < 1) && !json_array_size(problems))
        json_array_append_new(
            problems,
            json_sprintf("its database uses %s (%.0f%% of %s space quota), and etcd will reject "
                         "all writes once it's full. Enable --auto-compaction-retention, then "
                         "compact and defragment it (see docs/guide/etcd.md)",
                         units_format_size(member->size, size, sizeof(size)), 100 * used,
                         member->quota ? "its" : "the default"));
}

json_t *etcd_members_list(const struct etcd_member *members, unsigned count)
{
    json_t *list = json_array();
    uint64_t newest = 0;
    for (unsigned i = 0; i < count; i++)
        if (members[i].index > newest)
            newest = members[i].index;
    for (unsigned i = 0; i < count; i++) {
        uint64_t behind = newest - members[i].index;
        json_t *text = json_deep_copy(members[i].text);
        etcd_member_warn_of_quota(&members[i], json_object_get(text, "problems"));
        if (members[i].index && behind > ETCD_MEMBER_LAG)
            json_array_append_new(json_object_get(text, "problems"),
                                  json_sprintf("it is %lu changes behind", behind));
        if (text)
            json_array_append_new(list, text);
    }
    return list;
}
