// A repository on a server with restic's REST protocol, such as rest-server or rclone.
#include <inttypes.h>
#include <stdlib.h>

#include "base/clock.h"
#include "base/net/curl_library.h"
#include "base/retry.h"
#include "host/backups/restic/scan.h"
#include "host/backups/restic/storage.h"

enum {
    TRIES = 5,
    FIRST_DELAY_MS = 500,  // doubles with each try
    ABSENCE_SECONDS = 170, // for which the server of an open repository may be away
    PROBE_SECONDS = 2,
    KEYS_LIMIT = 1 << 20, // bytes of their list
    CONNECT_SECONDS = 20,
    SLOWEST_RATE = 1000, // bytes per second, for SLOW_SECONDS
    SLOW_SECONDS = 60,
    LIST_LIMIT = 256 << 20,
    MESSAGE_LIMIT = 64 << 10, // of a body that isn't used
};

#define FILE_SIZE_LIMIT (UINT64_C(1) << 50)

struct rest_call {
    struct restic_storage *storage;
    const char *method, *folder;
    const struct restic_id *id;
    const struct byte_writer *body; // may be NULL
    struct byte_writer *answer;     // may be NULL
    struct restic_range range;
    char path[100];
    size_t received;
    curl_off_t transferred;
    unsigned tries;
};

static size_t rest_receive(char *bytes, size_t one, size_t length, void *opaque)
{
    struct rest_call *call = opaque;
    call->received += length;
    if (call->received > (call->answer ? call->range.length : MESSAGE_LIMIT))
        return 0;
    if (call->answer)
        byte_writer_bytes(call->answer, bytes, length);
    return length;
}

static int rest_note_progress(void *opaque, curl_off_t to_receive, curl_off_t received,
                              curl_off_t to_send, curl_off_t sent)
{
    struct rest_call *call = opaque;
    if (received + sent > call->transferred) {
        call->transferred = received + sent;
        ++*call->storage->activity;
    }
    return 0;
}

#define SET(option, value) curl_library.curl_easy_setopt(curl, CURLOPT_##option, value)

static CURL *rest_connect(const struct restic_server *server)
{
    const char *certificates = getenv("SSL_CERT_FILE");
    CURL *curl = curl_library.curl_easy_init();
    if (!curl)
        return NULL;
    SET(PROTOCOLS_STR, "https,http");
    SET(NOSIGNAL, 1L);
    SET(CONNECTTIMEOUT, (long)CONNECT_SECONDS);
    SET(LOW_SPEED_LIMIT, (long)SLOWEST_RATE);
    SET(LOW_SPEED_TIME, (long)SLOW_SECONDS);
    SET(USERAGENT, "ferry/" FERRY_VERSION);
    SET(WRITEFUNCTION, rest_receive);
    SET(XFERINFOFUNCTION, rest_note_progress);
    SET(NOPROXY, strstr(server->url, "://127.0.0.1:") ? "127.0.0.1" : NULL);
    if (*server->user) {
        SET(USERNAME, server->user);
        SET(PASSWORD, server->password);
    }
    if (certificates && *certificates)
        SET(CAINFO, certificates);
    return curl;
}

static CURLcode rest_perform(struct rest_call *call, long *status)
{
    struct curl_slist type = {(char *)"Content-Type: application/octet-stream", NULL};
    struct curl_slist headers = {(char *)"Accept: application/vnd.x.restic.rest.v2", &type};
    CURL *curl = call->storage->connection;
    char url[sizeof(call->storage->server->url) + sizeof(call->path)], range[48];
    snprintf(url, sizeof(url), "%s%s", call->storage->server->url, call->path);
    snprintf(range, sizeof(range), "%" PRIu64 "-%" PRIu64, call->range.offset,
             call->range.offset + call->range.length - 1);
    SET(URL, url);
    SET(HTTPGET, 1L);
    if (call->body) {
        SET(POSTFIELDSIZE_LARGE, (curl_off_t)call->body->length);
        SET(POSTFIELDS, call->body->data);
    }
    SET(CUSTOMREQUEST, call->method);
    SET(HTTPHEADER, &headers);
    SET(RANGE, call->answer && !call->range.is_whole ? range : NULL);
    SET(WRITEDATA, call);
    SET(XFERINFODATA, call);
    SET(NOPROGRESS, 0L);
    call->received = 0;
    if (call->answer)
        byte_writer_reset(call->answer);
    CURLcode code = curl_library.curl_easy_perform(curl);
    SET(NOPROGRESS, 1L);
    curl_library.curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, status);
    return code;
}

#undef SET

// Returns -EAGAIN if another try makes sense.
static int rest_try(struct rest_call *call, struct error *err)
{
    long status = 0;
    const CURLcode code = rest_perform(call, &status);
    const bool is_short = !call->range.is_whole && call->received < call->range.length;
    if (status == 401)
        return error_set(err, EACCES,
                         "authentication failed. Set RESTIC_REST_USERNAME and "
                         "RESTIC_REST_PASSWORD");
    if (status == 507)
        return error_set(err, ENOSPC, "the server's storage is full");
    if (status >= 300 && status != 416) {
        const bool is_temporary = status >= 500 || status == 408 || status == 429;
        return error_set(err,
                         is_temporary    ? EAGAIN
                         : status == 404 ? ENOENT
                                         : EACCES,
                         "the server returned HTTP status %ld for a %s request to '%s'", status,
                         call->method, call->path);
    }
    if (status == 416 || code == CURLE_WRITE_ERROR || (code == CURLE_OK && is_short))
        return error_set(err, EBADMSG, "file '%s' is corrupt (wrong size)", call->path);
    if (code == CURLE_PEER_FAILED_VERIFICATION)
        return error_set(
            err, EACCES,
            "the server's certificate isn't trusted. To use your own CA, set SSL_CERT_FILE");
    if (code != CURLE_OK)
        return error_set(err, EAGAIN, "%s %s: %s", call->method, call->path,
                         curl_library.curl_easy_strerror(code));
    return call->answer && call->answer->failed ? error_set(err, ENOMEM, "out of memory") : 0;
}

// Waits until the server lists the keys, which each repository has. Returns false if it stays away.
static bool rest_await_server(struct restic_storage *storage)
{
    struct retry retry = retry_begin(ABSENCE_SECONDS * 1000ull, PROBE_SECONDS * 1000ull);
    struct byte_writer answer = {0};
    struct rest_call probe = {storage, "GET", .answer = &answer, .path = "keys/",
                              .range = {.length = KEYS_LIMIT, .is_whole = true}};
    while (!*storage->is_lost) {
        const int r = rest_try(&probe, &(struct error){0});
        if (r != -EAGAIN && r != -ENOENT)
            break;
        if (!retry_pause(&retry))
            *storage->is_lost = true;
    }
    byte_writer_free(&answer);
    return !*storage->is_lost;
}

// Tries a call until its result is certain, or the tries are used up. rclone also answers "not
// found" while its storage is away, so that answer must come twice, with a sign of life between.
static int rest_persist(struct rest_call *call, struct error *err)
{
    // Whoever has mistyped an address shouldn't have to wait.
    const bool is_opening =
        strcmp(call->folder, "config") == 0 || strcmp(call->folder, "keys") == 0;
    for (bool was_missing = is_opening;; call->tries++) {
        const int r = rest_try(call, err);
        if (r != -EAGAIN && (r != -ENOENT || was_missing))
            return r;
        was_missing = is_opening || r == -ENOENT;
        if (r == -EAGAIN && call->tries + 1 >= TRIES) {
            err->code = EIO;
            return -EIO;
        }
        if (!is_opening && !rest_await_server(call->storage)) {
            const struct error cause = *err;
            return error_set(err, EIO, "the server is still unavailable after 3 minutes: %s",
                             cause.message);
        }
        if (r == -EAGAIN)
            clock_sleep_ns(FIRST_DELAY_MS * NSEC_PER_MSEC << call->tries);
    }
}

static int rest_call(struct rest_call *call, struct error *err)
{
    char name[RESTIC_ID_TEXT_SIZE];
    struct restic_storage *storage = call->storage;
    snprintf(call->path, sizeof(call->path), "%s%s%s", call->folder,
             strcmp(call->folder, "config") == 0 ? "" : "/",
             call->id ? restic_id_format(call->id, name) : "");
    if (!storage->connection)
        storage->connection = rest_connect(storage->server);
    if (!storage->connection)
        return error_set(err, ENOMEM, "out of memory");
    return rest_persist(call, err);
}

// Version 1 of the protocol has a list of names, and version 2 a list of objects.
int restic_rest_parse_list(struct byte_reader *in, struct restic_folder *list)
{
    int r = 0;
    if (scan_null(in))
        return 0;
    const bool has_objects = in->length && memchr(in->data, '{', in->length);
    for (scan_expect(in, '['); !r && scan_next(in, ']');) {
        size_t length = 0;
        uint64_t size = UINT64_MAX;
        const char *name = has_objects ? "" : scan_string(in, &length);
        if (has_objects)
            scan_expect(in, '{');
        while (has_objects && scan_next(in, '}'))
            if (scan_key(in, "name"))
                name = scan_string(in, &length);
            else if (scan_key(in, "size"))
                size = scan_number(in, FILE_SIZE_LIMIT);
            else
                scan_skip_member(in);
        r = restic_folder_add(list, name, length, size);
    }
    return in->failed ? -EPROTO : r;
}

static int rest_load(struct restic_storage *storage, const char *folder, const struct restic_id *id,
                     struct restic_range range, struct byte_writer *out, struct error *err)
{
    return rest_call(&(struct rest_call){storage, "GET", folder, id, .answer = out, .range = range},
                     err);
}

static int rest_list(struct restic_storage *storage, const char *folder, struct restic_folder *list,
                     struct error *err)
{
    struct byte_writer answer = {0};
    int r = rest_load(storage, folder, NULL,
                      (struct restic_range){.length = LIST_LIMIT, .is_whole = true}, &answer, err);
    struct byte_reader in = {.data = answer.data, .length = answer.length};
    if (!r) {
        r = restic_rest_parse_list(&in, list);
        if (r)
            error_set_errno(err, -r, "cannot list %s/ on the server", folder);
    }
    byte_writer_free(&answer);
    return r == -ENOENT ? 0 : r;
}

static int rest_save(struct restic_storage *storage, const char *folder, const struct restic_id *id,
                     const struct byte_writer *contents, struct error *err)
{
    struct rest_call call = {storage, "POST", folder, id, .body = contents};
    int r = rest_call(&call, err);
    if (r != -EACCES || !call.tries)
        return r;
    // Servers refuse to overwrite a file. Perhaps only the answer to an earlier try was lost.
    struct byte_writer stored = {0};
    if (rest_load(storage, folder, id, (struct restic_range){.length = contents->length}, &stored,
                  &(struct error){0}) == 0 &&
        stored.data && memcmp(stored.data, contents->data, contents->length) == 0)
        r = 0;
    byte_writer_free(&stored);
    return r;
}

static int rest_discard(struct restic_storage *storage, const char *folder,
                        const struct restic_id *id, struct error *err)
{
    return rest_call(&(struct rest_call){storage, "DELETE", folder, .id = id}, err);
}

static void rest_disconnect(struct restic_storage *storage)
{
    curl_library.curl_easy_cleanup(storage->connection);
}

const struct restic_storage_ops restic_rest_ops = {
    .list = rest_list,
    .load = rest_load,
    .save = rest_save,
    .discard = rest_discard,
    .disconnect = rest_disconnect,
};
