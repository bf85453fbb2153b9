#include "vmm/control/control_screen.h"

#include <stdlib.h>
#include <unistd.h>

#include "base/control/control_server.h"
#include "devices/screen/key_text.h"
#include "vmm/screen/machine_screen.h"
#include "vmm/screen/screen_clipboard.h"
#include "vmm/screen/screen_viewer.h"

enum {
    VIEWERS_LIMIT = 8,
    // Between two keys. A driver takes keys sooner than programs do, and its buffer is small.
    KEY_PAUSE_MS = 10,
    // A request types for so long at most. So it ends soon after its client has gone.
    TYPING_MS = 2000,
    RELEASE_RETRY_MS = 200,
};

struct control_screen {
    struct control_service service;
    struct machine *machine;
    uv_loop_t *loop;
    unsigned open_handles; // at its end
    struct screen_viewer *viewers[VIEWERS_LIMIT];
    struct screen_clipboard clipboard;
    uv_timer_t release; // runs only while the release of a key has to wait

    uv_timer_t timer;               // runs only while a request types
    struct control_request *typing; // NULL for none
    const char *rest;               // of its text
    uint64_t typing_ends;
    unsigned bios_keys; // machine_screen_bios_keys() before the last key
    bool has_typed;
};

static int control_screen_check(const struct control_screen *s, struct error *err)
{
    return machine_config(s->machine)->screen
               ? 0
               : error_set(err, ENOTSUP,
                           "the machine has no screen. To add one, run `ferry set NAME --screen` "
                           "and restart the machine");
}

// ---- viewers ----

static int control_screen_add_viewer(struct control_screen *s, struct control_request *request,
                                     const json_t *params, bool once, struct error *err)
{
    unsigned i = 0;
    while (i < VIEWERS_LIMIT && s->viewers[i])
        i++;
    int r = control_screen_check(s, err);
    if (r < 0)
        return r;
    if (i == VIEWERS_LIMIT)
        return error_set(err, EBUSY, "too many screen viewers (maximum: %d). Close one first",
                         VIEWERS_LIMIT);
    int fd = control_request_take_fd(request, json_object_get(params, "socket"), err);
    return fd < 0 ? fd
                  : screen_viewer_create(&s->viewers[i], s->loop, &s->clipboard, fd, once, err);
}

static void control_screen_connect(struct control_screen *s, struct control_request *request,
                                   const json_t *params, bool once)
{
    struct error err = {0};
    if (control_screen_add_viewer(s, request, params, once, &err) < 0)
        control_request_fail_error(request, &err);
    else
        control_request_reply(request, json_object());
}

static void control_screen_watch(void *opaque, struct control_request *request, json_t *params)
{
    control_screen_connect(opaque, request, params, false);
}

static void control_screen_shot(void *opaque, struct control_request *request, json_t *params)
{
    control_screen_connect(opaque, request, params, true);
}

static void control_screen_on_copied(void *opaque)
{
    struct control_screen *s = opaque;
    for (unsigned i = 0; i < VIEWERS_LIMIT; i++)
        if (s->viewers[i])
            screen_viewer_copied(s->viewers[i]);
}

// Releases the keys and buttons that are down for the guest, but for none of the viewers. Their
// viewer has gone, has stayed behind in a migration, or has released them during a pause.
static void control_screen_release(uv_timer_t *timer)
{
    struct control_screen *s = timer->data;
    struct key_set keys = {0};
    bool buttons = false;
    for (unsigned i = 0; i < VIEWERS_LIMIT; i++)
        if (s->viewers[i])
            screen_viewer_add_held(s->viewers[i], &keys, &buttons);
    if (!machine_screen_release(s->machine, &keys, buttons))
        uv_timer_start(timer, control_screen_release, RELEASE_RETRY_MS, 0);
}

void control_screen_changed(struct control_screen *s)
{
    if (machine_config(s->machine)->screen)
        control_screen_release(&s->release);
    screen_clipboard_serve(&s->clipboard);
    for (unsigned i = 0; i < VIEWERS_LIMIT; i++)
        if (s->viewers[i])
            screen_viewer_changed(s->viewers[i]);
}

// ---- typing ----

// Keys that were in the BIOS before don't count: an operating system leaves them there for ever.
static bool control_screen_key_is_taken(const struct control_screen *s)
{
    if (!machine_screen_keys_are_taken(s->machine))
        return false;
    unsigned bios_keys = machine_screen_bios_keys(s->machine);
    return !s->has_typed || !bios_keys || bios_keys == s->bios_keys;
}

static void control_screen_end_typing(struct control_screen *s, bool taken)
{
    struct control_request *request = s->typing;
    uv_timer_stop(&s->timer);
    s->typing = NULL;
    control_request_reply(request, json_pack("{s:s, s:b}", "rest", s->rest, "taken", taken));
}

// A key is pressed and released in one step. So a slow guest can't think that it is held down.
static void control_screen_on_timer(uv_timer_t *timer)
{
    struct control_screen *s = timer->data;
    struct key_stroke stroke;
    struct error ignored = {0};
    bool taken = control_screen_key_is_taken(s);
    if ((taken && !*s->rest) || uv_now(s->loop) >= s->typing_ends ||
        machine_state(s->machine) == MACHINE_STOPPED) {
        control_screen_end_typing(s, taken);
        return;
    }
    if (!taken)
        return;
    int length = key_text_next(s->rest, &stroke, &ignored);
    s->bios_keys = machine_screen_bios_keys(s->machine);
    if (machine_screen_send_keys(s->machine, stroke.events, stroke.count) == 0) {
        s->rest += length;
        s->has_typed = true;
    }
}

// {"text": TEXT}: answers with the rest of the text, and whether the guest has taken all before it.
static void control_screen_type(void *opaque, struct control_request *request, json_t *params)
{
    struct control_screen *s = opaque;
    struct error err = {0};
    const json_t *text = json_object_get(params, "text");
    int r = control_screen_check(s, &err);
    if (r == 0 && (!json_is_string(text) || json_string_length(text) > SCREEN_TEXT_LIMIT))
        r = error_set(&err, EINVAL, "\"text\" must be at most %d bytes", SCREEN_TEXT_LIMIT);
    if (r == 0)
        r = key_text_check(json_string_value(text), &err);
    if (r == 0 && s->typing)
        r = error_set(&err, EBUSY, "another client is typing. Try again when it finishes");
    if (r < 0) {
        control_request_fail_error(request, &err);
        return;
    }
    s->typing = request;
    s->rest = json_string_value(text);
    s->typing_ends = uv_now(s->loop) + TYPING_MS;
    uv_timer_start(&s->timer, control_screen_on_timer, 0, KEY_PAUSE_MS);
}

// ---- life ----

static const struct control_method methods[] = {{"screen.watch", control_screen_watch},
                                                {"screenshot", control_screen_shot},
                                                {"type", control_screen_type},
                                                {NULL, NULL}};
static const char *const features[] = {"screen", NULL};

int control_screen_create(struct control_screen **out, uv_loop_t *loop, struct control *control,
                          struct machine *machine, struct error *err)
{
    struct control_screen *s = calloc(1, sizeof(*s));
    if (!s)
        return error_set(err, ENOMEM, "control socket: out of memory");
    s->machine = machine;
    s->loop = loop;
    s->service = (struct control_service){.methods = methods, .features = features, .opaque = s};
    s->clipboard = (struct screen_clipboard){
        .machine = machine, .copied = control_screen_on_copied, .opaque = s};
    uv_timer_init(loop, &s->clipboard.pause);
    uv_timer_init(loop, &s->timer);
    uv_timer_init(loop, &s->release);
    s->timer.data = s->release.data = s;
    control_add_service(control, &s->service);
    *out = s;
    return 0;
}

static void control_screen_on_closed(uv_handle_t *timer)
{
    struct control_screen *s = timer->data;
    if (--s->open_handles == 0)
        free(s);
}

void control_screen_destroy(struct control_screen *s)
{
    if (!s)
        return;
    if (s->typing)
        control_screen_end_typing(s, false);
    for (unsigned i = 0; i < VIEWERS_LIMIT; i++)
        if (s->viewers[i])
            screen_viewer_destroy(s->viewers[i]);
    screen_clipboard_clear(&s->clipboard);
    s->clipboard.pause.data = s;
    s->open_handles = 3;
    uv_close((uv_handle_t *)&s->release, control_screen_on_closed);
    uv_close((uv_handle_t *)&s->clipboard.pause, control_screen_on_closed);
    uv_close((uv_handle_t *)&s->timer, control_screen_on_closed);
}
