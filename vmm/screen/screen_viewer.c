#include "vmm/screen/screen_viewer.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "devices/virtio/virtio_input.h"
#include "vmm/screen/machine_screen.h"
#include "vmm/screen/screen_stream.h"

enum {
    OUTPUT_SIZE = 64 * 1024,
    ROW_SIZE_LIMIT = PICTURE_SIDE_LIMIT * PICTURE_PIXEL_SIZE,
    TURN_ROWS = 128, // then the main thread does other work
    // The pause between two pictures is longer for large ones. That limits the CPU time that a
    // guest can cause.
    PAUSE_MS = 30,
    PIXELS_PER_MS = 64 * 1024,
    // The plain framebuffer reports no changes. While it stays the same, the pauses grow to this.
    IDLE_PAUSE_MS = 500,
    INPUT_RETRY_MS = 5,
    INPUT_TRIES = 400, // then input that the guest doesn't take is dropped
};

struct screen_viewer {
    struct screen_viewer **owner;
    struct machine *machine;
    struct screen_clipboard *clipboard;
    int fd;
    bool once;
    uv_poll_t poll;
    uv_timer_t pause, retry;
    unsigned open_handles;

    struct machine_picture picture;
    uint32_t next_row;                   // of the picture that is being compared
    bool comparing, is_new, has_changes; // is_new: it has another size than the last one
    bool is_due;                         // the graphics card has reported a change since it began
    uint64_t pause_ms;
    uint32_t checksums[PICTURE_SIDE_LIMIT];
    uint32_t output[OUTPUT_SIZE / sizeof(uint32_t)];
    size_t output_start, output_end; // bytes
    bool text_is_due, text_was_sent; // the second: since the last picture

    struct screen_message input;
    size_t input_length; // also counts the bytes of `text`
    char *text;          // that follows `input`; NULL for other messages
    unsigned input_tries;
    struct key_set held;
    uint16_t buttons;
};

static void viewer_on_socket(uv_poll_t *poll, int status, int events);

static void viewer_wait(struct screen_viewer *v)
{
    int events = (uv_is_active((uv_handle_t *)&v->retry) ? 0 : UV_READABLE) |
                 (v->comparing || v->output_end || v->text_is_due ? UV_WRITABLE : 0);
    uv_poll_start(&v->poll, events, viewer_on_socket);
}

// ---- pictures ----

static void viewer_add(struct screen_viewer *v, uint16_t kind, uint32_t first, uint32_t second)
{
    const struct screen_message message = {kind, {(uint16_t)first, (uint16_t)second}};
    memcpy((char *)v->output + v->output_end, &message, sizeof(message));
    v->output_end += sizeof(message);
}

static void viewer_begin_picture(struct screen_viewer *v)
{
    v->comparing = true;
    v->is_due = false;
    v->next_row = 0;
    viewer_wait(v);
}

static void viewer_on_pause_over(uv_timer_t *timer)
{
    struct screen_viewer *v = timer->data;
    if (v->is_due || !v->picture.from_card)
        viewer_begin_picture(v);
}

static void viewer_end_picture(struct screen_viewer *v)
{
    uint64_t least = (uint64_t)v->picture.size.width * v->picture.size.height / PIXELS_PER_MS;
    least = least > PAUSE_MS ? least : PAUSE_MS;
    v->comparing = v->text_was_sent = false;
    if (v->has_changes)
        viewer_add(v, SCREEN_END, 0, 0);
    v->pause_ms = v->has_changes || v->picture.from_card ? least : v->pause_ms + least;
    v->pause_ms = v->pause_ms < IDLE_PAUSE_MS ? v->pause_ms : IDLE_PAUSE_MS;
    if (!v->once)
        uv_timer_start(&v->pause, viewer_on_pause_over, v->pause_ms, 0);
}

static void viewer_find_picture(struct screen_viewer *v)
{
    struct picture_size old = v->picture.size;
    machine_screen_watch(v->machine);
    machine_screen_picture(v->machine, &v->picture);
    v->is_new = old.width != v->picture.size.width || old.height != v->picture.size.height;
    v->has_changes = false;
    if (v->is_new)
        viewer_add(v, SCREEN_SIZE, v->picture.size.width, v->picture.size.height);
}

// Fills the empty output with rows that have changed.
static void viewer_compare(struct screen_viewer *v)
{
    const size_t needed = ROW_SIZE_LIMIT + 2 * sizeof(struct screen_message);
    if (v->next_row == 0)
        viewer_find_picture(v);
    size_t size = (size_t)v->picture.size.width * PICTURE_PIXEL_SIZE;
    for (unsigned n = 0; n < TURN_ROWS && v->comparing && v->output_end + needed <= OUTPUT_SIZE;
         n++) {
        uint32_t y = v->next_row++;
        uint32_t *row = v->output + (v->output_end + sizeof(struct screen_message)) / sizeof(*row);
        machine_screen_read_row(v->machine, &v->picture, y, row);
        uint32_t checksum = crc32c(0, row, size);
        if (v->is_new || checksum != v->checksums[y]) {
            v->checksums[y] = checksum;
            v->has_changes = true;
            viewer_add(v, SCREEN_ROW, y, 0);
            v->output_end += size;
        }
        if (v->next_row == v->picture.size.height)
            viewer_end_picture(v);
    }
}

// Fills the empty output with the guest's text.
static void viewer_add_text(struct screen_viewer *v)
{
    _Static_assert(sizeof(struct screen_message) + CLIPBOARD_LIMIT <= OUTPUT_SIZE, "a text fits");
    const struct clipboard_text *text = screen_clipboard_text(v->clipboard);
    v->text_is_due = false;
    v->text_was_sent = true;
    if (!text)
        return;
    viewer_add(v, SCREEN_TEXT, (uint32_t)text->length, 0);
    memcpy((char *)v->output + v->output_end, text->bytes, text->length);
    v->output_end += text->length;
}

// Returns false if the viewer has gone.
static bool viewer_write(struct screen_viewer *v)
{
    // One text before each picture, so that neither can hold up the other.
    if (!v->output_end && v->text_is_due && (!v->comparing || !v->text_was_sent))
        viewer_add_text(v);
    if (!v->output_end && v->comparing)
        viewer_compare(v);
    if (!v->output_end)
        return true;
    ssize_t n = send(v->fd, (char *)v->output + v->output_start, v->output_end - v->output_start,
                     MSG_DONTWAIT | MSG_NOSIGNAL);
    if (n < 0)
        return errno == EAGAIN;
    v->output_start += (size_t)n;
    if (v->output_start == v->output_end)
        v->output_start = v->output_end = 0;
    return true;
}

void screen_viewer_changed(struct screen_viewer *v)
{
    v->is_due = !v->once;
    if (v->is_due && !v->comparing && !uv_is_active((uv_handle_t *)&v->pause))
        viewer_begin_picture(v);
}

void screen_viewer_copied(struct screen_viewer *v)
{
    v->text_is_due = !v->once;
    viewer_wait(v);
}

// ---- input ----

static int viewer_send_key(struct screen_viewer *v, uint16_t key, bool down)
{
    if (key >= KEYS_LIMIT)
        return 0;
    const struct key_event event = {key, !down              ? KEY_RELEASED
                                         : v->held.has[key] ? KEY_REPEATED
                                                            : KEY_PRESSED};
    int r = machine_screen_send_keys(v->machine, &event, 1);
    if (r == 0 || !down)
        v->held.has[key] = down;
    return r;
}

// Scales a position to the tablet, at the middle of its pixel.
static uint16_t viewer_scale(uint32_t position, uint32_t pixels)
{
    return position < pixels ? (uint16_t)((2 * position + 1) * TABLET_RANGE / (2 * pixels))
                             : TABLET_RANGE;
}

static int viewer_send_pointer(struct screen_viewer *v, const uint16_t values[3])
{
    bool only_moves = values[2] == v->buttons;
    int r = machine_screen_send_pointer(v->machine, viewer_scale(values[0], v->picture.size.width),
                                        viewer_scale(values[1], v->picture.size.height), values[2]);
    if (r != -EAGAIN || v->input_tries == INPUT_TRIES)
        v->buttons = values[2];
    return only_moves ? 0 : r; // a later position replaces one that is lost
}

static void viewer_on_retry(uv_timer_t *timer);

static void viewer_pass_input(struct screen_viewer *v)
{
    const uint16_t *values = v->input.values;
    int r = 0;
    if (v->input.kind == SCREEN_KEY)
        r = viewer_send_key(v, values[0], values[1]);
    else if (v->input.kind == SCREEN_POINTER)
        r = viewer_send_pointer(v, values);
    else if (v->input.kind == SCREEN_SIZE)
        machine_screen_resize(v->machine, (struct picture_size){values[0], values[1]});
    else if (v->text)
        screen_clipboard_offer(v->clipboard, v->text, values[0]);
    free(v->text);
    v->text = NULL;
    if (r == -EAGAIN && v->input_tries < INPUT_TRIES) {
        v->input_tries++;
        uv_timer_start(&v->retry, viewer_on_retry, INPUT_RETRY_MS, 0);
        return;
    }
    if (r < 0)
        machine_screen_notify(v->machine); // the dropped input may have been a release
    v->input_length = 0;
    v->input_tries = r == -EAGAIN ? v->input_tries : 0;
    if (v->input.kind == SCREEN_KEY && v->pause_ms > 4 * PAUSE_MS && !v->picture.from_card) {
        v->pause_ms = 0; // the guest will draw soon
        if (!v->comparing)
            uv_timer_start(&v->pause, viewer_on_pause_over, PAUSE_MS, 0);
    }
}

static void viewer_on_retry(uv_timer_t *timer)
{
    viewer_pass_input(timer->data);
    viewer_wait(timer->data);
}

static size_t viewer_input_size(const struct screen_viewer *v)
{
    return sizeof(v->input) + (v->text ? v->input.values[0] : 0);
}

// Returns false if the viewer has gone.
static bool viewer_read(struct screen_viewer *v)
{
    const size_t head = sizeof(v->input);
    if (uv_is_active((uv_handle_t *)&v->retry))
        return true;
    char *to = v->text ? v->text + (v->input_length - head) : (char *)&v->input + v->input_length;
    ssize_t n = recv(v->fd, to, viewer_input_size(v) - v->input_length, MSG_DONTWAIT);
    if (n <= 0)
        return n < 0 && errno == EAGAIN;
    v->input_length += v->once ? 0 : (size_t)n;
    if (v->input_length == head && v->input.kind == SCREEN_TEXT) {
        v->text = malloc(v->input.values[0] + 1u);
        if (!v->text)
            return false;
    }
    if (v->input_length == viewer_input_size(v))
        viewer_pass_input(v);
    return true;
}

void screen_viewer_add_held(const struct screen_viewer *v, struct key_set *keys, bool *buttons)
{
    for (unsigned key = 0; key < KEYS_LIMIT; key++)
        keys->has[key] |= v->held.has[key];
    *buttons |= v->buttons != 0;
}

// ---- life ----

static void viewer_on_socket(uv_poll_t *poll, int status, int events)
{
    struct screen_viewer *v = poll->data;
    if (status == 0 && (!(events & UV_READABLE) || viewer_read(v)) &&
        (!(events & UV_WRITABLE) || viewer_write(v))) {
        viewer_wait(v);
        return;
    }
    machine_screen_notify(v->machine); // so that this viewer's keys are released
    screen_viewer_destroy(v);
}

int screen_viewer_create(struct screen_viewer **viewer, uv_loop_t *loop,
                         struct screen_clipboard *clipboard, int fd, bool once, struct error *err)
{
    struct screen_viewer *v = calloc(1, sizeof(*v));
    int r = v ? uv_poll_init(loop, &v->poll, fd) : -ENOMEM;
    if (r < 0) {
        free(v);
        close(fd);
        return error_set_errno(err, -r, "cannot set up the viewer socket");
    }
    v->owner = viewer;
    v->machine = clipboard->machine;
    v->clipboard = clipboard;
    v->fd = fd;
    v->once = once;
    uv_timer_init(loop, &v->pause);
    uv_timer_init(loop, &v->retry);
    v->poll.data = v->pause.data = v->retry.data = v;
    v->open_handles = 3;
    viewer_begin_picture(v);
    *viewer = v;
    return 0;
}

static void viewer_on_closed(uv_handle_t *handle)
{
    struct screen_viewer *v = handle->data;
    if (--v->open_handles == 0)
        free(v);
}

void screen_viewer_destroy(struct screen_viewer *v)
{
    *v->owner = NULL;
    uv_close((uv_handle_t *)&v->poll, viewer_on_closed);
    uv_close((uv_handle_t *)&v->pause, viewer_on_closed);
    uv_close((uv_handle_t *)&v->retry, viewer_on_closed);
    close(v->fd);
    free(v->text);
}
