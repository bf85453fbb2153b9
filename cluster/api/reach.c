#include "cluster/api/reach.h"

#include <errno.h>

#include "cluster/api/streams/daemon_client.h"

enum { CALL_MS = 15000 };

// Asks this ferryd for a stream, and returns the caller's end. Takes ownership of `question`.
static int open_stream(struct api_call *call, const char *host, json_t *question)
{
    struct control_client *client = NULL;
    const struct host_entry *entry = record_view_host(&call->view, host);
    int fd = -1, r = control_client_connect(&client, call->api->socket, CALL_MS, &call->err);
    if (!r) {
        r = daemon_client_open_stream(client, host, entry ? entry->host.address : "", question, &fd,
                                      &call->err);
        if (r)
            error_prefix(&call->err, "host '%s'", host);
    }
    control_client_close(client);
    json_decref(question);
    return r ? r : fd;
}

int reach_machine(struct api_call *call, const struct machine_entry *entry, json_t *question)
{
    const struct owner_record *owner = &entry->owner;
    if (owner->stage != OWNER_STARTED || owner->offline) {
        json_decref(question);
        if (entry->machine.desired == DESIRED_STOPPED && owner->home[0])
            return api_refuse(call, EBUSY, "'%s' is stopped on host '%s'", entry->machine.name,
                              owner->home);
        return api_refuse(call, EBUSY,
                          "'%s' isn't assigned to a host. For details, run: ferry vm explain %s",
                          entry->machine.name, entry->machine.name);
    }
    json_object_set_new(question, "machine", json_string(entry->uuid));
    return open_stream(call, owner->host, question);
}

int reach_logs(struct api_call *call, const struct machine_entry *entry, json_t *question)
{
    const char *host = owner_last_host(&entry->owner);
    if (!host[0]) {
        json_decref(question);
        return api_refuse(call, EBUSY, "'%s' hasn't run yet. For details, run: ferry vm explain %s",
                          entry->machine.name, entry->machine.name);
    }
    json_object_set_new(question, "machine", json_string(entry->uuid));
    return open_stream(call, host, question);
}

int reach_control(struct api_call *call, struct control_client **client)
{
    const struct machine_entry *entry = api_read_machine(call) ? NULL : api_find_machine(call);
    if (!entry)
        return -call->err.code;
    int fd = reach_machine(call, entry, json_pack("{s:s, s:b}", "what", "control", "audited", 1));
    return fd < 0 ? fd : control_client_adopt(client, fd, CALL_MS, &call->err);
}

int reach_host(struct api_call *call, const char *host, const char *method, json_t *params)
{
    struct control_client *client = NULL;
    int fd = open_stream(call, host, json_pack("{s:s}", "what", "ferryd"));
    int r = fd < 0 ? fd : control_client_adopt(&client, fd, CALL_MS, &call->err);
    if (r) {
        json_decref(params);
        return r;
    }
    r = control_client_call(client, method, params, NULL, 0, CALL_MS, &call->result, &call->err);
    control_client_close(client);
    return r;
}
