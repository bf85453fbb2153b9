// What `ferry cluster status` says about etcd's own members.
#pragma once

#include "cluster/store/etcd/etcd.h"

enum { ETCD_MEMBER_LAG = 5000 }; // changes that a member may be behind

struct etcd_member {
    uint64_t index; // the member's Raft index
    json_t *text;   // the latest status; NULL: none yet
    uint64_t size;  // of its database, in bytes; 0: the member didn't respond
    double quota;   // in bytes; 0: unknown, so etcd's default is assumed; negative: unlimited
};

// Takes the answer of the member at this endpoint to "maintenance/status".
void etcd_member_take(struct etcd_member *member, const char *endpoint,
                      const struct etcd_result *result);
// Reads the quota from the member's response to ETCD_METRICS. The status only has it since
// etcd 3.6.
void etcd_member_take_metrics(struct etcd_member *member, const struct etcd_result *result);
// Lists the members with their problems, in the same format as Raft members. The caller owns the
// list.
json_t *etcd_members_list(const struct etcd_member *members, unsigned count);
