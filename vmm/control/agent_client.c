#include "vmm/control/agent_client.h"

#include <arpa/inet.h>
#include <poll.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/wait_ready.h"

enum {
    // The agent keeps up to 16 MiB of each output of a command, and sends them as Base64.
    ANSWER_LIMIT = 48 << 20,
    // ferryd asks for addresses, too. Parsed JSON can need 80 times the memory of its text.
    INTERFACES_LIMIT = 384 << 10,
    READ_SIZE = 64 << 10,
    SYNC_MS = 10000,     // an agent that takes longer for this hangs
    MESSAGE_LIMIT = 300, // bytes of the agent's error message
};

struct agent_client {
    int fd;
    bool in_sync;
    char *buffer; // what was received and not used yet
    size_t length, capacity;
    size_t limit; // of an answer
};

int agent_client_create(struct agent_client **client, int fd, struct error *err)
{
    *client = calloc(1, sizeof(**client));
    if (!*client) {
        close(fd);
        return error_set(err, ENOMEM, "out of memory");
    }
    (*client)->fd = fd;
    (*client)->limit = ANSWER_LIMIT;
    return 0;
}

int agent_client_connect(struct control_client *control, bool thaw, int timeout_ms,
                         struct agent_client **client, struct error *err)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, errno, "cannot create a socket");
    int r = control_client_call(control, "agent.connect",
                                json_pack("{s:{s:i}, s:b}", "socket", "fd", 0, "thaw", thaw), ends,
                                1, timeout_ms, NULL, err);
    close(ends[0]);
    if (r == 0)
        return agent_client_create(client, ends[1], err);
    close(ends[1]);
    return r == -ETIMEDOUT ? error_set(err, ETIMEDOUT, "the guest agent is in use by other clients")
                           : r;
}

void agent_client_close(struct agent_client *c)
{
    if (!c)
        return;
    close(c->fd);
    free(c->buffer);
    free(c);
}

// ---- bytes ----

static int agent_client_await(const struct agent_client *c, short events, uint64_t deadline,
                              struct error *err)
{
    int r = wait_ready(c->fd, events, deadline);
    if (r == -ETIMEDOUT)
        return error_set(err, ETIMEDOUT, "the guest agent isn't responding");
    return r ? error_set_errno(err, -r, "cannot poll the guest agent") : 0;
}

static int agent_client_connection_closed(struct error *err)
{
    return error_set(err, ECONNRESET,
                     "lost the connection to the guest agent: the agent exited, or the machine was "
                     "reset, migrated or stopped");
}

static int send_all(struct agent_client *c, const char *bytes, size_t length, uint64_t deadline,
                    struct error *err)
{
    while (length) {
        ssize_t n = TEMP_FAILURE_RETRY(send(c->fd, bytes, length, MSG_NOSIGNAL | MSG_DONTWAIT));
        if (n < 0 && errno != EAGAIN)
            return agent_client_connection_closed(err);
        if (n > 0) {
            bytes += n;
            length -= (size_t)n;
            continue;
        }
        int r = agent_client_await(c, POLLOUT, deadline, err);
        if (r)
            return r;
    }
    return 0;
}

static int agent_client_receive(struct agent_client *c, uint64_t deadline, struct error *err)
{
    if (c->length >= c->limit)
        return error_set(err, EPROTO, "the guest agent's response is too long");
    if (c->capacity - c->length < READ_SIZE) {
        size_t capacity = 2 * c->capacity + READ_SIZE;
        char *larger = realloc(c->buffer, capacity);
        if (!larger)
            return error_set(err, ENOMEM, "out of memory");
        c->buffer = larger;
        c->capacity = capacity;
    }
    for (;;) {
        // The time is checked for each piece: a guest may send without end.
        int r = agent_client_await(c, POLLIN, deadline, err);
        if (r)
            return r;
        if (clock_monotonic_ns() >= deadline)
            return error_set(err, ETIMEDOUT, "timed out waiting for the guest agent");
        ssize_t n = recv(c->fd, c->buffer + c->length, c->capacity - c->length, MSG_DONTWAIT);
        if (n < 0 && (errno == EINTR || errno == EAGAIN))
            continue;
        if (n <= 0)
            return agent_client_connection_closed(err);
        c->length += (size_t)n;
        return 0;
    }
}

// ---- messages ----

// Waits for a whole line at the start of the buffer. *length is without the newline.
static int receive_line(struct agent_client *c, size_t *length, uint64_t deadline,
                        struct error *err)
{
    size_t searched = 0;
    for (;;) {
        const char *end =
            c->length > searched ? memchr(c->buffer + searched, '\n', c->length - searched) : NULL;
        if (end) {
            *length = (size_t)(end - c->buffer);
            return 0;
        }
        searched = c->length;
        int r = agent_client_receive(c, deadline, err);
        if (r)
            return r;
    }
}

static void drop_line(struct agent_client *c, size_t length)
{
    c->length -= length + 1;
    memmove(c->buffer, c->buffer + length + 1, c->length);
}

static int send_command(struct agent_client *c, const char *command, json_t *arguments,
                        uint64_t deadline, struct error *err)
{
    json_auto_t *request = json_pack("{s:s, s:o*}", "execute", command, "arguments", arguments);
    char *text = request ? json_dumps(request, JSON_COMPACT) : NULL;
    if (!text)
        return error_set(err, ENOMEM, "out of memory");
    int r = send_all(c, text, strlen(text), deadline, err);
    if (r == 0)
        r = send_all(c, "\n", 1, deadline, err);
    free(text);
    return r;
}

// Skips the answers for earlier clients.
static int synchronize(struct agent_client *c, uint64_t deadline, struct error *err)
{
    // Another client that was here just before has another process, or another time.
    json_int_t id = (json_int_t)((clock_monotonic_ns() ^ (uint64_t)getpid() << 32) >> 1);
    int r = send_all(c, "\xff", 1, deadline, err);
    if (r == 0)
        r = send_command(c, "guest-sync-delimited", json_pack("{s:I}", "id", id), deadline, err);
    while (r == 0) {
        size_t length;
        r = receive_line(c, &length, deadline, err);
        if (r)
            break;
        const char *start = memrchr(c->buffer, 0xff, length);
        json_auto_t *answer =
            start ? json_loadb(start + 1, length - (size_t)(start + 1 - c->buffer), 0, NULL) : NULL;
        const json_t *value = json_object_get(answer, "return");
        bool found = json_is_integer(value) && json_integer_value(value) == id;
        drop_line(c, length);
        if (found)
            return 0;
    }
    return r;
}

static int agent_client_read_answer(const char *command, json_t *answer, json_t **result,
                                    struct error *err)
{
    json_t *value = json_object_get(answer, "return");
    const json_t *error = json_object_get(answer, "error");
    if (value) {
        if (result)
            *result = json_incref(value);
        return 0;
    }
    if (!json_is_object(error))
        return error_set(err, EPROTO, "invalid response from the guest agent");
    const char *message = json_string_value(json_object_get(error, "desc"));
    return error_set(err, EREMOTEIO, "the guest agent rejected %s: %.*s", command, MESSAGE_LIMIT,
                     message ? message : "no reason given");
}

int agent_client_call(struct agent_client *c, const char *command, json_t *arguments,
                      int timeout_ms, json_t **result, struct error *err)
{
    uint64_t deadline = clock_monotonic_ns() + (uint64_t)timeout_ms * NSEC_PER_MSEC;
    size_t length = 0;
    uint64_t sync_deadline = clock_monotonic_ns() + SYNC_MS * NSEC_PER_MSEC;
    int r =
        c->in_sync ? 0 : synchronize(c, deadline < sync_deadline ? deadline : sync_deadline, err);
    c->in_sync = r == 0;
    if (r == 0)
        r = send_command(c, command, arguments, deadline, err);
    else
        json_decref(arguments);
    if (r == 0)
        r = receive_line(c, &length, deadline, err);
    if (r)
        return r;
    // jansson limits the depth.
    json_auto_t *answer = json_loadb(c->buffer, length, 0, NULL);
    drop_line(c, length);
    return answer ? agent_client_read_answer(command, answer, result, err)
                  : error_set(err, EPROTO, "the guest agent returned invalid JSON");
}

// ---- addresses ----

// Whether the text is an address that others can use. It comes from the guest, so it may be
// anything.
static bool agent_address_is_useful(const char *text)
{
    struct in_addr four;
    struct in6_addr six;
    if (text && inet_pton(AF_INET, text, &four) == 1)
        return ntohl(four.s_addr) >> 24 != 127 && ntohl(four.s_addr) >> 16 != 0xa9fe;
    return text && inet_pton(AF_INET6, text, &six) == 1 && !IN6_IS_ADDR_LOOPBACK(&six) &&
           !IN6_IS_ADDR_LINKLOCAL(&six);
}

json_t *agent_client_addresses(struct agent_client *client, int timeout_ms, struct error *err)
{
    enum { ADDRESSES_LIMIT = 32 };
    json_auto_t *interfaces = NULL;
    client->limit = INTERFACES_LIMIT;
    int r = agent_client_call(client, "guest-network-get-interfaces", NULL, timeout_ms, &interfaces,
                              err);
    client->limit = ANSWER_LIMIT;
    if (r)
        return NULL;
    size_t i, j;
    json_t *interface, *address, *list = json_array();
    json_array_foreach (interfaces, i, interface) {
        json_array_foreach (json_object_get(interface, "ip-addresses"), j, address) {
            json_t *text = json_object_get(address, "ip-address");
            if (agent_address_is_useful(json_string_value(text)) &&
                json_array_size(list) < ADDRESSES_LIMIT)
                json_array_append(list, text);
        }
    }
    return list;
}
