#include "cluster/records/networks.h"

#include <stdio.h>

#include "base/json_fields.h"
#include "devices/net/net_mac.h"
#include "host/networks/subnet.h"
#include "vmm/config/cluster_description.h"

static json_t *networks_describe_card(const struct machine_config *config, unsigned index,
                                      const char *name)
{
    const struct net_config *net = &config->nets[index];
    char text[NET_MAC_TEXT_SIZE];
    uint8_t mac[6];
    machine_config_net_mac(config, index, mac);
    json_t *card = json_pack("{s:s, s:s, s:o, s:s, s:s}", "name", name, "uuid", config->name, "id",
                             json_string(NET_ID(net->number)), "network", net->interface, "mac",
                             net_mac_format(mac, text));
    card_rules_to_json(&net->rules, card);
    return card;
}

static int networks_add_cards(json_t *cards, const char *uuid, const char *name, const char *text,
                              struct error *err)
{
    if (!text || !strstr(text, "\"network\""))
        return 0;
    auto_description struct cluster_description description = {0};
    const struct machine_config *config = &description.config;
    struct error why = {0};
    if (cluster_description_parse(&description, text, &why) == -ENOMEM ||
        description.faulty & CONFIG_NETS)
        return error_set(err, why.code, "%s", why.message);
    cluster_description_identify(&description, uuid);
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].kind == NET_NAMED &&
            json_array_append_new(cards, networks_describe_card(config, i, name)))
            return error_set(err, ENOMEM, "out of memory");
    return 0;
}

json_t *networks_described_cards(const char *uuid, const struct machine_record *machine,
                                 struct error *err)
{
    json_auto_t *cards = json_array();
    if (networks_add_cards(cards, uuid, machine->name, machine->description, err) ||
        networks_add_cards(cards, uuid, machine->name, machine->next, err))
        return NULL;
    return json_incref(cards);
}

const char *networks_key_of(const json_t *card, char out[NETWORKS_KEY_SIZE])
{
    snprintf(out, NETWORKS_KEY_SIZE, "%s/%s", json_field_text(card, "network"),
             json_field_text(card, "mac"));
    return out;
}

// Names and addresses are validated here, because client hosts can write machines' records, and the
// values end up in other hosts' packet filter rules.
json_t *networks_cards(const struct machine_entry *entry, bool is_brief)
{
    const struct machine_record *machine = &entry->machine;
    if (!machine->addresses || !name_is_valid(machine->name))
        return NULL;
    json_auto_t *addresses = json_loads(machine->addresses, 0, NULL);
    json_auto_t *described = networks_described_cards(entry->uuid, machine, &(struct error){0});
    json_t *cards = json_array(), *card;
    size_t i;
    json_array_foreach (described, i, card) {
        char key[NETWORKS_KEY_SIZE];
        json_t *address = json_object_get(addresses, networks_key_of(card, key));
        if (!json_is_string(address))
            continue;
        if (!json_object_get(card, "ip") && subnet_parse_address(json_string_value(address)))
            json_object_set(card, "ip", address);
        json_array_append(cards, card);
        if (is_brief)
            json_object_del(addresses, key);
    }
    return cards;
}

json_t *networks_cards_in(const struct record_view *view, const char *network, bool is_brief)
{
    char prefix[NAME_LIMIT + 3];
    json_t *found = json_array(), *card;
    size_t k;
    snprintf(prefix, sizeof(prefix), "\"%s/", network);
    for (size_t i = 0; i < view->machine_count; i++) {
        const char *addresses = view->machines[i].machine.addresses;
        if (!addresses || !strstr(addresses, prefix))
            continue;
        json_auto_t *cards = networks_cards(&view->machines[i], is_brief);
        json_array_foreach (cards, k, card) {
            if (strcmp(json_field_text(card, "network"), network) == 0)
                json_array_append(found, card);
        }
    }
    return found;
}

json_t *networks_facts_of(const struct host_entry *host)
{
    return host->host.facts ? json_loads(host->host.facts, 0, NULL) : NULL;
}
