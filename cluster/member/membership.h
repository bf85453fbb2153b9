// Who belongs to the cluster. The store has a record of each member and client host, and Raft's
// configuration follows the records.
#pragma once

#include "cluster/member/member_clients.h"

// ---- membership.c: records, removals, and Raft's configuration ----

bool membership_create(struct member *member);
// On the leader: corrects the addresses in the records, and changes Raft's configuration step by
// step until it matches the records.
void membership_reconcile(struct member *member);
// Corrects the addresses in this member's own record.
void membership_correct_own(struct member *member);
// Stops this member some time after its removal.
void membership_tick(struct member *member);
bool member_find_record(struct member *member, uint64_t id, struct member_record *record);
// Lists the records in the order of their ids. Returns their number.
unsigned member_list_records(struct member *member, struct member_record *records, unsigned max);
// Whether the member or client host with this id was removed.
bool member_was_removed(const struct member *member, uint64_t id);
// Returns the address at which clients reach a member. It may differ from the address in the
// record.
const char *member_client_address(struct member *member, const struct member_record *record);
// Writes the address at which clients reach the leader to `out` and returns it. Returns NULL if
// there is no leader, or if this member leads.
const char *member_leader_address(struct member *member, char out[MEMBER_ADDRESS_SIZE]);
request_handler member_request_remove, member_request_retire, member_request_roles;

// ---- member_join.c: join tokens and admission, the cluster's side ----

request_handler member_request_token, member_request_join;
// Removes the token with which a host has joined. Call it once the host is up and running: then it
// has its identity, and no other host may ask for that identity again. The removal may fail
// silently, so call this again later. Returns false if the store has no such token.
bool member_end_token(struct member *member, uint64_t id);
// Converts the answer of a transaction into the answer to the administrative request that caused
// it.
void member_answer_change(struct member *member, const struct request *request,
                          const struct byte_writer *answer);

// ---- member_status.c ----

// Lists the client hosts. The caller owns the list.
json_t *member_client_hosts_json(struct member *member);
request_handler member_request_status, member_request_members, member_request_leases,
    member_request_clients;
