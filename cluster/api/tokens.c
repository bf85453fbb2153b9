#include "cluster/api/tokens.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/secret_digest.h"
#include "base/text/hex.h"
#include "cluster/api/audit.h"
#include "cluster/api/methods.h"

#define REREAD_NS NSEC_PER_SEC
// An unknown token causes an earlier reread, because it may have just been created.
#define REREAD_UNKNOWN_NS (100 * NSEC_PER_MSEC)
#define RETRY_NS          NSEC_PER_SEC // after the store gave no answer

enum { SECRET_SIZE = 32 };

struct known_token {
    char id[TOKEN_ID_SIZE];
    struct token_record token;
};

struct token_list {
    size_t count;
    struct known_token tokens[TOKENS_LIMIT];
};

static const char *const role_names[] = {[API_VIEWER] = "viewer",
                                         [API_OPERATOR] = "operator",
                                         [API_ADMIN] = "admin",
                                         [API_LOCAL] = "local"};

const char *api_role_name(enum api_role role)
{
    return role_names[role];
}

// Returns -EINVAL if tokens can't have this role.
static int api_role_parse(const char *text, enum api_role *role)
{
    for (int i = API_VIEWER; i <= API_ADMIN; i++)
        if (strcmp(text, role_names[i]) == 0) {
            *role = (enum api_role)i;
            return 0;
        }
    return -EINVAL;
}

// ---- the list ----

void token_cache_init(struct token_cache *cache, const struct record_client *records)
{
    *cache = (struct token_cache){.records = *records};
    cache->records.timeout_ns = 2 * NSEC_PER_SEC;
    pthread_mutex_init(&cache->lock, NULL);
    pthread_cond_init(&cache->was_read, NULL);
}

void token_cache_free(struct token_cache *cache)
{
    record_client_close(&cache->records);
    free(cache->list);
    pthread_mutex_destroy(&cache->lock);
    pthread_cond_destroy(&cache->was_read);
}

struct each {
    int (*take)(void *opaque, struct record *record, uint64_t written_ms);
    void *opaque;
    char last[RECORD_NAME_SIZE];
};

static int take_one(void *opaque, struct record *record, uint64_t written_ms)
{
    struct each *each = opaque;
    memcpy(each->last, record->key.name, sizeof(each->last));
    return each->take(each->opaque, record, written_ms);
}

int api_each_token(struct record_client *records,
                   int (*take)(void *opaque, struct record *record, uint64_t written_ms),
                   void *opaque, struct error *err)
{
    struct each each = {.take = take, .opaque = opaque};
    bool more = true;
    int r = 0;
    while (more && !r) {
        char after[RECORD_NAME_SIZE];
        memcpy(after, each.last, sizeof(after));
        r = record_client_list(records, RECORD_TOKEN, after, TOKENS_LIMIT, take_one, &each, &more,
                               err);
    }
    return r;
}

static int tokens_add_token(void *opaque, struct record *record, uint64_t written_ms)
{
    struct token_list *list = opaque;
    if (list->count == TOKENS_LIMIT || strlen(record->key.name) >= TOKEN_ID_SIZE)
        return 0;
    struct known_token *known = &list->tokens[list->count++];
    strcpy(known->id, record->key.name);
    known->token = record->value.token;
    return 0;
}

static const struct token_record *find_token(const struct token_cache *cache, const char *id)
{
    for (size_t i = 0; cache->list && i < cache->list->count; i++)
        if (strcmp(cache->list->tokens[i].id, id) == 0)
            return &cache->list->tokens[i].token;
    return NULL;
}

// Reads the list again. The caller holds the lock, which is released during the read.
static void tokens_read_list(struct token_cache *cache)
{
    struct error err;
    uint64_t begun_ns = clock_monotonic_ns();
    cache->reading = true;
    pthread_mutex_unlock(&cache->lock);
    struct token_list *list = calloc(1, sizeof(*list));
    int r = list ? api_each_token(&cache->records, tokens_add_token, list, &err) : -ENOMEM;
    pthread_mutex_lock(&cache->lock);
    cache->reading = false;
    cache->failed_ns = r ? clock_monotonic_ns() : 0;
    if (!r) {
        free(cache->list);
        cache->list = list;
        cache->read_ns = begun_ns;
    } else {
        free(list);
    }
    pthread_cond_broadcast(&cache->was_read);
}

// Waits until the list is recent enough for this token. Returns false if the store doesn't answer.
// Only one thread waits for an unresponsive store; the others return immediately.
static bool update_list(struct token_cache *cache, const char *id)
{
    uint64_t begun_ns = clock_monotonic_ns();
    while (true) {
        uint64_t now = clock_monotonic_ns(), age = now - cache->read_ns;
        bool known = find_token(cache, id) && age < TOKENS_KEPT_NS;
        if (cache->read_ns &&
            (cache->read_ns >= begun_ns || age <= (known ? REREAD_NS : REREAD_UNKNOWN_NS)))
            return true;
        if (cache->failed_ns && (cache->reading || now - cache->failed_ns < RETRY_NS))
            return false;
        if (!cache->reading)
            tokens_read_list(cache);
        else if (known)
            return true;
        else
            pthread_cond_wait(&cache->was_read, &cache->lock);
    }
}

static int look_up(struct token_cache *cache, const char *id, bool may_ask,
                   struct token_record *token, struct error *err)
{
    pthread_mutex_lock(&cache->lock);
    bool answers = (!may_ask && !find_token(cache, id)) || update_list(cache, id);
    const struct token_record *found = find_token(cache, id);
    if (!answers && clock_monotonic_ns() - cache->read_ns >= TOKENS_KEPT_NS)
        found = NULL;
    *token = found ? *found : (struct token_record){0};
    pthread_mutex_unlock(&cache->lock);
    return answers || found
               ? 0
               : error_set(err, EAGAIN,
                           "cannot verify the token: the cluster store isn't responding or has no "
                           "quorum. For details, run this on a host: ferry cluster status");
}

// ---- checking ----

static bool has_secret(const struct token_record *token, const char *secret)
{
    char digest[SECRET_DIGEST_SIZE];
    if (!secret_digest(secret, digest))
        return false;
    unsigned difference = strlen(token->digest) != SECRET_DIGEST_SIZE - 1;
    for (size_t i = 0; !difference && i < SECRET_DIGEST_SIZE - 1; i++)
        difference |= (unsigned)(digest[i] ^ token->digest[i]);
    return !difference;
}

int api_token_check(const struct api *api, const char *text, bool may_ask,
                    struct api_caller *caller, struct error *err)
{
    const size_t prefix = sizeof(TOKEN_PREFIX) - 1;
    char id[TOKEN_ID_SIZE];
    struct token_record token = {0};
    enum api_role role;
    bool known = strlen(text) == TOKEN_SIZE - 1 && strncmp(text, TOKEN_PREFIX, prefix) == 0 &&
                 text[prefix + TOKEN_ID_SIZE - 1] == '_';
    if (known) {
        snprintf(id, sizeof(id), "%s", text + prefix);
        int r = look_up(api->tokens, id, may_ask, &token, err);
        if (r)
            return r;
    }
    if (!known || !token.mod || !has_secret(&token, text + prefix + TOKEN_ID_SIZE) ||
        api_role_parse(token.role, &role))
        return error_set(err, EPERM, "invalid or revoked token");
    if (clock_realtime_ns() / NSEC_PER_SEC > token.ends)
        return error_set(err, EPERM, "this token has expired");
    *caller = (struct api_caller){.api = api, .role = role};
    snprintf(caller->name, sizeof(caller->name), "token '%s'", token.name);
    snprintf(caller->tenant, sizeof(caller->tenant), "%s", token.tenant);
    return 0;
}

// ---- cluster.token_create ----

// Deletes some expired tokens in the same change, so that they don't accumulate.
struct creation {
    char expired[4][TOKEN_ID_SIZE];
    unsigned expired_count, count;
    const char *tenant;
    unsigned tenant_count; // tokens of this tenant
    uint64_t now;
};

static int count_token(void *opaque, struct record *record, uint64_t written_ms)
{
    struct creation *creation = opaque;
    bool expired = record->value.token.ends < creation->now;
    if (expired && creation->expired_count < 4) {
        snprintf(creation->expired[creation->expired_count++], TOKEN_ID_SIZE, "%.16s",
                 record->key.name);
        return 0;
    }
    creation->count++; // expired tokens take a slot in ferryd's list, too
    creation->tenant_count += !expired && strcmp(record->value.token.tenant, creation->tenant) == 0;
    return 0;
}

static int check_request(struct api_call *call, const char *name, const char *tenant,
                         enum api_role role)
{
    if (name && !name_is_free(name))
        return api_refuse(call, EINVAL, "invalid token name '%.60s': expected " NAME_RULE, name);
    if (role > call->caller->role)
        return api_refuse(call, EPERM, "cannot grant a role higher than your own (%s)",
                          api_role_name(call->caller->role));
    return tenant[0] ? api_check_tenant(call, tenant) : 0;
}

static int commit_token(struct api_call *call, const char *id, const struct token_record *token,
                        const struct creation *creation)
{
    struct change change;
    uint64_t revision;
    change_clear(&change);
    change_compare(&change, RECORD_TOKEN, id, 0);
    if (token->tenant[0]) { // so that the tenant can't be removed at the same time
        const struct tenant_record *tenant =
            &record_view_tenant(&call->view, token->tenant)->tenant;
        change_compare(&change, RECORD_TENANT, token->tenant, tenant->mod);
        struct tenant_record *new = &change_put(&change, RECORD_TENANT, token->tenant)->tenant;
        *new = *tenant;
        new->changes++;
    }
    change_put(&change, RECORD_TOKEN, id)->token = *token;
    for (unsigned i = 0; i < creation->expired_count; i++)
        change_remove(&change, RECORD_TOKEN, creation->expired[i]);
    switch (record_client_commit(&call->records, &change, &revision, &call->err)) {
    case CHANGE_COMMITTED:
        // After this pause, each host reads its list again for an unknown token.
        clock_sleep_ns(REREAD_UNKNOWN_NS);
        return 0;
    case CHANGE_REFUSED:
        return error_set(&call->err, EAGAIN,
                         "tenant '%s' was modified by another request. Try again", token->tenant);
    default:
        return error_prefix(&call->err, "the token may or may not have been created");
    }
}

int api_cluster_token_create(struct api_call *call)
{
    uint8_t random[8 + SECRET_SIZE];
    char id[TOKEN_ID_SIZE], secret[2 * SECRET_SIZE + 1];
    enum api_role role = API_VIEWER;
    const char *name = api_text(call, "name"), *tenant = api_choose_tenant(call);
    uint64_t seconds = api_number(call, "ttl_ns", TOKEN_SECONDS_DEFAULT * NSEC_PER_SEC);
    struct creation creation = {.now = clock_realtime_ns() / NSEC_PER_SEC};
    struct token_record token = {.made = creation.now,
                                 .ends = creation.now + seconds / NSEC_PER_SEC};
    api_role_parse(api_text(call, "role"), &role);
    if (!tenant)
        return -call->err.code;
    creation.tenant = tenant;
    int r = api_read(call);
    if (!r)
        r = check_request(call, name, tenant, role);
    if (!r)
        r = api_each_token(&call->records, count_token, &creation, &call->err);
    if (!r && creation.count >= TOKENS_LIMIT)
        r = error_set(&call->err, EDQUOT,
                      "too many tokens (maximum: %d). Revoke unused tokens first", TOKENS_LIMIT);
    if (!r && tenant[0] && creation.tenant_count >= TOKENS_TENANT_LIMIT)
        r = api_refuse(call, EDQUOT,
                       "too many tokens for this tenant (maximum: %d). Revoke unused tokens first",
                       TOKENS_TENANT_LIMIT);
    if (!r && random_bytes(random, sizeof(random)))
        r = error_set(&call->err, EIO, "getrandom() failed");
    if (r)
        return r;
    hex_format(random, 8, id);
    hex_format(random + 8, SECRET_SIZE, secret);
    if (!secret_digest(secret, token.digest))
        return error_set(&call->err, EIO, "cannot compute a SHA-256 digest");
    snprintf(token.name, sizeof(token.name), "%s", name ? name : id);
    snprintf(token.role, sizeof(token.role), "%s", api_role_name(role));
    snprintf(token.tenant, sizeof(token.tenant), "%s", tenant);
    r = commit_token(call, id, &token, &creation);
    if (!r)
        call->result =
            json_pack("{s:s, s:s+++, s:s, s:s, s:s, s:I}", "id", id, "token", TOKEN_PREFIX, id, "_",
                      secret, "name", token.name, "role", token.role, "tenant", token.tenant,
                      "ends", (json_int_t)token.ends);
    explicit_bzero(random, sizeof(random));
    explicit_bzero(secret, sizeof(secret));
    return r;
}

// ---- cluster.tokens, cluster.token_revoke ----

struct listing {
    struct api_call *call;
    json_t *list;
};

static int list_token(void *opaque, struct record *record, uint64_t written_ms)
{
    struct listing *listing = opaque;
    const struct token_record *token = &record->value.token;
    if (!api_sees(listing->call, token->tenant))
        return 0;
    return json_array_append_new(
        listing->list, json_pack("{s:s, s:s, s:s, s:s, s:I, s:I}", "id", record->key.name, "name",
                                 token->name, "role", token->role, "tenant", token->tenant, "made",
                                 (json_int_t)token->made, "ends", (json_int_t)token->ends));
}

int api_cluster_tokens(struct api_call *call)
{
    struct listing listing = {.call = call, .list = json_array()};
    int r = api_each_token(&call->records, list_token, &listing, &call->err);
    call->result = json_pack("{s:o}", "tokens", listing.list);
    return r;
}

enum { REVOKED_AT_ONCE = CHANGE_PUTS };

struct revocation {
    struct api_call *call;
    const char *which; // a name or an ID
    struct change change;
};

static int revoke_token(void *opaque, struct record *record, uint64_t written_ms)
{
    struct revocation *revocation = opaque;
    const char *id = record->key.name;
    if (!api_sees(revocation->call, record->value.token.tenant) ||
        (strcmp(id, revocation->which) != 0 &&
         strcmp(record->value.token.name, revocation->which) != 0))
        return 0;
    api_audit_name(revocation->call, record->value.token.tenant, record->value.token.name);
    change_remove(&revocation->change, RECORD_TOKEN, id);
    return revocation->change.put_count == REVOKED_AT_ONCE;
}

// Revokes all tokens with that name, or the one with that ID.
int api_cluster_token_revoke(struct api_call *call)
{
    struct revocation revocation = {.call = call, .which = api_text(call, "id")};
    struct change *change = &revocation.change;
    uint64_t revision;
    bool found = false;
    do {
        change_clear(change);
        int r = api_each_token(&call->records, revoke_token, &revocation, &call->err);
        if (r < 0)
            return r;
        if (change->put_count &&
            record_client_commit(&call->records, change, &revision, &call->err) != CHANGE_COMMITTED)
            return error_prefix(&call->err, "the token may or may not have been revoked");
        found = found || change->put_count;
    } while (change->put_count == REVOKED_AT_ONCE);
    if (found)
        return 0;
    return error_refuse(
        &call->err, "not-found", ENOENT,
        "token '%.60s' not found. To list names and IDs, run: ferry cluster token ls",
        revocation.which);
}
