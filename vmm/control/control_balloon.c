// The balloon on the control socket. The guest sends its statistics at a time of its choice, so
// requests wait for them for a moment. While the balloon inflates, its size changes thousands of
// times. Subscribers get only the latest size, a few times per second.
#include "vmm/control/control_balloon.h"

#include <stdlib.h>

#include "base/control/control_server.h"
#include "vmm/machine_balloon.h"

enum { WAITING_LIMIT = 16, STATISTICS_WAIT_MS = 500, EVENT_PAUSE_MS = 200 };

struct control_balloon {
    struct control_service service;
    struct control *control;
    struct machine *machine;
    struct control_request *waiting[WAITING_LIMIT];
    unsigned waiting_count;
    uint64_t seen; // machine_balloon_count() when the first request began to wait
    uv_timer_t wait, pause;
    unsigned open_handles;
    json_int_t reported; // current_bytes in the last event
};

static void answer_all(struct control_balloon *b)
{
    unsigned count = b->waiting_count;
    b->waiting_count = 0;
    uv_timer_stop(&b->wait);
    for (unsigned i = 0; i < count; i++)
        control_request_reply(b->waiting[i], machine_balloon_status(b->machine));
}

static void on_wait_over(uv_timer_t *timer)
{
    answer_all(timer->data);
}

static void notify_subscribers(struct control_balloon *b)
{
    json_auto_t *status = machine_balloon_status(b->machine);
    json_int_t current = json_integer_value(json_object_get(status, "current_bytes"));
    if (status && current != b->reported) {
        b->reported = current;
        control_event(b->control, "balloon",
                      json_pack("{s:O, s:O}", "current_bytes",
                                json_object_get(status, "current_bytes"), "target_bytes",
                                json_object_get(status, "target_bytes")));
    }
}

static void on_pause_over(uv_timer_t *timer)
{
    notify_subscribers(timer->data);
}

void control_balloon_changed(struct control_balloon *b)
{
    if (b->waiting_count && machine_balloon_count(b->machine) != b->seen)
        answer_all(b);
    if (!uv_is_active((uv_handle_t *)&b->pause))
        uv_timer_start(&b->pause, on_pause_over, EVENT_PAUSE_MS, 0);
}

// The method "balloon": {"size": BYTES} sets how much RAM the guest should use, and
// {"reclaim": BYTES} sets how much the balloon should hold. Otherwise, it only returns the status.
static void balloon(void *opaque, struct control_request *request, json_t *params)
{
    struct control_balloon *b = opaque;
    struct error err = {0};
    const json_t *reclaim = json_object_get(params, "reclaim");
    const json_t *size = reclaim ?: json_object_get(params, "size");
    if (!machine_has_balloon(b->machine)) {
        control_request_fail(request, "not-supported",
                             "the machine has no balloon device. Start it with --balloon");
        return;
    }
    if (size && (!json_is_integer(size) || json_integer_value(size) < 0)) {
        control_request_fail(request, "invalid-params", "\"%s\" must be a number of bytes",
                             reclaim ? "reclaim" : "size");
        return;
    }
    const uint64_t bytes = (uint64_t)json_integer_value(size);
    if (reclaim ? machine_balloon_reclaim(b->machine, bytes, &err)
                : size && machine_balloon_set(b->machine, bytes, &err)) {
        control_request_fail_error(request, &err);
        return;
    }
    bool comes = b->waiting_count > 0;
    if (!comes && !size) {
        b->seen = machine_balloon_count(b->machine);
        comes = machine_balloon_request_statistics(b->machine);
        if (comes)
            uv_timer_start(&b->wait, on_wait_over, STATISTICS_WAIT_MS, 0);
    }
    if (size || !comes || b->waiting_count == WAITING_LIMIT)
        control_request_reply(request, machine_balloon_status(b->machine));
    else
        b->waiting[b->waiting_count++] = request;
}

static const struct control_method methods[] = {{"balloon", balloon}, {NULL, NULL}};
static const char *const features[] = {"balloon", NULL};

int control_balloon_create(struct control_balloon **out, uv_loop_t *loop, struct control *control,
                           struct machine *machine, struct error *err)
{
    struct control_balloon *b = calloc(1, sizeof(*b));
    if (!b)
        return error_set(err, ENOMEM, "control socket: out of memory");
    b->control = control;
    b->machine = machine;
    b->reported = -1;
    b->service = (struct control_service){.methods = methods, .features = features, .opaque = b};
    uv_timer_init(loop, &b->wait);
    uv_timer_init(loop, &b->pause);
    b->wait.data = b->pause.data = b;
    b->open_handles = 2;
    control_add_service(control, &b->service);
    *out = b;
    return 0;
}

static void control_balloon_on_closed(uv_handle_t *handle)
{
    struct control_balloon *b = handle->data;
    if (--b->open_handles == 0)
        free(b);
}

void control_balloon_destroy(struct control_balloon *b)
{
    if (!b)
        return;
    for (unsigned i = 0; i < b->waiting_count; i++)
        control_request_fail(b->waiting[i], "failed", "the machine stopped");
    b->waiting_count = 0;
    uv_close((uv_handle_t *)&b->wait, control_balloon_on_closed);
    uv_close((uv_handle_t *)&b->pause, control_balloon_on_closed);
}
