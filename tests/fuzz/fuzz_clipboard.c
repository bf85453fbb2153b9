// A guest that sends anything to the port of the clipboard, while viewers copy texts. The input is
// a list of steps. Some put right heads before their bytes, so that the fuzzer gets past them.
#include <stdlib.h>

#include "devices/screen/vdagent.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static uint8_t filler[2 * CLIPBOARD_LIMIT];

static void send_head(struct vdagent *agent, uint32_t type, uint32_t size)
{
    uint8_t head[VDAGENT_CHUNK_HEAD + VDAGENT_MESSAGE_HEAD] = {1, [VDAGENT_CHUNK_HEAD] = 1};
    bytes_put_u32(head + 4, VDAGENT_MESSAGE_HEAD + size);
    bytes_put_u32(head + VDAGENT_CHUNK_HEAD + 4, type);
    bytes_put_u32(head + VDAGENT_CHUNK_HEAD + 16, size);
    vdagent_receive(agent, head, sizeof(head));
}

// The host sends whole chunks of the size that an agent takes.
static void take_output(struct vdagent *agent)
{
    const uint8_t *bytes;
    size_t length = vdagent_output(agent, &bytes);
    for (size_t at = 0; at != length; at += VDAGENT_CHUNK_HEAD + bytes_get_u32(bytes + at + 4))
        if (at > length || bytes_get_u32(bytes + at + 4) > 2048)
            abort();
    vdagent_sent(agent, length);
}

static void step(struct vdagent *agent, struct byte_reader *input)
{
    uint8_t what = byte_reader_u8(input);
    uint32_t large = 2u * byte_reader_u16(input) % sizeof(filler), small = large / 2 % 32;
    if (what % 8 < 2)
        send_head(agent, what / 8, small + (what % 8 ? large : 0));
    const uint8_t *bytes = what % 8 < 3 ? byte_reader_view(input, small) : NULL;
    if (bytes)
        vdagent_receive(agent, bytes, small);
    if (what % 8 == 1)
        vdagent_receive(agent, filler, large);
    if (what % 8 == 3)
        vdagent_offer(agent, (const char *)filler, large);
    if (what % 8 > 3)
        take_output(agent);
    if (agent->copied.length > CLIPBOARD_LIMIT || agent->offered.length > CLIPBOARD_LIMIT)
        abort();
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct vdagent *agent = calloc(1, sizeof(*agent));
    struct byte_reader input;
    if (!agent)
        abort();
    vdagent_begin(agent);
    byte_reader_init(&input, data, size);
    for (unsigned n = 0; n < 100 && byte_reader_left(&input); n++)
        step(agent, &input);
    free(agent);
    return 0;
}
