#include "vmm/screen/screen_clipboard.h"

#include <stdlib.h>

#include "devices/virtio/virtio_serial.h"
#include "vmm/screen/machine_screen.h"

// A turn moves so many bytes in each direction, and a pause follows. That limits the CPU time that
// a guest can cause.
enum { RECEIVE_SIZE = 32 * 1024, SEND_SIZE = 4096, PAUSE_MS = 10 };

static void screen_clipboard_on_pause_over(uv_timer_t *timer)
{
    screen_clipboard_serve(timer->data);
}

// Returns whether bytes have moved. If none have, the device reports when some can.
static bool screen_clipboard_turn(struct screen_clipboard *c, struct device *port)
{
    uint8_t input[RECEIVE_SIZE];
    const uint8_t *output;
    size_t got = virtio_serial_receive(port, input, sizeof(input));
    if (vdagent_receive(c->agent, input, got))
        c->copied(c->opaque);
    size_t length = vdagent_output(c->agent, &output);
    length = length < SEND_SIZE ? length : SEND_SIZE;
    if (!length || !virtio_serial_send(port, output, length))
        return got > 0;
    vdagent_sent(c->agent, length);
    return true;
}

void screen_clipboard_serve(struct screen_clipboard *c)
{
    struct device *port = machine_screen_clipboard_port(c->machine);
    if (!port || uv_is_active((uv_handle_t *)&c->pause))
        return;
    if (!virtio_serial_is_open(port)) {
        screen_clipboard_clear(c);
        return;
    }
    if (!c->agent) {
        c->agent = calloc(1, sizeof(*c->agent));
        if (c->agent)
            vdagent_begin(c->agent);
    }
    c->pause.data = c;
    if (c->agent && screen_clipboard_turn(c, port))
        uv_timer_start(&c->pause, screen_clipboard_on_pause_over, PAUSE_MS, 0);
}

void screen_clipboard_offer(struct screen_clipboard *c, const char *text, size_t length)
{
    if (c->agent)
        vdagent_offer(c->agent, text, length);
    screen_clipboard_serve(c);
}

const struct clipboard_text *screen_clipboard_text(const struct screen_clipboard *c)
{
    return c->agent && c->agent->copied.length ? &c->agent->copied : NULL;
}

void screen_clipboard_clear(struct screen_clipboard *c)
{
    free(c->agent);
    c->agent = NULL;
}
