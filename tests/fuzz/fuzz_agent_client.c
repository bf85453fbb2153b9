// What a guest agent may answer: any bytes, after a right synchronization or in place of it.
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/text/base64.h"
#include "base/text/printable.h"
#include "vmm/control/agent_client.h"

enum { TIMEOUT_MS = 20000, CALLS = 3 };

struct agent {
    int fd;
    const uint8_t *data;
    size_t size;
};

static void *agent_main(void *opaque)
{
    const struct agent *a = opaque;
    char line[200] = "", reply[100], rest[4096];
    bool in_sync = a->size && a->data[0] & 1;
    for (size_t i = 0; in_sync && i + 1 < sizeof(line) && recv(a->fd, line + i, 1, 0) == 1; i++)
        if (line[i] == '\n')
            break;
    const char *id = strstr(line, "\"id\":");
    int length = id ? snprintf(reply, sizeof(reply), "\xff{\"return\":%lld}\n", atoll(id + 5)) : 0;
    send(a->fd, reply, (size_t)length, MSG_NOSIGNAL);
    send(a->fd, a->data, a->size, MSG_NOSIGNAL);
    shutdown(a->fd, SHUT_WR); // so the client never waits
    while (recv(a->fd, rest, sizeof(rest), 0) > 0)
        continue;
    return NULL;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    int ends[2];
    pthread_t thread;
    struct error err = {0};
    struct agent_client *client;
    if (socketpair(AF_UNIX, SOCK_STREAM, 0, ends) < 0 ||
        agent_client_create(&client, ends[0], &err) < 0)
        abort();
    struct agent agent = {ends[1], data, size};
    if (pthread_create(&thread, NULL, agent_main, &agent) != 0)
        abort();
    int r = 0;
    for (unsigned i = 0; i < CALLS && (r == 0 || r == -EREMOTEIO); i++) {
        json_t *result = NULL;
        r = agent_client_call(client, "guest-ping", NULL, TIMEOUT_MS, &result, &err);
        if ((r == 0) != (result != NULL) || r == -ETIMEDOUT)
            abort();
        json_decref(result);
    }
    agent_client_close(client);
    pthread_join(thread, NULL);
    close(ends[1]);

    // The output of a command.
    uint8_t *copy = malloc(size + 1);
    size_t length = size;
    if (size > 0)
        memcpy(copy, data, size);
    if (base64_decode(copy, &length) == 0 && length > size)
        abort();
    printable_make((char *)copy, length, true);
    free(copy);
    return 0;
}
