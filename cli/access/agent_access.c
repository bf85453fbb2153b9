#include "cli/access/agent_access.h"

#include <sys/socket.h>
#include <unistd.h>

#include "cli/access/machine_access.h"

static int agent_access_connect_socket(struct control_client *control, bool thaw, int timeout_ms,
                                       struct agent_client **client, struct error *err)
{
    int ends[2];
    if (!control_client_has_feature(control, "agent"))
        return error_set(err, ENOTSUP, "its ferry is too old for guest agents");
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, errno, "making a socket");
    int r = control_client_call(control, "agent.connect",
                                json_pack("{s:{s:i}, s:b}", "socket", "fd", 0, "thaw", thaw), ends,
                                1, timeout_ms, NULL, err);
    close(ends[0]);
    if (r == 0)
        return agent_client_create(client, ends[1], err);
    close(ends[1]);
    return r == -ETIMEDOUT ? error_set(err, ETIMEDOUT, "other clients use its guest agent") : r;
}

int agent_access_connect(const struct runtime_dir *dir, const char *name, bool thaw, int timeout_ms,
                         struct agent_client **client, struct error *err)
{
    struct control_client *control;
    int r = machine_client_connect(dir, name, timeout_ms, &control, err);
    if (r)
        return r;
    r = agent_access_connect_socket(control, thaw, timeout_ms, client, err);
    control_client_close(control);
    return r ? error_prefix(err, "'%s'", name) : 0;
}

// The relay on the machine's host connects the agent, and then this whole connection leads to it.
static int connect_relayed(struct agent_link *agent, bool thaw, struct error *err)
{
    int r =
        control_client_call(agent->link.client, "agent.connect", json_pack("{s:b}", "thaw", thaw),
                            NULL, 0, AGENT_TURN_MS, NULL, err);
    if (r)
        return r;
    int fd = control_client_release(agent->link.client);
    agent->link.client = NULL;
    return agent_client_create(&agent->client, fd, err);
}

int agent_link_open(struct agent_link *agent, const struct common_options *common, const char *name,
                    bool thaw, struct error *err)
{
    agent->client = NULL;
    int r = machine_link_open(&agent->link, common, name, err);
    if (r)
        return r;
    r = agent->link.is_relayed ? connect_relayed(agent, thaw, err)
                               : agent_access_connect_socket(agent->link.client, thaw,
                                                             AGENT_TURN_MS, &agent->client, err);
    if (r)
        machine_link_close(&agent->link);
    return r ? error_prefix(err, "'%s'", name) : 0;
}

void agent_link_close(struct agent_link *agent)
{
    if (!agent->client)
        return;
    agent_client_close(agent->client);
    machine_link_close(&agent->link);
    agent->client = NULL;
}

int agent_link_call(const struct common_options *common, const char *name, const char *command,
                    json_t *arguments, int timeout_ms, json_t **result, struct error *err)
{
    struct agent_link agent;
    int r = agent_link_open(&agent, common, name, false, err);
    if (r) {
        json_decref(arguments);
        return r;
    }
    r = agent_client_call(agent.client, command, arguments, timeout_ms, result, err);
    agent_link_close(&agent);
    return r ? error_prefix(err, "'%s'", name) : 0;
}
