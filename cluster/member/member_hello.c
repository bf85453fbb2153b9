#include "cluster/member/member_hello.h"

#include "cluster/member/member_certificates.h"

enum { HELLO_VERSION = 1 };

void member_hello_send(struct member *member, struct connection *connection, uint64_t to)
{
    struct byte_writer *w = &member->frame;
    byte_writer_reset(w);
    byte_writer_u32(w, HELLO_VERSION);
    byte_writer_bytes(w, member->identity.cluster, sizeof(member->identity.cluster));
    byte_writer_u64(w, member->id);
    byte_writer_u64(w, to);
    byte_writer_u32(w, member->options.newest_command);
    byte_writer_string(w, member->self.peer);
    byte_writer_u8(w, (uint8_t)(PEER_REQUIRED | (member_ca_held(member) ? PEER_HOLDS_CA : 0)));
    byte_writer_u64(w, member->run);
    byte_writer_string(w, member->self.client);
    if (!w->failed)
        connection_send(connection, PROTOCOL_HELLO, w->data, w->length);
}

bool member_hello_decode(struct member_hello *hello, const uint8_t *payload, size_t length)
{
    struct byte_reader r;
    byte_reader_init(&r, payload, length);
    if (byte_reader_u32(&r) != HELLO_VERSION)
        return false;
    byte_reader_bytes(&r, hello->cluster, sizeof(hello->cluster));
    hello->from = byte_reader_u64(&r);
    hello->to = byte_reader_u64(&r);
    hello->newest_command = byte_reader_u32(&r);
    byte_reader_string(&r, hello->address, sizeof(hello->address));
    hello->abilities = byte_reader_u8(&r);
    hello->run = byte_reader_u64(&r);
    byte_reader_string(&r, hello->client, sizeof(hello->client));
    return !r.failed && hello->from != 0;
}

bool member_hello_is_too_old(const struct member_hello *hello)
{
    return (hello->abilities & PEER_REQUIRED) != PEER_REQUIRED;
}
