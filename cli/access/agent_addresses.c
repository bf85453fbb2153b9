// The addresses of many guests at once, for ferry ps.
#include <arpa/inet.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cli/access/agent_access.h"
#include "cli/command.h"

enum {
    THREADS = 16,
    // A list must not wait for guests that are slow or hostile.
    ANSWER_MS = 500,
    SEARCH_MS = 1000, // after this time no more guests are asked
    ADDRESSES_LIMIT = 32,
};

struct answer {
    json_t *addresses; // an array; NULL without an answer
};

struct search {
    const struct runtime_dir *dir;
    json_t *machines;
    struct answer *answers; // one for each machine
    atomic_size_t next;
    uint64_t deadline_ns;
};

// Whether the text is an address that others can use. It comes from the guest, so it may be
// anything.
static bool is_useful(const char *text)
{
    struct in_addr four;
    struct in6_addr six;
    if (text && inet_pton(AF_INET, text, &four) == 1)
        return ntohl(four.s_addr) >> 24 != 127 && ntohl(four.s_addr) >> 16 != 0xa9fe;
    return text && inet_pton(AF_INET6, text, &six) == 1 && !IN6_IS_ADDR_LOOPBACK(&six) &&
           !IN6_IS_ADDR_LINKLOCAL(&six);
}

static json_t *addresses_in(const json_t *interfaces)
{
    size_t i, j;
    json_t *interface, *address, *list = json_array();
    json_array_foreach(interfaces, i, interface)
    {
        json_array_foreach(json_object_get(interface, "ip-addresses"), j, address)
        {
            json_t *text = json_object_get(address, "ip-address");
            if (is_useful(json_string_value(text)) && json_array_size(list) < ADDRESSES_LIMIT)
                json_array_append(list, text);
        }
    }
    return list;
}

static json_t *agent_addresses_ask(const struct runtime_dir *dir, const char *name)
{
    struct error err = {0};
    struct agent_client *client = NULL;
    json_t *interfaces = NULL, *list = NULL;
    if (agent_access_connect(dir, name, false, ANSWER_MS, &client, &err) != 0)
        return NULL;
    if (agent_client_call(client, "guest-network-get-interfaces", NULL, ANSWER_MS, &interfaces,
                          &err) == 0)
        list = addresses_in(interfaces);
    json_decref(interfaces);
    agent_client_close(client);
    return list;
}

static void *search_main(void *opaque)
{
    struct search *s = opaque;
    size_t i;
    while ((i = atomic_fetch_add(&s->next, 1)) < json_array_size(s->machines) &&
           clock_monotonic_ns() < s->deadline_ns) {
        const json_t *machine = json_array_get(s->machines, i);
        if (json_is_true(json_object_get(machine, "agent")))
            s->answers[i].addresses =
                agent_addresses_ask(s->dir, json_string_value(json_object_get(machine, "name")));
    }
    return NULL;
}

void agent_access_add_addresses(const struct runtime_dir *dir, json_t *machines)
{
    size_t count = json_array_size(machines), agents = 0, started = 0;
    pthread_t threads[THREADS];
    for (size_t i = 0; i < count; i++)
        agents += json_is_true(json_object_get(json_array_get(machines, i), "agent"));
    struct search search = {.dir = dir,
                            .machines = machines,
                            .deadline_ns = clock_monotonic_ns() + SEARCH_MS * NSEC_PER_MSEC};
    search.answers = agents ? calloc(count, sizeof(search.answers[0])) : NULL;
    if (!search.answers)
        return;
    while (started < THREADS && started < agents &&
           pthread_create(&threads[started], NULL, search_main, &search) == 0)
        started++;
    for (size_t i = 0; i < started; i++)
        pthread_join(threads[i], NULL);
    for (size_t i = 0; i < count; i++)
        if (search.answers[i].addresses)
            json_object_set_new(json_array_get(machines, i), "addresses",
                                search.answers[i].addresses);
    free(search.answers);
}
