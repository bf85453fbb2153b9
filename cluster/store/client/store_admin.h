// Functions that only the embedded store has, while etcd also has those of store.h: its members,
// its leader, hashes and snapshots. All of them block until the answer arrives.
#pragma once

#include <jansson.h>

#include "cluster/store/client/client.h"

struct store_member {
    uint64_t id;
    char name[MEMBER_NAME_SIZE];
    char role[16]; // "leader", "voter", "learner", "leaving", "joining"
    char peer[MEMBER_ADDRESS_SIZE], client[MEMBER_ADDRESS_SIZE];
    uint64_t stored; // the last log entry that it is known to have
};

enum { STORE_MEMBERS_MAX = 32 };

struct store_members {
    unsigned count;
    struct store_member members[STORE_MEMBERS_MAX];
};

// Turns the status of a request into 0, or -errno with a message. `err` is that of the request.
int store_admin_error(enum store_status status, struct error *err);

// Each function returns the status of the request. With STORE_UNKNOWN, `err` has the reason why
// there is no answer.
// This one is for requests without a body whose answer is JSON. The caller owns *object.
enum store_status store_admin_ask(struct store_client *client, enum protocol_request kind,
                                  json_t **object, struct error *err);
enum store_status store_admin_members(struct store_client *client, struct store_members *members,
                                      struct error *err);
// Takes a member's vote for some seconds, so that its removal in that time won't be refused. `err`
// explains each failure.
enum store_status store_admin_retire(struct store_client *client, uint64_t id, struct error *err);
// Removes all of these members in one step. A voter must remain. `err` explains each failure.
enum store_status store_admin_remove(struct store_client *client, const uint64_t *ids,
                                     unsigned count, struct error *err);
enum store_status store_admin_move_leader(struct store_client *client, uint64_t id,
                                          struct error *err);

enum { STORE_TOKEN_SIZE = 32 + 1 + 64 + 1 };
// Creates a token that lets one member join (member_options.join). It expires after `seconds`. `ca`
// is the file with the cluster's CA, or NULL. With it, the token contains the CA's fingerprint, so
// that the new host talks only to that cluster.
enum store_status store_admin_token(struct store_client *client, uint64_t seconds, const char *ca,
                                    char token[STORE_TOKEN_SIZE], struct error *err);
enum { STORE_SECRET_SIZE = 33 };
// Extracts the token's secret, and checks that the token was made for `ca` (NULL: for no CA).
// Returns 0, or an error and its message.
int store_token_parse(const char *token, size_t length, const char *ca,
                      char secret[STORE_SECRET_SIZE], struct error *err);

// Extracts the token's secret and the SHA-256 of its CA. Fails if the token names no CA.
int store_token_split(const char *token, size_t length, char secret[STORE_SECRET_SIZE],
                      uint8_t fingerprint[TLS_FINGERPRINT_BYTES], struct error *err);

// Reads all keys and leases of that member, and passes them to `piece` in parts. If `piece` returns
// an error, the transfer stops. Returns 0 or an error.
int store_admin_snapshot(struct store_client *client,
                         int (*piece)(void *context, const void *bytes, size_t length),
                         void *context, struct error *err);
