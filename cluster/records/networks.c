#include "cluster/records/networks.h"

#include <stdio.h>

#include "base/json_fields.h"
#include "devices/net/net_mac.h"
#include "host/networks/subnet.h"
#include "vmm/config/machine_spec.h"

static json_t *networks_describe_nic(const struct machine_config *config, unsigned index,
                                     const char *name)
{
    const struct net_config *net = &config->nets[index];
    char text[NET_MAC_TEXT_SIZE];
    uint8_t mac[6];
    machine_config_net_mac(config, index, mac);
    json_t *nic = json_pack("{s:s, s:s, s:o, s:s, s:s}", "name", name, "uuid", config->name, "id",
                            json_string(NET_ID(net->number)), "network", net->interface, "mac",
                            net_mac_format(mac, text));
    nic_rules_to_json(&net->rules, nic);
    return nic;
}

static int networks_add_nics(json_t *nics, const char *uuid, const char *name, const char *text,
                             struct error *err)
{
    if (!text || !strstr(text, "\"network\""))
        return 0;
    auto_spec struct machine_spec spec = {0};
    const struct machine_config *config = &spec.config;
    struct error why = {0};
    if (machine_spec_parse(&spec, text, &why) == -ENOMEM || spec.faulty & CONFIG_NETS)
        return error_set(err, why.code, "%s", why.message);
    machine_spec_identify(&spec, uuid);
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].kind == NET_NAMED &&
            json_array_append_new(nics, networks_describe_nic(config, i, name)))
            return error_set(err, ENOMEM, "out of memory");
    return 0;
}

json_t *networks_described_nics(const char *uuid, const struct machine_record *machine,
                                struct error *err)
{
    json_auto_t *nics = json_array();
    if (networks_add_nics(nics, uuid, machine->name, machine->config_text, err) ||
        networks_add_nics(nics, uuid, machine->name, machine->next, err))
        return NULL;
    return json_incref(nics);
}

const char *networks_key_of(const json_t *nic, char out[NETWORKS_KEY_SIZE])
{
    snprintf(out, NETWORKS_KEY_SIZE, "%s/%s", json_field_text(nic, "network"),
             json_field_text(nic, "mac"));
    return out;
}

// Names and addresses are validated here, because client hosts can write machines' records, and the
// values end up in other hosts' packet filter rules.
json_t *networks_nics(const struct machine_entry *entry, bool is_brief)
{
    const struct machine_record *machine = &entry->machine;
    if (!machine->addresses || !name_is_valid(machine->name))
        return NULL;
    json_auto_t *addresses = json_loads(machine->addresses, 0, NULL);
    json_auto_t *described = networks_described_nics(entry->uuid, machine, &(struct error){0});
    json_t *nics = json_array(), *nic;
    size_t i;
    json_array_foreach (described, i, nic) {
        char key[NETWORKS_KEY_SIZE];
        json_t *address = json_object_get(addresses, networks_key_of(nic, key));
        if (!json_is_string(address))
            continue;
        if (!json_object_get(nic, "ip") && subnet_parse_address(json_string_value(address)))
            json_object_set(nic, "ip", address);
        json_array_append(nics, nic);
        if (is_brief)
            json_object_del(addresses, key);
    }
    return nics;
}

json_t *networks_nics_in(const struct record_view *view, const char *network, bool is_brief)
{
    char prefix[NAME_LIMIT + 3];
    json_t *found = json_array(), *nic;
    size_t k;
    snprintf(prefix, sizeof(prefix), "\"%s/", network);
    for (size_t i = 0; i < view->machine_count; i++) {
        const char *addresses = view->machines[i].machine.addresses;
        if (!addresses || !strstr(addresses, prefix))
            continue;
        json_auto_t *nics = networks_nics(&view->machines[i], is_brief);
        json_array_foreach (nics, k, nic) {
            if (strcmp(json_field_text(nic, "network"), network) == 0)
                json_array_append(found, nic);
        }
    }
    return found;
}

json_t *networks_facts_of(const struct host_entry *host)
{
    return host->host.facts ? json_loads(host->host.facts, 0, NULL) : NULL;
}
