// Tokens for the HTTPS API: "ferry_ID_SECRET". The ID is the name of the token's record, and the
// prefix lets scanners find tokens that were published by mistake.
//
// The record has the SHA-256 of the secret. A slow hash as for passwords would add nothing: the
// secret has 256 random bits, too many to try.
#pragma once

#include <pthread.h>

#include "cluster/api/api.h"

enum {
    TOKEN_ID_SIZE = 17,               // 64 bits as hexadecimal digits
    TOKEN_SIZE = 6 + 16 + 1 + 64 + 1, // the whole text
    TOKENS_LIMIT = 4096,              // in a cluster
    TOKENS_TENANT_LIMIT = 256,        // per tenant, because a tenant's admins can create tokens
};
#define TOKEN_PREFIX          "ferry_"
#define TOKEN_SECONDS_DEFAULT (UINT64_C(90) * 24 * 3600)
#define TOKEN_SECONDS_MAX     (UINT64_C(10) * 365 * 24 * 3600)
// While the store has no majority, a host keeps accepting its cached tokens for this long. A token
// may have been revoked elsewhere meanwhile, but nothing can be changed through this host either.
#define TOKENS_KEPT_NS (UINT64_C(600) * 1000 * 1000 * 1000)

struct token_list;

// All tokens of the cluster, as one ferryd knows them. They are read again after a second, so that
// a revocation soon takes effect, and so that an unknown token costs the store nothing.
struct token_cache {
    pthread_mutex_t lock; // guards everything below
    pthread_cond_t was_read;
    bool reading; // a thread reads the list, and uses `records` without the lock
    struct record_client records;
    struct token_list *list;
    uint64_t read_ns;   // when the list was read; 0: never
    uint64_t failed_ns; // when the last read failed; 0: it succeeded
};

// Checks a token, and fills in who its owner is, except for the peer address. Returns 0, -EPERM if
// the token is invalid or no longer valid, or -EAGAIN if the store doesn't answer. It may have to
// wait for the store, so the loop's thread must not call it. Any other thread may. Without
// `may_ask`, a token that isn't in the cache is rejected without asking the store.
int api_token_check(const struct api *api, const char *token, bool may_ask,
                    struct api_caller *caller, struct error *err);

const char *api_role_name(enum api_role role);

// Calls `take` for all tokens, until one call returns non-zero, and returns that.
int api_each_token(struct record_client *records,
                   int (*take)(void *opaque, struct record *record, uint64_t written_ms),
                   void *opaque, struct error *err);

void token_cache_init(struct token_cache *cache, const struct record_client *records);
void token_cache_free(struct token_cache *cache);
