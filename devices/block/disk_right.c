#include "devices/block/disk_right.h"

#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/bytes.h"

void disk_right_encode(const struct disk_right_request *request, uint8_t bytes[DISK_RIGHT_REQUEST])
{
    struct byte_writer w;
    byte_writer_init_fixed(&w, bytes, DISK_RIGHT_REQUEST);
    byte_writer_u32(&w, request->action);
    byte_writer_u32(&w, request->create);
    byte_writer_bytes(&w, request->key, DISK_RIGHT_KEY);
    byte_writer_bytes(&w, &request->uuid, sizeof(request->uuid));
    byte_writer_u64(&w, request->epoch);
    byte_writer_u64(&w, request->most);
    byte_writer_bytes(&w, request->name, DISK_RIGHT_NAME);
}

// The name is that of a file in the server's directory. Dot files and the server's own files aren't
// valid disk names.
static bool name_is_good(const char *name)
{
    static const char *const own[] = {".owner", ".epoch", ".map"};
    size_t length = strnlen(name, DISK_RIGHT_NAME);
    if (length == 0 || length == DISK_RIGHT_NAME || *name == '.' || *name == '-' ||
        strspn(name, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-") != length)
        return false;
    for (unsigned i = 0; i < sizeof(own) / sizeof(own[0]); i++) {
        size_t end = strlen(own[i]);
        if (length >= end && strcmp(name + length - end, own[i]) == 0)
            return false;
    }
    return true;
}

bool disk_right_decode(const uint8_t bytes[DISK_RIGHT_REQUEST], struct disk_right_request *request)
{
    struct byte_reader r;
    byte_reader_init(&r, bytes, DISK_RIGHT_REQUEST);
    uint32_t action = byte_reader_u32(&r), create = byte_reader_u32(&r);
    *request = (struct disk_right_request){.action = action, .create = create != 0};
    byte_reader_bytes(&r, request->key, DISK_RIGHT_KEY);
    byte_reader_bytes(&r, &request->uuid, sizeof(request->uuid));
    request->epoch = byte_reader_u64(&r);
    request->most = byte_reader_u64(&r);
    byte_reader_bytes(&r, request->name, DISK_RIGHT_NAME);
    return !r.failed && action >= DISK_RIGHT_CONNECT && action <= DISK_RIGHT_LIST &&
           (*request->name ? action < DISK_RIGHT_SPACE && name_is_good(request->name)
                           : action > DISK_RIGHT_CREATE);
}

void disk_right_encode_answer(const struct error *result, uint8_t bytes[DISK_RIGHT_ANSWER])
{
    memset(bytes, 0, DISK_RIGHT_ANSWER);
    bytes_put_u32(bytes, (uint32_t)result->code);
    snprintf((char *)bytes + 4, DISK_RIGHT_ANSWER - 4, "%.*s", DISK_RIGHT_ANSWER - 5,
             result->message);
}

static uint8_t own_key[DISK_RIGHT_KEY];
static bool has_own_key;

const uint8_t *disk_right_key(void)
{
    while (!has_own_key)
        has_own_key = random_bytes(own_key, sizeof(own_key)) == 0;
    return own_key;
}

void disk_right_set_key(const uint8_t key[DISK_RIGHT_KEY])
{
    memcpy(own_key, key, sizeof(own_key));
    has_own_key = true;
}

// The directory has names as for other NBD servers, or is that of a cluster's host.
static int load_credentials(struct tls_credentials **credentials, const char *directory,
                            struct error *err)
{
    char certificate[PATH_MAX], key[PATH_MAX], ca[PATH_MAX];
    snprintf(certificate, sizeof(certificate), "%s/host.pem", directory);
    bool is_host = access(certificate, F_OK) == 0;
    if (!is_host)
        snprintf(certificate, sizeof(certificate), "%s/client-cert.pem", directory);
    snprintf(key, sizeof(key), is_host ? "%s/host.key" : "%s/client-key.pem", directory);
    snprintf(ca, sizeof(ca), is_host ? "%s/ca.pem" : "%s/ca-cert.pem", directory);
    return tls_credentials_load(credentials, tls_source(certificate), tls_source(key),
                                tls_source(ca), err);
}

static int disk_right_stream_error(struct tls_stream *stream, int result, struct error *err)
{
    return error_set(err, EAGAIN, "its server: %s",
                     *tls_stream_fault(stream) ? tls_stream_fault(stream) : strerror(-result));
}

int disk_right_read_answer(struct disk_right_connection *c, uint64_t deadline, struct error *err)
{
    uint8_t answer[DISK_RIGHT_ANSWER];
    int r = tls_stream_read_all(c->stream, answer, sizeof(answer), deadline);
    if (r < 0)
        return disk_right_stream_error(c->stream, r, err);
    uint32_t code = bytes_get_u32(answer);
    memcpy(c->text, answer + 4, sizeof(c->text));
    c->text[sizeof(c->text) - 1] = 0;
    return code ? error_set(err, code < 4096 ? (int)code : EPROTO, "%s", c->text) : 0;
}

static int exchange(struct disk_right_connection *c, const struct disk_right_request *request,
                    uint64_t deadline, struct error *err)
{
    uint8_t bytes[DISK_RIGHT_REQUEST];
    disk_right_encode(request, bytes);
    int r = tls_stream_write(c->stream, bytes, sizeof(bytes), deadline);
    return r < 0 ? disk_right_stream_error(c->stream, r, err)
                 : disk_right_read_answer(c, deadline, err);
}

int disk_right_ask(struct disk_right_connection *c, const struct disk_right_server *server,
                   const char *name, struct disk_right_request *request, uint64_t deadline,
                   struct error *err)
{
    *c = (struct disk_right_connection){0};
    memcpy(request->key, disk_right_key(), DISK_RIGHT_KEY);
    snprintf(request->name, sizeof(request->name), "%.63s", name);
    struct error ignored;
    err = err ? err : &ignored;
    int r = load_credentials(&c->credentials, server->certificates, err);
    if (r < 0)
        return r;
    r = tls_stream_dial(&c->stream, server->address->host, server->address->port, c->credentials,
                        DISK_RIGHT_PROTOCOL, deadline, err);
    if (r < 0) {
        c->stream = NULL;
        err->code = EAGAIN;
        r = -EAGAIN;
    } else {
        r = exchange(c, request, deadline, err);
    }
    if (r < 0)
        disk_right_close(c);
    return r;
}

void disk_right_close(struct disk_right_connection *c)
{
    tls_stream_close(c->stream);
    tls_credentials_free(c->credentials);
    *c = (struct disk_right_connection){0};
}
