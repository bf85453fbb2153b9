#include "cluster/agent/other_cluster.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/stream_request.h"
#include "base/files/directory_names.h"
#include "cluster/store/client/protocol.h"

enum { TIMEOUT_MS = 5000 };

json_t *other_cluster_names(const char *clusters)
{
    auto_free char **names = directory_names(AT_FDCWD, clusters);
    json_t *list = json_array();
    for (char **name = names; name && *name; name++)
        if (name_is_valid(*name))
            json_array_append_new(list, json_string(*name));
    return list;
}

static void other_cluster_disconnect(struct other_cluster *other)
{
    control_client_close(other->client);
    other->client = NULL;
}

void other_cluster_close(struct other_cluster *other)
{
    other_cluster_disconnect(other);
    cluster_access_close(&other->access);
    other->host[0] = 0;
}

int other_cluster_open(struct other_cluster *other, const char *host, struct error *err)
{
    char name[NAME_LIMIT + 1], *directory = other->access.directory;
    if (strcmp(other->host, host) == 0)
        return 0;
    other_cluster_close(other);
    other->access = (struct cluster_access){0};
    if (!cross_cluster_name(host, name))
        return error_set(err, EINVAL, "invalid cluster name '%s'", host);
    snprintf(directory, sizeof(other->access.directory), "%s/%s", other->clusters, name);
    if (access(directory, F_OK) != 0)
        return error_set(
            err, ENOENT,
            "the destination cluster isn't configured on the source host ('%s' not found)",
            directory);
    int r = cluster_access_load(&other->access, err);
    if (!r)
        snprintf(other->host, sizeof(other->host), "%s", host);
    return r;
}

// Sanitizes text from the other cluster, which ends up in records, logs and terminals.
static void other_cluster_clean(char *text)
{
    for (; *text; text++)
        if (*text < ' ' || *text > '~')
            *text = '?';
}

json_t *other_cluster_call(struct other_cluster *other, const char *host, const char *method,
                           json_t *params, struct error *err)
{
    json_t *result = NULL;
    int r = other_cluster_open(other, host, err);
    // Only one host is tried in each call, so that the caller's thread can exit soon.
    if (!r && !other->client)
        r = cluster_access_control_at(
            &other->access, other->access.addresses[other->access.first++ % other->access.count],
            &other->client, TIMEOUT_MS, err);
    if (!r)
        r = control_client_call(other->client, method, json_incref(params), NULL, 0, TIMEOUT_MS,
                                &result, err);
    json_decref(params);
    if (!r)
        return result;
    other_cluster_disconnect(other); // try another host next time
    other_cluster_clean(err->message);
    return NULL;
}

enum cross_cluster_decision other_cluster_ask(struct other_cluster *other,
                                              const struct machine_entry *entry,
                                              struct error *reason)
{
    const struct migration_record *migration = &entry->owner.migration;
    json_auto_t *result = other_cluster_call(
        other, migration->target, "arrival.commit",
        json_pack("{s:s, s:s}", "name", entry->uuid, "ticket", migration->ticket), reason);
    const char *owner = json_string_value(json_object_get(result, "owner"));
    const char *why = json_string_value(json_object_get(result, "reason"));
    if (result)
        error_set(reason, ECANCELED, "%s",
                  why && why[0] ? why : "the other cluster rejected the machine");
    other_cluster_clean(reason->message);
    for (int i = DECISION_TO_SOURCE; owner && i <= DECISION_TO_TARGET; i++)
        if (strcmp(owner, cross_cluster_decision_name(i)) == 0)
            return i;
    return DECISION_UNKNOWN;
}

int other_cluster_pump(struct other_cluster *other, const char *uuid,
                       const struct migration_record *migration, int fd, int stop,
                       struct error *err)
{
    struct tls_stream *stream = NULL;
    int r = cluster_access_dial(&other->access, migration->address, PROTOCOL_STREAM, TIMEOUT_MS,
                                &stream, err);
    json_auto_t *question = json_pack("{s:s, s:s, s:s}", "machine", uuid, "what", "migration",
                                      "ticket", migration->ticket);
    if (!r) {
        r = stream_request(stream, question, clock_monotonic_ns() + TIMEOUT_MS * NSEC_PER_MSEC,
                           err);
        if (r)
            other_cluster_clean(err->message);
    }
    if (!r)
        tls_stream_pump(stream, fd, stop);
    tls_stream_close(stream);
    return r;
}
