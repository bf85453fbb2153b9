#include "programs/ferry/access/agent_access.h"

#include "programs/ferry/access/machine_access.h"

// The control proxy on the machine's host connects to the agent, and then forwards this whole
// connection to it.
static int connect_proxied(struct agent_link *agent, bool thaw, struct error *err)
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
    r = agent->link.is_proxied
            ? connect_proxied(agent, thaw, err)
            : agent_client_connect(agent->link.client, thaw, AGENT_TURN_MS, &agent->client, err);
    if (r)
        machine_link_close(&agent->link);
    return r;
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
    return r;
}
