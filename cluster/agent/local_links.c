#include "cluster/agent/local_links.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/sleeper.h"

#define ASK_AGAIN_NS (8 * NSEC_PER_SEC)

struct local_link {
    struct local_link *next;
    char uuid[UUID_TEXT_SIZE];
    struct control_client *client; // NULL: not connected
    struct local_report report;
    uint64_t valid_until; // expiry of the cached report; 0: invalid
};

static struct local_link *local_links_find_link(const struct local_machines *machines,
                                                const char *uuid)
{
    struct local_link *link = machines->links;
    while (link && strcmp(link->uuid, uuid) != 0)
        link = link->next;
    return link;
}

static void local_links_disconnect(struct local_link *link)
{
    control_client_close(link->client);
    link->client = NULL;
    link->valid_until = 0;
}

// Reads the events that have arrived, and notices the end of the connection.
static void local_links_take_events(struct local_link *link)
{
    struct error err;
    json_t *event;
    int r = 0;
    while (link->client && !r) {
        event = NULL;
        r = control_client_next_event(link->client, 0, &event, &err);
        json_decref(event);
        if (r != -ETIMEDOUT)
            link->valid_until = 0;
    }
    if (r != -ETIMEDOUT)
        local_links_disconnect(link);
}

static int connect_link(const struct local_machines *machines, struct local_link *link,
                        int timeout_ms, struct error *err)
{
    char path[PATH_MAX];
    int r = local_control_path(machines, link->uuid, path);
    if (r)
        return error_set_errno(err, -r, "cannot connect to the machine's control socket");
    r = control_client_connect(&link->client, path, timeout_ms, err);
    if (r)
        return r;
    r = control_client_call(link->client, "events.subscribe", NULL, NULL, 0, timeout_ms, NULL, err);
    if (r)
        local_links_disconnect(link);
    else if (machines->sleeper)
        sleeper_add(machines->sleeper, control_client_descriptor(link->client));
    return r;
}

struct control_client *local_link_open(struct local_machines *machines, const char *uuid,
                                       int timeout_ms, struct error *err)
{
    struct local_link *link = local_links_find_link(machines, uuid);
    if (!link) {
        link = calloc(1, sizeof(*link));
        if (!link) {
            error_set(err, ENOMEM, "out of memory");
            return NULL;
        }
        snprintf(link->uuid, sizeof(link->uuid), "%s", uuid);
        link->next = machines->links;
        machines->links = link;
    }
    local_links_take_events(link);
    link->valid_until = 0;
    return link->client || connect_link(machines, link, timeout_ms, err) == 0 ? link->client : NULL;
}

void local_link_close(struct local_machines *machines, const char *uuid)
{
    for (struct local_link **at = &machines->links; *at; at = &(*at)->next) {
        struct local_link *link = *at;
        if (strcmp(link->uuid, uuid) != 0)
            continue;
        *at = link->next;
        local_links_disconnect(link);
        free(link);
        return;
    }
}

void local_links_free(struct local_machines *machines)
{
    while (machines->links)
        local_link_close(machines, machines->links->uuid);
}

bool local_link_remember(struct local_machines *machines, const char *uuid,
                         const struct local_report *report)
{
    struct local_link *link = local_links_find_link(machines, uuid);
    if (!link || !link->client)
        return false;
    link->report = *report;
    link->valid_until = clock_boottime_ns() + ASK_AGAIN_NS;
    local_links_take_events(link);
    return link->valid_until;
}

bool local_link_recall(struct local_machines *machines, const char *uuid,
                       struct local_report *report)
{
    struct local_link *link = local_links_find_link(machines, uuid);
    if (!link || !link->client)
        return false;
    local_links_take_events(link);
    if (clock_boottime_ns() >= link->valid_until)
        return false;
    *report = link->report;
    report->settled = true;
    return true;
}
