#include "programs/libvirt/domains/events.h"

#include <errno.h>
#include <signal.h>
#include <sys/socket.h>

#include "base/process/process_spawn.h"
#include "base/process/run_program.h"
#include "programs/libvirt/procedures.h"

enum { CALLBACKS_LIMIT = 4096, WATCHER_FD = 3 };

static void events_send(int client, uint32_t callback, const struct domain_event *event)
{
    static const uint32_t procedures[] = {[DOMAIN_EVENT_LIFECYCLE] = 318,
                                          [DOMAIN_EVENT_REBOOT] = 319,
                                          [DOMAIN_EVENT_BALLOON] = 331,
                                          [DOMAIN_EVENT_DEVICE_REMOVED] = 333,
                                          [DOMAIN_EVENT_DEVICE_ADDED] = 354};
    const struct libvirt_header header = {
        LIBVIRT_PROGRAM, LIBVIRT_PROGRAM_VERSION, procedures[event->kind], LIBVIRT_EVENT, 0,
        LIBVIRT_OK};
    uint8_t bytes[2 * sizeof(*event)];
    struct byte_writer body;
    byte_writer_init_fixed(&body, bytes, sizeof(bytes));
    xdr_put_u32(&body, callback);
    xdr_put_object(&body, event->name, &event->uuid);
    xdr_put_u32(&body, (uint32_t)event->id);
    if (event->kind == DOMAIN_EVENT_LIFECYCLE) {
        xdr_put_u32(&body, event->change);
        xdr_put_u32(&body, event->detail);
    } else if (event->kind == DOMAIN_EVENT_BALLOON) {
        xdr_put_u64(&body, event->memory);
    } else if (event->kind != DOMAIN_EVENT_REBOOT) {
        xdr_put_string(&body, event->device);
    }
    libvirt_message_send(client, header, bytes, body.length, -1);
}

int libvirt_events_forward(struct libvirt_session *session)
{
    struct domain_event event;
    char uuid[UUID_TEXT_SIZE];
    const json_t *callback;
    size_t i;
    if (recv(session->watcher, &event, sizeof(event), 0) != sizeof(event))
        return -ECHILD;
    uuid_format(&event.uuid, uuid);
    json_array_foreach (session->callbacks, i, callback) {
        const char *wanted = json_field_text(callback, "uuid");
        if (json_field_number(callback, "kind") == event.kind &&
            (!*wanted || strcmp(wanted, uuid) == 0))
            events_send(session->client, (uint32_t)json_field_number(callback, "id"), &event);
    }
    return 0;
}

// Returns when the watcher knows the current state, so that the client misses no later change.
static int events_start_watcher(struct libvirt_session *session, struct error *err)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) != 0)
        return error_set_errno(err, errno, "cannot create a socket");
    const pid_t pid = process_fork(&(struct process_spawn){
        .fds = {-1, -1, STDERR_FILENO, ends[1]}, .fd_count = 4, .death_signal = SIGTERM});
    if (pid == 0) {
        domain_watcher_run(WATCHER_FD, session->runtime_dir);
        _exit(0);
    }
    close(ends[1]);
    if (recv(ends[0], err, sizeof(*err), 0) != sizeof(*err))
        error_set_errno(err, pid < 0 ? -pid : ECHILD, "cannot start the event watcher process");
    if (err->code) {
        close(ends[0]);
        if (pid > 0)
            program_wait(pid, NULL);
        return -err->code;
    }
    session->watcher = ends[0];
    session->callbacks = json_array();
    return 0;
}

static int events_register(struct libvirt_call *call)
{
    struct libvirt_session *session = call->session;
    const struct libvirt_argument *domain = &call->arguments[1];
    char uuid[UUID_TEXT_SIZE];
    int r = session->watcher < 0 ? events_start_watcher(session, call->err) : 0;
    if (r)
        return r;
    json_auto_t *callback = json_pack("{s:I, s:I, s:s}", "id", (json_int_t)++session->last_callback,
                                      "kind", (json_int_t)call->arguments[0].number, "uuid",
                                      domain->text ? uuid_format(&domain->uuid, uuid) : "");
    if (json_array_size(session->callbacks) == CALLBACKS_LIMIT ||
        json_array_append(session->callbacks, callback))
        return error_set(call->err, ENOMEM, "too many callbacks on this connection");
    return libvirt_reply_u32(call, session->last_callback);
}

static int events_deregister(struct libvirt_call *call)
{
    const json_t *callback;
    size_t i;
    json_array_foreach (call->session->callbacks, i, callback)
        if (json_field_number(callback, "id") == call->arguments[0].number)
            return json_array_remove(call->session->callbacks, i);
    return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "callback not found");
}

const struct libvirt_procedure libvirt_event_procedures[] = {
    {316, "ConnectDomainEventRegisterAny", "ud", .run = events_register,
     .note =
         "supported events: lifecycle, reboot, balloon-change, device-added and device-removed"},
    {317, "ConnectDomainEventDeregisterAny", "u", .run = events_deregister},
    {0},
};
