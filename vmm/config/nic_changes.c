#include "vmm/config/nic_changes.h"

#include <stdio.h>
#include <string.h>

#include "base/text/text_list.h"
#include "vmm/config/machine_config_internal.h"
#include "vmm/helpers/port_forward.h"

_Static_assert(NET_FORWARDS_SIZE > (PORT_FORWARDS_LIMIT + 1) * (PORT_FORWARD_SIZE + 5),
               "all forwards fit");

int machine_config_set_net(struct machine_config *config, const char *text, struct error *err)
{
    char id[DEVICE_ID_SIZE];
    const size_t length = strcspn(text, "=");
    snprintf(id, sizeof(id), "%.*s", (int)length, text);
    const int number = text[length] ? net_id_parse(id) : -1;
    if (number < 0)
        return error_set(err, EINVAL,
                         "missing device ID in '%s': expected a value such as net0=...", text);
    machine_config_remove_device(config, id, &(struct error){0});
    int r = machine_config_add_net(config, text + length + 1, err);
    if (!r)
        config->nets[config->net_count - 1].number = (unsigned)number;
    return r;
}

static bool nic_same_lists(const char *a, const char *b)
{
    return port_forwards_cover(a, b) && port_forwards_cover(b, a);
}

bool net_config_same_ports(const struct net_config *a, const struct net_config *b)
{
    return nic_same_lists(a->forwards, b->forwards);
}

bool net_config_same_connection(const struct net_config *a, const struct net_config *b)
{
    return a->kind == b->kind && a->listens == b->listens && a->queues == b->queues &&
           strcmp(a->interface ?: "", b->interface ?: "") == 0 && net_config_same_ports(a, b) &&
           nic_same_lists(a->allow, b->allow);
}

// Appends those entries of `forwards` that are for `ferry ssh`, or all others.
static void nic_copy_forwards(const char *forwards, bool of_login, char out[NET_FORWARDS_SIZE])
{
    for (const char *at = forwards; at && *at;) {
        char entry[PORT_FORWARD_SIZE + 8];
        const size_t length = strcspn(at, ",");
        snprintf(entry, sizeof(entry), "%.*s", (int)length, at);
        if (port_is_for_login(port_forwards_find_ssh(entry)) == of_login)
            text_list_add(out, NET_FORWARDS_SIZE, ",", "%s", entry);
        at += length + (at[length] == ',');
    }
}

void net_forwards_without_login(const char *forwards, char out[NET_FORWARDS_SIZE])
{
    *out = 0;
    nic_copy_forwards(forwards, false, out);
}

int net_config_take_ports(struct net_config *net, const struct net_config *like, struct error *err)
{
    char forwards[NET_FORWARDS_SIZE] = "";
    nic_copy_forwards(net->forwards, true, forwards);
    nic_copy_forwards(like->forwards, false, forwards);
    return machine_config_set_text(&net->forwards, *forwards ? forwards : NULL, err);
}

int net_config_reconnect(struct net_config *net, const struct net_config *like, struct error *err)
{
    char forwards[NET_FORWARDS_SIZE] = "";
    if (like->kind == NET_USER)
        nic_copy_forwards(net->forwards, true, forwards);
    if (*forwards)
        nic_copy_forwards(like->forwards, false, forwards);
    net->kind = like->kind;
    net->listens = like->listens;
    net->queues = like->queues;
    if (machine_config_set_text(&net->forwards, *forwards ? forwards : like->forwards, err) ||
        machine_config_set_text(&net->interface, like->interface, err) ||
        machine_config_set_text(&net->allow, like->allow, err))
        return -ENOMEM;
    return 0;
}

void nic_rules_take_ports(struct nic_rules *rules, const struct nic_rules *ports)
{
    rules->limits_ports = ports->limits_ports;
    rules->open_count = ports->open_count;
    memcpy(rules->open, ports->open, sizeof(rules->open));
}
