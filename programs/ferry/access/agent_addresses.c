// The addresses of many guests at the same time, for ferry ps.
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>

#include "base/clock.h"
#include "programs/ferry/access/agent_access.h"

enum {
    THREADS = 16,
    // A list must not wait for guests that are slow or hostile.
    ANSWER_MS = 500,
    SEARCH_MS = 1000, // after this time no more guests are asked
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

static json_t *agent_addresses_ask(const struct runtime_dir *dir, const char *name)
{
    struct error err = {0};
    struct agent_client *client = NULL;
    if (machine_client_connect_agent(dir, name, false, ANSWER_MS, &client, &err) != 0)
        return NULL;
    json_t *list = agent_client_addresses(client, ANSWER_MS, &err);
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
