#include "cluster/store/client/protocol.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text/hex.h"
#include "base/tls/tls.h"

static const char member_prefix[8] = {0, 'm', 'e', 'm', 'b', 'e', 'r', '/'};

static const char client_prefix[8] = {0, 'c', 'l', 'i', 'e', 'n', 't', '/'};

static const char gone_prefix[6] = {0, 'g', 'o', 'n', 'e', '/'};

static const char client_host_prefix[7] = {0, 'a', 'g', 'e', 'n', 't', '/'};

enum { RECORD_VERSION = 1, CLIENT_REVOKED = 1, CLIENT_READ_ONLY = 2, CERTIFICATE_MAX = 32768 };

void protocol_id_key(uint8_t *key, const char *prefix, size_t length, uint64_t id)
{
    char digits[17];
    snprintf(digits, sizeof(digits), "%016" PRIx64, id);
    memcpy(key, prefix, length);
    memcpy(key + length, digits, 16);
}

void member_key(uint8_t key[MEMBER_KEY_SIZE], uint64_t id)
{
    protocol_id_key(key, member_prefix, sizeof(member_prefix), id);
}

void member_gone_key(uint8_t key[MEMBER_GONE_KEY_SIZE], uint64_t id)
{
    protocol_id_key(key, gone_prefix, sizeof(gone_prefix), id);
}

bool member_gone_key_parse(struct store_bytes key, uint64_t *id)
{
    if (key.length != MEMBER_GONE_KEY_SIZE ||
        memcmp(key.data, gone_prefix, sizeof(gone_prefix)) != 0)
        return false;
    *id = hex_parse_id((const char *)key.data + sizeof(gone_prefix));
    return *id != 0;
}

void client_host_key(uint8_t key[CLIENT_HOST_KEY_SIZE], uint64_t id)
{
    protocol_id_key(key, client_host_prefix, sizeof(client_host_prefix), id);
}

void client_key(uint8_t key[CLIENT_KEY_SIZE], uint64_t id)
{
    protocol_id_key(key, client_prefix, sizeof(client_prefix), id);
}

void client_record_encode(struct byte_writer *w, const struct client_record *record)
{
    byte_writer_u16(w, RECORD_VERSION);
    byte_writer_u64(w, record->id);
    byte_writer_u8(w, (uint8_t)((record->revoked ? CLIENT_REVOKED : 0) |
                                (record->read_only ? CLIENT_READ_ONLY : 0)));
    byte_writer_u64(w, record->made);
    byte_writer_u64(w, record->ends);
    byte_writer_string(w, record->name);
    byte_writer_blob(w, record->certificate.data, record->certificate.length);
    if (record->tenant[0]) // older versions ignore it
        byte_writer_string(w, record->tenant);
}

bool client_record_decode(struct client_record *record, struct store_bytes value)
{
    struct byte_reader r;
    byte_reader_init(&r, value.data, value.length);
    if (byte_reader_u16(&r) != RECORD_VERSION)
        return false;
    record->id = byte_reader_u64(&r);
    uint8_t flags = byte_reader_u8(&r);
    record->revoked = flags & CLIENT_REVOKED;
    record->read_only = flags & CLIENT_READ_ONLY;
    record->made = byte_reader_u64(&r);
    record->ends = byte_reader_u64(&r);
    if (!byte_reader_string(&r, record->name, sizeof(record->name)))
        return false;
    record->certificate.data = byte_reader_blob(&r, CERTIFICATE_MAX, &record->certificate.length);
    record->tenant[0] = 0;
    if (byte_reader_left(&r))
        byte_reader_string(&r, record->tenant, sizeof(record->tenant));
    return !r.failed;
}

void member_record_encode(struct byte_writer *w, const struct member_record *record)
{
    byte_writer_u16(w, RECORD_VERSION);
    byte_writer_u64(w, record->id);
    byte_writer_string(w, record->name);
    byte_writer_string(w, record->peer);
    byte_writer_string(w, record->client);
    byte_writer_u8(w, (uint8_t)record->desired_role);
}

// Reads all fields except the desired role.
static bool read_head(struct byte_reader *r, struct member_record *record)
{
    if (byte_reader_u16(r) != RECORD_VERSION)
        return false;
    record->id = byte_reader_u64(r);
    return byte_reader_string(r, record->name, sizeof(record->name)) &&
           byte_reader_string(r, record->peer, sizeof(record->peer)) &&
           byte_reader_string(r, record->client, sizeof(record->client));
}

static bool protocol_read_request(struct byte_reader *r, struct member_record *record)
{
    uint8_t desired = byte_reader_u8(r);
    record->desired_role = (enum desired_role)desired;
    return !r->failed && desired <= DESIRED_ROLE_LAST;
}

bool member_record_read(struct byte_reader *r, struct member_record *record)
{
    return read_head(r, record) && protocol_read_request(r, record);
}

bool member_record_decode(struct member_record *record, struct store_bytes value)
{
    struct byte_reader r;
    byte_reader_init(&r, value.data, value.length);
    if (!read_head(&r, record))
        return false;
    record->desired_role = DESIRED_ROLE_VOTER;
    return !byte_reader_left(&r) || protocol_read_request(&r, record);
}

const char *desired_role_name(enum desired_role desired)
{
    static const char *const names[] = {"voter", "auto", "learner", "client", "any"};
    return desired <= DESIRED_ROLE_LAST ? names[desired] : "?";
}

bool desired_role_parse(const char *role, enum desired_role *desired)
{
    static const struct {
        const char *role;
        enum desired_role desired_role;
    } roles[] = {{"auto", DESIRED_ROLE_ANY},
                 {"member", DESIRED_ROLE_AUTO},
                 {"learner", DESIRED_ROLE_LEARNER},
                 {"client", DESIRED_ROLE_CLIENT},
                 {"witness", DESIRED_ROLE_WITNESS}};
    for (size_t i = 0; i < sizeof(roles) / sizeof(roles[0]); i++) {
        *desired = roles[i].desired_role;
        if (strcmp(role, roles[i].role) == 0)
            return true;
    }
    return false;
}

struct watch_frame watch_frame_open(struct byte_reader payload)
{
    struct watch_frame frame = {.bytes = payload};
    frame.status = (enum store_status)byte_reader_u8(&frame.bytes);
    frame.through = byte_reader_u64(&frame.bytes);
    if (frame.status == STORE_COMPACTED)
        frame.oldest = byte_reader_u64(&frame.bytes);
    frame.left = byte_reader_u32(&frame.bytes);
    return frame;
}

bool watch_frame_next(struct watch_frame *frame, struct store_key_value *kv)
{
    if (!frame->left)
        return false;
    frame->left--;
    frame->kind = byte_reader_u8(&frame->bytes);
    return store_key_value_decode(&frame->bytes, kv);
}

bool subject_is_client_host(const struct tls_subject *subject)
{
    return strcmp(subject->unit, MEMBER_UNIT_CLIENT_HOST) == 0;
}
