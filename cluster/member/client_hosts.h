// The members' side of client hosts, which run machines but hold no log and no store. Client hosts
// have their own kind of record. They connect to the port for clients with a host's certificate,
// whose organisational unit (OU) marks them as client hosts.
//
// They have only the permissions that an agent needs. They may read and watch the records of
// machines and hosts. They may write them too, but only those host records that have their own
// name. Their machine configurations have only an operator's access to other hosts' files. They
// can't admit hosts or clients, change members or read the whole store.
//
// A client host is identified by its certificate, not by a record. Otherwise a lagging member could
// mistake it for a host with all permissions.
#pragma once

#include "base/tls/tls.h"
#include "cluster/records/records.h"
#include "cluster/store/client/protocol.h"
#include "cluster/store/state/store.h"

struct member;
struct request;

// What a client host may request, and what it may read, write and watch in the store.
bool client_host_may_ask(enum protocol_request kind);
bool client_host_may_txn(const struct tls_subject *who, const struct store_txn *txn);
// Whether a client host may replace a record (NULL: there is none) with a new version. It can't
// raise the trust level of a path (cluster/records/path_policy.h), nor change what a tenant may do,
// nor the entries of other hosts in the audit log. Its host record must say that it is a client
// host, and name its own certificate.
bool client_host_may_replace(const struct tls_subject *who, enum record_kind kind,
                             const union record_value *before, const union record_value *after);
// Returns STORE_DENIED unless client_host_may_txn() and client_host_may_replace() allow all of the
// transaction. A host can't register before its host record flags it as a client host. If the flag
// is missing, this function proposes it, and returns STORE_BUSY or the reason why it couldn't.
enum store_status client_host_check_txn(struct member *member, const struct tls_subject *who,
                                        const struct store_txn *txn);
// `filter_host` is the host whose filtered watch is requested (watch_filter.h), or NULL.
bool client_host_may_watch(const struct tls_subject *who, struct store_bytes key,
                           enum store_span span, struct store_bytes end, const char *filter_host);

// Finds the record of a client host that hasn't been removed.
bool member_find_client_host(struct member *member, uint64_t id, struct member_record *record);
void member_each_client_host(struct member *member,
                             void (*each)(void *context, const struct member_record *record),
                             void *context);
// Handle a client host's poll of the access lists (members, removed hosts, revoked certificates),
// and the renewal of its certificate.
enum store_status member_request_access(struct member *member, const struct request *request,
                                        struct byte_reader *body);
enum store_status member_request_host_renew(struct member *member, const struct request *request,
                                            struct byte_reader *body);
// The checksum of what REQUEST_ACCESS would answer now.
uint32_t member_access_sum(struct member *member);
// Whether hosts or certificates may have been added, removed or revoked after this revision. Always
// true for revision 0.
bool member_access_has_changed(const struct member *member, uint64_t since);
