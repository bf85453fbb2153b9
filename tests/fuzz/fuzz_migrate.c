// Bytes as what a source says first: its greeting (first byte even) or the description of its
// machine (odd); and, if that byte is 0xff, as what a target answers.
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "migrate/description.h"
#include "migrate/source_internal.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { ANSWERS_LIMIT = 50000 }; // fits into a socket's buffer

static void try_hello(const uint8_t *data, size_t size)
{
    struct migrate_hello hello, again;
    struct byte_writer w;
    if (!migrate_hello_decode(&hello, data, size))
        return;
    byte_writer_init(&w);
    migrate_hello_encode(&hello, &w);
    if (!migrate_hello_decode(&again, w.data, w.length) ||
        memcmp(hello.id, again.id, sizeof(hello.id)) != 0 || strcmp(hello.token, again.token) != 0)
        abort();
    byte_writer_free(&w);
}

static void try_description(const uint8_t *data, size_t size)
{
    static struct migrate_description description;
    const struct machine_config *config = &description.config;
    struct error err = {0};
    char settings[MACHINE_OFFER_DROPPED_SIZE];
    if (migrate_description_decode(&description, data, size, &err) < 0) {
        if (!err.message[0])
            abort();
        return;
    }
    // Nothing of the host's part has passed the gate.
    if (*config->name || config->firmware_vars || config->vsock.socket || config->share_count ||
        machine_offer_list_dropped(config, settings))
        abort();
    for (unsigned i = 0; i < config->disk_count; i++)
        if (*config->disks[i].path || config->disks[i].base || config->disks[i].size)
            abort();
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].forwards || config->nets[i].allow)
            abort();
    migrate_description_free(&description);
}

// Frames of any kind; what is taken for a reason is printed on a terminal.
static void try_answers(const uint8_t *data, size_t size)
{
    struct byte_writer frame;
    struct channel channel;
    uint32_t type;
    char reason[MIGRATE_TEXT_LIMIT];
    int fds[2];
    if (size > ANSWERS_LIMIT || socketpair(AF_UNIX, SOCK_STREAM, 0, fds) < 0)
        return;
    byte_writer_init(&frame);
    channel_adopt(&channel, fds[0]);
    if (send(fds[1], data, size, MSG_NOSIGNAL) < 0)
        abort();
    close(fds[1]);
    while (channel_receive_frame(&channel, MIGRATE_TEXT_LIMIT + 4, &type, &frame) == 0) {
        if (frame.length > MIGRATE_TEXT_LIMIT + 4 || !migrate_frame_name(type)[0])
            abort();
        memset(reason, 'x', sizeof(reason));
        source_read_reason(&frame, reason, sizeof(reason));
        if (!memchr(reason, 0, sizeof(reason)))
            abort();
        for (const char *p = reason; *p; p++)
            if ((unsigned char)*p < ' ')
                abort();
    }
    channel_close(&channel);
    byte_writer_free(&frame);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size == 0)
        return 0;
    if (data[0] == 0xff)
        try_answers(data + 1, size - 1);
    else if (data[0] % 2 == 0)
        try_hello(data + 1, size - 1);
    else
        try_description(data + 1, size - 1);
    return 0;
}
