// A frame that a guest sends to its relay, with any contents: what is read from it, and the
// answers. An address inside the frame never counts for another one than libslirp would use.
#include <assert.h>
#include <netinet/in.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "devices/net/user/user_connection.h"
#include "devices/net/user/user_frame.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    // An allocation of its own size, so that the sanitizer sees each byte behind it.
    uint8_t *frame = malloc(size + 1);
    uint8_t refusal[USER_FRAME_SMALL];
    if (!frame || !size) {
        free(frame);
        return 0;
    }
    frame = realloc(frame, size);
    memcpy(frame, data, size);
    for (int from_guest = 0; from_guest < 2; from_guest++) {
        const struct user_frame f = user_frame_read(frame, size, from_guest);
        if (f.kind != USER_FRAME_PACKET)
            continue;
        // Where Linux and libslirp find the address (RFC 791, RFC 8200).
        bool old = frame[12] == 8;
        size_t at = old ? (from_guest ? 30 : 26) : (from_guest ? 38 : 22);
        assert(net_address_is_ipv4(f.ends.remote) == old);
        assert(memcmp(f.ends.remote + (old ? 12 : 0), frame + at, old ? 4 : 16) == 0);
        assert((!f.protocol && !f.is_ping) || f.header + 8 + f.data_length <= size);
    }
    const struct user_frame f = user_frame_read(frame, size, true);
    if (f.kind == USER_FRAME_PACKET) {
        size_t length = user_frame_refuse(frame, size, refusal);
        assert(length <= sizeof(refusal));
        assert(user_frame_reset(frame, size, refusal) <= sizeof(refusal));
    }
    if (f.kind != USER_FRAME_OTHER)
        user_guest_learn(&(struct user_guest){0}, frame, size);
    user_frame_answer_neighbour(frame, size, refusal);
    if (f.protocol == IPPROTO_TCP)
        user_connection_from_guest(&(struct user_connection){0}, &f, frame);
    user_frame_clear_urgent(&f, frame);
    free(frame);
    return 0;
}
