#include "vmm/control/lease_listener.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/io_thread.h"
#include "vmm/control/control.h"
#include "vmm/machine_lease.h"

enum { LINE_LIMIT = 1024 };

struct lease_listener {
    struct machine *machine;
    struct machine_lease_params *first; // takes the renewals while there is no machine
    struct io_thread *thread;
    // On that thread.
    int listen_fd, client_fd; // the client's is -1 if there is none
    struct io_watch *listen_watch, *client_watch;
    int result; // of lease_listener_begin()
    size_t length;
    char input[LINE_LIMIT];
};

// A refused renewal needs no answer: the agent learns the machine's state at the control socket.
static void lease_listener_take_line(struct lease_listener *l, const char *line, size_t length)
{
    json_auto_t *message = json_loadb(line, length, 0, NULL);
    struct machine_lease_name name;
    struct error ignored = {0};
    uint64_t deadline_ns = 0;
    if (control_read_lease(json_object_get(message, "params"), &name, &deadline_ns, &ignored) != 0)
        return;
    if (l->machine)
        machine_lease_extend(l->machine, &name, deadline_ns, &ignored);
    else if (uuid_equal(&name.uuid, &l->first->uuid) && name.epoch == l->first->epoch &&
             strcmp(name.boot_id, l->first->boot_id) == 0)
        l->first->deadline_ns = MAX(l->first->deadline_ns, deadline_ns);
}

static void lease_listener_drop_client(struct lease_listener *l)
{
    io_thread_unwatch(l->client_watch);
    if (l->client_fd >= 0)
        close(l->client_fd);
    l->client_watch = NULL;
    l->client_fd = -1;
    l->length = 0;
}

// Returns whether more input may be waiting.
static bool lease_listener_receive(struct lease_listener *l)
{
    // A line that fills the buffer reads as the end of the connection.
    ssize_t n = recv(l->client_fd, l->input + l->length, LINE_LIMIT - l->length, MSG_DONTWAIT);
    if (n < 0 && (errno == EAGAIN || errno == EINTR))
        return false;
    if (n <= 0) {
        lease_listener_drop_client(l);
        return false;
    }
    l->length += (size_t)n;
    for (const char *end; (end = memchr(l->input, '\n', l->length));) {
        const size_t size = (size_t)(end - l->input) + 1;
        lease_listener_take_line(l, l->input, size);
        l->length -= size;
        memmove(l->input, l->input + size, l->length);
    }
    return true;
}

static void lease_listener_read(void *opaque)
{
    lease_listener_receive(opaque);
}

void lease_listener_take_waiting(int listen_fd, struct machine_lease_params *lease)
{
    struct lease_listener l = {.first = lease};
    while ((l.client_fd = accept4(listen_fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK)) >= 0) {
        while (lease_listener_receive(&l))
            continue;
        lease_listener_drop_client(&l);
    }
}

// A host has one heartbeat, so a new client is the successor of the last one.
static void lease_listener_accept(void *opaque)
{
    struct lease_listener *l = opaque;
    // The socket's mode admits only root and this user.
    const int fd = accept4(l->listen_fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
    if (fd < 0)
        return;
    if (l->client_fd >= 0)
        lease_listener_read(l);
    lease_listener_drop_client(l);
    l->client_fd = fd;
    if (io_thread_watch(l->thread, fd, lease_listener_read, l, &l->client_watch) != 0)
        lease_listener_drop_client(l);
}

static void lease_listener_begin(void *opaque)
{
    struct lease_listener *l = opaque;
    l->result =
        io_thread_watch(l->thread, l->listen_fd, lease_listener_accept, l, &l->listen_watch);
}

static void lease_listener_end(void *opaque)
{
    struct lease_listener *l = opaque;
    lease_listener_drop_client(l);
    io_thread_unwatch(l->listen_watch);
}

int lease_listener_start(struct lease_listener **listener, int listen_fd, struct machine *machine,
                         struct error *err)
{
    struct lease_listener *l = calloc(1, sizeof(*l));
    if (!l) {
        close(listen_fd);
        return error_set(err, ENOMEM, "out of memory");
    }
    l->machine = machine;
    l->listen_fd = listen_fd;
    l->client_fd = -1;
    int r = io_thread_start(&l->thread, "lease");
    if (!r) {
        io_thread_call(l->thread, lease_listener_begin, l);
        r = l->result;
    }
    if (r) {
        lease_listener_stop(l);
        return error_set_errno(err, -r, "cannot start the lease renewal thread");
    }
    *listener = l;
    return 0;
}

void lease_listener_stop(struct lease_listener *l)
{
    if (!l)
        return;
    if (l->thread)
        io_thread_call(l->thread, lease_listener_end, l);
    io_thread_stop(l->thread);
    close(l->listen_fd);
    free(l);
}
