// The certificates of hosts and clients: who signs them, and what they allow.
#pragma once

#include "cluster/member/member_clients.h"

struct certificate_subject;
struct peer;

// ---- member_ca.c: the key of the cluster's CA, and its distribution to voters ----

int member_ca_load(struct member *member, struct error *err);
void member_ca_free(struct ca *ca);
void member_ca_tick(struct member *member);
bool member_ca_held(const struct member *member);
// Signs the key in a certificate request (PEM) for `subject`, whose `id` this sets. The caller
// frees the certificate.
enum store_status member_ca_sign(struct member *member, const char *request, uint64_t id,
                                 struct certificate_subject *subject, char **certificate);
// Like member_ca_sign(), for a host. The host's certificate carries its id, which is never used
// again.
enum store_status member_ca_sign_host(struct member *member, const struct member_record *record,
                                      const char *request, char **certificate);
// Whether a peer has the CA's key, or doesn't need it because the cluster has no CA of its own. If
// it doesn't have the key, this sends it. `peer` may be NULL if it isn't known.
bool member_ca_is_with(struct member *member, struct peer *peer);
// Handles a message about the CA's key from the member `from`. `peer` is NULL if it isn't known.
// Returns false if the message is malformed.
bool member_ca_take_frame(struct member *member, uint64_t from, struct peer *peer, uint16_t type,
                          const uint8_t *payload, size_t length);

// ---- member_renew.c: renewal of this host's own certificate ----

bool member_renew_create(struct member *member);
void member_renew_free(struct renewal *renewal);
void member_renew_tick(struct member *member);
// Handles a message about certificates, like member_ca_take_frame().
bool member_renew_take_frame(struct member *member, uint64_t from, struct peer *peer, uint16_t type,
                             const uint8_t *payload, size_t length);

// ---- member_access.c: permissions by certificate, and the certificates of clients ----

// Whether a certificate of another CA is refused (RECORD_REFUSED).
bool member_refuses_digest(struct member *member, const char *digest);
// Whether the connection's certificate belongs to `id`. Always true if the cluster doesn't make its
// own certificates.
bool member_is_who(struct member *member, const struct connection *connection, uint64_t id);
// Finds the next record of a client's certificate. Start with NULL. Returns NULL after the last.
struct mvcc_key *member_next_client(struct member *member, struct mvcc_key *key,
                                    struct client_record *record);
request_handler member_request_client_sign, member_request_client_revoke;
