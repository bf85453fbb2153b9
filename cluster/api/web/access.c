// Authenticates requests by their token, or by the cookie of /v1/session, which holds a token.
// ferryd is asked again after a moment, so that clients with a revoked token are disconnected.
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/secret_digest.h"
#include "cluster/api/web/web_internal.h"

#define CHECK_NS  (200 * NSEC_PER_MSEC)
#define FORGET_NS (60 * NSEC_PER_SEC)

// ---- shares ----

struct web_share *web_share_use(struct web *web, struct web_share *share)
{
    pthread_mutex_lock(&web->access_lock);
    share->users++;
    pthread_mutex_unlock(&web->access_lock);
    return share;
}

// The caller holds the lock.
static void leave_share(struct web_share *share)
{
    if (!share || --share->users)
        return;
    LIST_REMOVE(share, link);
    free(share);
}

void web_share_release(struct web *web, struct web_share *share)
{
    pthread_mutex_lock(&web->access_lock);
    leave_share(share);
    pthread_mutex_unlock(&web->access_lock);
}

// A tenant has one share, however many tokens it has. Returns NULL if out of memory. Call it with
// access_lock held.
static struct web_share *join_share(struct web *web, const struct web_identity *identity)
{
    const char *tenant = identity->caller.tenant, *name = tenant[0] ? tenant : identity->key;
    struct web_share *share;
    LIST_FOREACH (share, &web->shares, link)
        if (strcmp(share->name, name) == 0)
            break;
    if (!share) {
        share = calloc(1, sizeof(*share));
        if (share) {
            snprintf(share->name, sizeof(share->name), "%s", name);
            LIST_INSERT_HEAD(&web->shares, share, link);
        }
    }
    if (share)
        share->users++;
    return share;
}

// ---- identities ----

static struct web_identity *access_find(struct web *web, const char *key)
{
    struct web_identity *identity;
    LIST_FOREACH (identity, &web->identities, link)
        if (strcmp(identity->key, key) == 0)
            return identity;
    return NULL;
}

struct web_identity *web_identity_use(struct web *web, struct web_identity *identity)
{
    pthread_mutex_lock(&web->access_lock);
    identity->users++;
    pthread_mutex_unlock(&web->access_lock);
    return identity;
}

// The caller holds the lock.
static void drop(struct web_identity *identity)
{
    leave_share(identity->share);
    explicit_bzero(identity->token, sizeof(identity->token));
    free(identity);
}

void web_identity_release(struct web *web, struct web_identity *identity)
{
    if (!identity)
        return;
    pthread_mutex_lock(&web->access_lock);
    if (--identity->users == 0 && !identity->listed)
        drop(identity);
    pthread_mutex_unlock(&web->access_lock);
}

void web_identities_forget(struct web *web, bool all)
{
    struct web_identity *identity, *next;
    uint64_t now = clock_monotonic_ns();
    pthread_mutex_lock(&web->access_lock);
    LIST_FOREACH_SAFE (identity, &web->identities, link, next) {
        if (identity->users || (!all && now - identity->checked_ns < FORGET_NS))
            continue;
        LIST_REMOVE(identity, link);
        drop(identity);
    }
    pthread_mutex_unlock(&web->access_lock);
}

// `may_ask`: the store may be asked for a token that is unknown here.
static int access_check(struct web *web, struct web_identity *identity, bool may_ask,
                        struct error *err)
{
    struct api_caller *caller = &identity->caller;
    auto_backend_call call =
        backend_call_begin(may_ask ? FRONT_IDENTIFY : FRONT_RECOGNIZE, identity->token, "");
    int r = backend_call_run(&web->backend, &call, err);
    if (r)
        return r;
    caller->role = byte_reader_u8(&call.answer);
    byte_reader_string(&call.answer, caller->name, sizeof(caller->name));
    byte_reader_string(&call.answer, caller->tenant, sizeof(caller->tenant));
    return 0;
}

static void unlist(struct web *web, struct web_identity *identity)
{
    pthread_mutex_lock(&web->access_lock);
    if (identity->listed)
        LIST_REMOVE(identity, link);
    identity->listed = false;
    pthread_mutex_unlock(&web->access_lock);
}

bool web_identity_is_valid(struct web *web, struct web_identity *identity)
{
    struct error err = {0};
    uint64_t now = clock_monotonic_ns();
    pthread_mutex_lock(&web->access_lock);
    bool listed = identity->listed, recent = now - identity->checked_ns < CHECK_NS;
    if (!recent)
        identity->checked_ns = now; // so that other threads don't check it as well
    pthread_mutex_unlock(&web->access_lock);
    if (!listed || recent)
        return listed;
    struct web_identity again = {0};
    strcpy(again.token, identity->token);
    int r = access_check(web, &again, true, &err);
    if (!r && again.caller.role == identity->caller.role &&
        strcmp(again.caller.tenant, identity->caller.tenant) == 0)
        return true;
    log_info("%s no longer has access: %s", identity->caller.name,
             r ? err.message : "its role or tenant changed");
    unlist(web, identity);
    return false;
}

// Whether this address may present a token that is unknown here. Otherwise guesses would keep the
// store busy. Tokens that are known here are always accepted, because others may use the same
// address, such as that of a proxy.
static bool may_try(struct web_request *request)
{
    pthread_mutex_lock(&request->web->lock);
    bool may = limits_may_try(request->peer->address, clock_monotonic_ns());
    pthread_mutex_unlock(&request->web->lock);
    return may;
}

static void access_count_failure(struct web_request *request, const struct error *err)
{
    pthread_mutex_lock(&request->web->lock);
    limits_failed(request->peer->address);
    pthread_mutex_unlock(&request->web->lock);
    log_info("rejected client at %s: %s", request->peer->peer_address, err->message);
}

// Finds the identity for a key, or checks it for the first time. Returns NULL on an error.
static struct web_identity *access_identify(struct web_request *request,
                                            const struct web_identity *shown, struct error *err)
{
    struct web *web = request->web;
    pthread_mutex_lock(&web->access_lock);
    struct web_identity *identity = access_find(web, shown->key);
    if (identity)
        identity->users++;
    pthread_mutex_unlock(&web->access_lock);
    if (identity && web_identity_is_valid(web, identity))
        return identity;
    web_identity_release(web, identity);
    bool may_ask = may_try(request);
    identity = malloc(sizeof(*identity));
    if (!identity) {
        error_set(err, ENOMEM, "out of memory");
        return NULL;
    }
    *identity = *shown;
    int r = access_check(web, identity, may_ask, err);
    if (r == -EKEYREJECTED && may_ask)
        access_count_failure(request, err);
    else if (r == -EKEYREJECTED)
        r = error_set(err, EDQUOT,
                      "too many failed attempts from this address. Try again in a minute");
    pthread_mutex_lock(&web->access_lock);
    if (!r) {
        identity->share = join_share(web, identity);
        if (!identity->share)
            r = error_set(err, ENOMEM, "out of memory");
    }
    if (r) {
        drop(identity);
        identity = NULL;
    } else {
        identity->users = 1;
        identity->listed = true;
        identity->checked_ns = clock_monotonic_ns();
        LIST_INSERT_HEAD(&web->identities, identity, link);
    }
    pthread_mutex_unlock(&web->access_lock);
    return identity;
}

// ---- what a request shows ----

static int set_token_key(struct web_identity *shown, struct error *err)
{
    char digest[SECRET_DIGEST_SIZE];
    if (!secret_digest(shown->token, digest))
        return error_set(err, EIO, "cannot compute a SHA-256 digest");
    snprintf(shown->key, sizeof(shown->key), "token:%s", digest);
    return 0;
}

// A bearer token takes precedence over the cookie.
static int take_shown(struct web_request *request, struct web_identity *shown, struct error *err)
{
    const char *header = web_request_header(request, "Authorization");
    const char *cookie =
        MHD_lookup_connection_value(request->connection, MHD_COOKIE_KIND, WEB_COOKIE);
    request->is_explicit = header != NULL;
    if (header && !web_parse_bearer(header, shown->token))
        return error_set(err, EKEYREJECTED,
                         "invalid Authorization header: expected 'Bearer TOKEN'");
    if (!header && cookie && *cookie && strlen(cookie) < WEB_TOKEN_SIZE)
        strcpy(shown->token, cookie);
    if (!shown->token[0])
        return error_set(err, EKEYREJECTED,
                         "a token is required (Authorization: Bearer TOKEN). To create one, use "
                         "`ferry cluster token create`");
    return set_token_key(shown, err);
}

bool web_is_from_elsewhere(const struct web_request *request)
{
    const char *site = web_request_header(request, "Sec-Fetch-Site");
    const char *origin = web_request_header(request, "Origin");
    if (request->is_explicit)
        return false; // no page of another origin has the token
    if (site)
        return strcmp(site, "same-origin") != 0;
    // Some proxies rewrite Host, and put the original into X-Forwarded-Host. Browsers let no page
    // of another origin send this header.
    return origin && !web_origin_is(origin, web_request_header(request, "Host")) &&
           !web_origin_is(origin, web_request_header(request, "X-Forwarded-Host"));
}

// ---- requests ----

void web_refuse(struct web_request *request, const struct error *err)
{
    if (err->code == EDQUOT)
        web_answer_problem(request, MHD_HTTP_TOO_MANY_REQUESTS, "busy", "%s", err->message);
    else if (err->code == EAGAIN)
        web_answer_problem(request, MHD_HTTP_SERVICE_UNAVAILABLE, "busy", "%s", err->message);
    else
        web_answer_error(request, err);
}

struct web_identity *web_identify_token(struct web_request *request, const char *token,
                                        struct error *err)
{
    struct web_identity shown = {0};
    if (!*token || strlen(token) >= WEB_TOKEN_SIZE) {
        error_set(err, EKEYREJECTED, "the token is malformed");
        return NULL;
    }
    strcpy(shown.token, token);
    return set_token_key(&shown, err) ? NULL : access_identify(request, &shown, err);
}

bool web_authenticate(struct web_request *request)
{
    struct web_identity shown = {0};
    struct error err = {0};
    // Check the token again, because it may have been revoked while the body arrived.
    if (request->identity && web_identity_is_valid(request->web, request->identity))
        return true;
    if (request->identity) {
        error_set(&err, EKEYREJECTED, "your access has been revoked");
        web_refuse(request, &err);
        return false;
    }
    if (!take_shown(request, &shown, &err))
        request->identity = access_identify(request, &shown, &err);
    if (!request->identity) {
        web_refuse(request, &err);
        return false;
    }
    request->share = request->identity->share;
    if (!web_peer_know(request)) {
        web_answer_problem(request, MHD_HTTP_SERVICE_UNAVAILABLE, "busy",
                           "too many client connections. Try again later");
        return false;
    }
    request->caller = request->identity->caller;
    snprintf(request->caller.peer_address, sizeof(request->caller.peer_address), "%s",
             request->peer->peer_address);
    return true;
}
