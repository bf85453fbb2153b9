// A relay between a hostile guest, hostile former and later hosts, and a hostile engine, in any
// order of their messages and of migrations. The guest's rule is `none`, so the engine must get no
// TCP or UDP packet before it has sent one.
//
// The input is a list of steps: u8 who, u8 length, bytes. For a link, the bytes are a message's
// type, one byte that chooses the origin, and the contents.
#include <assert.h>
#include <string.h>
#include <sys/socket.h>

#include "base/bytes.h"
#include "base/control/descriptor_message.h"
#include "devices/net/net_backend.h"
#include "devices/net/user/user_relay_internal.h"

enum { MACHINE, ENGINE, HELPER, SOURCE, ACCEPTED, TARGET, DIRECT, PEERS, DEPART = PEERS, STEPS };

// Returns the relay's end.
static int connect_peer(struct user_stream *peer, int type)
{
    int ends[2];
    int r = socketpair(AF_UNIX, type | SOCK_NONBLOCK, 0, ends);
    assert(r == 0);
    user_stream_close(peer);
    user_stream_open(peer, ends[0], NET_FRAME_LIMIT);
    return ends[1];
}

static void request(struct user_stream *peers, enum user_request_kind kind, int fd)
{
    const struct user_request message = {.kind = kind};
    descriptor_message_send(peers[HELPER].fd, &message, sizeof(message), &fd, fd >= 0, 0);
}

static void step(struct user_relay *relay, struct user_stream *peers, unsigned who,
                 const uint8_t *bytes, size_t length)
{
    static const enum user_link_role roles[] = {USER_LINK_FROM_SOURCE, USER_LINK_ACCEPTED,
                                                USER_LINK_TO_TARGET, USER_LINK_DIRECT};
    if (who == DEPART) {
        request(peers, USER_REQUEST_UNREAD, peers[MACHINE].fd);
        request(peers, USER_REQUEST_DEPART, -1);
    } else if (who == HELPER) {
        struct user_stream end = {.fd = connect_peer(&peers[MACHINE], SOCK_STREAM)};
        request(peers, USER_REQUEST_MACHINE, end.fd);
        user_stream_close(&end);
    } else if (who < HELPER) {
        user_stream_put(&peers[who], bytes, length);
    } else if (length < 2) {
        user_links_add(relay, roles[who - SOURCE], connect_peer(&peers[who], SOCK_STREAM));
    } else {
        struct user_link link = {.stream = peers[who]};
        user_link_send(&link, bytes[0] % 16, bytes[1] % 4 == 3 ? relay->id : bytes[1] % 4,
                       bytes + 2, length - 2);
        peers[who] = link.stream;
    }
    if (who < PEERS)
        user_stream_flush(&peers[who]);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct user_stream peers[PEERS];
    struct byte_reader input;
    bool has_engine_sent = false;
    for (unsigned i = 0; i < PEERS; i++)
        peers[i] = (struct user_stream){.fd = -1};
    struct user_stream helper = {.fd = connect_peer(&peers[HELPER], SOCK_SEQPACKET)};
    const struct user_relay_options options = {.machine =
                                                   connect_peer(&peers[MACHINE], SOCK_STREAM),
                                               .engine = connect_peer(&peers[ENGINE], SOCK_STREAM),
                                               .helper = helper.fd,
                                               .publishes_ports = size % 4};
    struct user_relay *relay = user_relay_create(&options);
    assert(relay);
    byte_reader_init(&input, data, size);
    for (bool runs = true; runs;) {
        const unsigned who = byte_reader_u8(&input) % STEPS;
        size_t length = byte_reader_u8(&input);
        const uint8_t *bytes = byte_reader_view(&input, length);
        if (input.failed)
            break;
        has_engine_sent |= who == ENGINE;
        step(relay, peers, who, bytes, length);
        runs = user_relay_serve(relay, false) && (who != DEPART || user_relay_serve(relay, false));
        user_stream_fill(&peers[ENGINE]);
        while ((bytes = user_stream_next(&peers[ENGINE], &length))) {
            const struct user_frame f = user_frame_read(bytes, length, true);
            assert(has_engine_sent || f.kind == USER_FRAME_LINK || !f.protocol);
        }
    }
    user_relay_free(relay);
    user_stream_close(&helper);
    for (unsigned i = 0; i < PEERS; i++)
        user_stream_close(&peers[i]);
    return 0;
}
