#include "host/machines/screen_client.h"

#include <sys/socket.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "host/machines/machine_client.h"
#include "vmm/screen/vnc_server.h"

enum { CALL_MS = 30000, RGB_SIZE = 3 };

int screen_client_vnc(struct control_client *machine, const char *name, struct error *err)
{
    auto_close int stream = machine_client_open_stream(machine, "screen.watch", CALL_MS, err);
    return stream < 0 ? stream : vnc_server_start(stream, name, err);
}

static bool screen_client_send_key(int stream, uint32_t key, bool down)
{
    const struct screen_message message = {SCREEN_KEY, {(uint16_t)key, down}};
    return send(stream, &message, sizeof(message), MSG_NOSIGNAL) == sizeof(message);
}

int screen_client_press(struct control_client *machine, const uint32_t *keys, unsigned count,
                        uint64_t hold_ns, struct error *err)
{
    const struct timeval limit = {.tv_sec = CALL_MS / 1000};
    auto_close int stream = machine_client_open_stream(machine, "screen.watch", CALL_MS, err);
    if (stream < 0)
        return stream;
    bool is_sent = true;
    for (unsigned i = 0; i < count && is_sent; i++)
        is_sent = screen_client_send_key(stream, keys[i], true);
    clock_sleep_ns(hold_ns);
    for (unsigned i = count; i-- > 0 && is_sent;)
        is_sent = screen_client_send_key(stream, keys[i], false);
    // The machine closes the stream when it has passed all keys on. Until then it sends pictures.
    const uint64_t deadline = clock_monotonic_ns() + CALL_MS * NSEC_PER_MSEC;
    char picture[1 << 16];
    ssize_t length = 1;
    shutdown(stream, SHUT_WR);
    setsockopt(stream, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof(limit));
    while (is_sent && length > 0 && clock_monotonic_ns() < deadline)
        length = recv(stream, picture, sizeof(picture), 0);
    return length ? error_set(err, EIO, "the machine didn't accept the keystrokes") : 0;
}

int screen_client_picture(struct control_client *machine, struct error *err)
{
    return machine_client_open_stream(machine, "screenshot", CALL_MS, err);
}

// Turns the pixels into bytes of red, green and blue, in the same memory.
static void screen_client_pack(struct screen_copy *copy)
{
    uint8_t *out = (uint8_t *)copy->pixels;
    for (size_t i = 0; i < (size_t)copy->size.width * copy->size.height; i++) {
        uint32_t pixel = copy->pixels[i];
        *out++ = (uint8_t)(pixel >> 16);
        *out++ = (uint8_t)(pixel >> 8);
        *out++ = (uint8_t)pixel;
    }
}

bool screen_client_write_ppm(const struct screen_copy *copy, FILE *file)
{
    return fprintf(file, "P6\n%u %u\n255\n", copy->size.width, copy->size.height) > 0 &&
           fwrite(copy->pixels, (size_t)copy->size.width * RGB_SIZE, copy->size.height, file) ==
               copy->size.height;
}

int screen_client_receive(int fd, struct screen_copy *copy, struct error *err)
{
    struct screen_message message = {0};
    int r = 0;
    while (r == 0 && message.kind != SCREEN_END)
        r = screen_stream_receive(fd, copy, &message, err);
    if (r == 0)
        screen_client_pack(copy);
    return r;
}
