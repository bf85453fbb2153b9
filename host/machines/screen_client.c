#include "host/machines/screen_client.h"

#include <sys/socket.h>

#include "base/cleanup.h"
#include "vmm/screen/vnc_server.h"

enum { CALL_MS = 30000, RGB_SIZE = 3 };

int screen_client_check(const struct control_client *machine, struct error *err)
{
    return control_client_has_feature(machine, "screen")
               ? 0
               : error_set(err, ENOTSUP,
                           "the machine has no screen: it runs with an older version of ferry");
}

static int screen_client_connect(struct control_client *machine, const char *method,
                                 struct error *err)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, errno, "creating a socket");
    int r = control_client_call(machine, method, json_pack("{s:{s:i}}", "socket", "fd", 0), ends, 1,
                                CALL_MS, NULL, err);
    close(ends[0]);
    if (r)
        close(ends[1]);
    return r ? r : ends[1];
}

int screen_client_vnc(struct control_client *machine, const char *name, struct error *err)
{
    int r = screen_client_check(machine, err);
    auto_close int stream = r ? r : screen_client_connect(machine, "screen.watch", err);
    return stream < 0 ? stream : vnc_server_start(stream, name, err);
}

int screen_client_picture(struct control_client *machine, struct error *err)
{
    return screen_client_connect(machine, "screenshot", err);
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
