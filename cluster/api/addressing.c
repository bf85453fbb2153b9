#include "cluster/api/addressing.h"

#include <stdlib.h>

#include "base/json_fields.h"
#include "cluster/records/networks.h"
#include "host/networks/network.h"

int addressing_decide(struct api_call *call, struct change *change,
                      int (*decide)(struct api_call *call, void *opaque), void *opaque)
{
    struct record last;
    struct record_view own;
    int r = record_client_get(&call->records, RECORD_ADDRESSING, "", &last, &call->err);
    if (r)
        return r;
    r = api_all_begin(call, &own);
    if (!r && call->view.revision < last.value.mod)
        r = error_set(&call->err, EAGAIN, "the store has shown an old state: try again");
    if (!r)
        r = decide(call, opaque);
    api_all_end(call, &own);
    change_compare(change, RECORD_ADDRESSING, "", last.value.mod);
    change_put(change, RECORD_ADDRESSING, "");
    return r;
}

const struct network_entry *addressing_find_network(struct api_call *call, const char *name)
{
    const struct network_entry *entry = record_view_network(&call->view, name);
    if (entry && api_sees(call, entry->network.tenant))
        return entry;
    error_refuse(&call->err, "not-found", ENOENT,
                 "the cluster has no network named '%.40s' (`ferry net ls`)", name);
    return NULL;
}

// ---- a machine's cards ----

struct addressing {
    const struct machine_record *before, *after;
    json_t *cards;     // the network cards of `after`; each gets an "ip"
    json_t *addresses; // the new value of after->addresses
};

static bool addressing_have_same(const json_t *card, const json_t *other, const char *key)
{
    return json_equal(json_object_get(card, key), json_object_get(other, key));
}

// Returns the other cards in a card's network, also those of its own machine.
static json_t *addressing_list_others(const struct record_view *view, const json_t *own_cards,
                                      const json_t *card)
{
    json_t *others = networks_cards_in(view, json_field_text(card, "network"), false), *own;
    size_t i;
    for (i = json_array_size(others); i-- > 0;)
        if (addressing_have_same(json_array_get(others, i), card, "uuid"))
            json_array_remove(others, i);
    json_array_foreach (own_cards, i, own) {
        if (addressing_have_same(own, card, "network") && !addressing_have_same(own, card, "mac"))
            json_array_append(others, own);
    }
    return others;
}

static int addressing_check_unique(const json_t *card, const json_t *others, struct error *err)
{
    const char *name = json_field_text(card, "name");
    const json_t *other;
    size_t i;
    json_array_foreach (others, i, other) {
        const char *other_name = json_field_text(other, "name");
        const char *key = addressing_have_same(card, other, "mac") ? "mac" : "ip";
        if (addressing_have_same(card, other, key))
            return error_refuse(err, "exists", EEXIST,
                                "the machine '%s' has the address %s already", other_name,
                                json_field_text(card, key));
        if (!addressing_have_same(card, other, "uuid") &&
            network_is_same_host_name(name, other_name))
            return error_refuse(
                err, "exists", EEXIST,
                "'%s' would have the same host name as the machine '%s': choose another name", name,
                other_name);
    }
    return 0;
}

// Chooses a free address. A card that is in both the current and the next description gets the same
// address in both.
static int addressing_choose(struct addressing *state, const struct subnet *subnet, json_t *card,
                             const json_t *others, struct error *err)
{
    char key[NETWORKS_KEY_SIZE], text[SUBNET_ADDRESS_SIZE];
    uint32_t address =
        subnet_parse_address(json_field_text(state->addresses, networks_key_of(card, key)));
    if (!address &&
        subnet_choose_address(subnet, json_field_text(card, "mac"), others, &address, err))
        return -ENOSPC;
    json_object_set_new(card, "ip", json_string(subnet_format_address(address, text)));
    json_object_set_new(state->addresses, key, json_string(text));
    return 0;
}

static int addressing_admit(struct api_call *call, struct addressing *state,
                            const struct network_record *network, json_t *card)
{
    char key[NETWORKS_KEY_SIZE];
    struct subnet subnet = {0};
    const uint32_t wanted = subnet_parse_address(json_field_text(card, "ip"));
    if (network->tenant[0] && strcmp(network->tenant, state->after->tenant) != 0)
        return error_set(&call->err, EPERM, "only machines of the tenant '%s' can use it",
                         network->tenant);
    json_auto_t *others = addressing_list_others(&call->view, state->cards, card);
    if (!json_object_get(state->addresses, networks_key_of(card, key)))
        json_object_set_new(state->addresses, key, json_string(""));
    int r = network->subnet[0] ? subnet_parse(network->subnet, &subnet, &call->err) : 0;
    if (!r && subnet.prefix)
        r = wanted ? api_blame_caller(call, subnet_check_address(&subnet, wanted, &call->err))
                   : api_blame_caller(call,
                                      addressing_choose(state, &subnet, card, others, &call->err));
    return r ? r : addressing_check_unique(card, others, &call->err);
}

// Lets existing cards keep their addresses. This runs first, so that no new card takes one of them.
static void addressing_keep(const struct machine_entry *entry, struct addressing *state)
{
    char key[NETWORKS_KEY_SIZE], other[NETWORKS_KEY_SIZE];
    json_auto_t *had = entry ? networks_cards(entry, true) : NULL;
    json_t *card, *old;
    size_t i, k;
    json_array_foreach (state->cards, i, card) {
        json_array_foreach (had, k, old) {
            if (!json_object_get(card, "ip") &&
                strcmp(networks_key_of(card, key), networks_key_of(old, other)) == 0 &&
                json_object_set(card, "ip", json_object_get(old, "ip")) == 0)
                json_object_set(state->addresses, key, json_object_get(old, "ip"));
        }
    }
}

static int addressing_admit_all(struct api_call *call, void *opaque)
{
    struct addressing *state = opaque;
    json_t *card;
    size_t i;
    json_array_foreach (state->cards, i, card) {
        const char *name = json_field_text(card, "network");
        const struct network_entry *entry = record_view_network(&call->view, name);
        // Only an operator can give a tenant's machine other networks than the tenant's own.
        if (call->caller->tenant[0] && !state->before->mod && !addressing_find_network(call, name))
            return -call->err.code;
        if (entry && addressing_admit(call, state, &entry->network, card))
            return error_prefix(&call->err, "network '%s'", name);
    }
    return 0;
}

int addressing_follow(struct api_call *call, const struct machine_record *before,
                      struct change_put *put, struct change *change)
{
    const char *uuid = put->key.name;
    struct machine_record *after = &put->value.machine;
    json_auto_t *had = networks_described_cards(uuid, before, &(struct error){0});
    json_auto_t *cards = networks_described_cards(uuid, after, &call->err);
    json_auto_t *addresses = json_object();
    if (!cards || json_equal(had, cards))
        return cards ? 0 : -call->err.code;
    struct addressing state = {before, after, cards, addresses};
    addressing_keep(record_view_machine(&call->view, uuid), &state);
    int r = addressing_decide(call, change, addressing_admit_all, &state);
    free(call->addresses);
    call->addresses = json_dumps(addresses, JSON_COMPACT | JSON_SORT_KEYS);
    after->addresses = json_object_size(addresses) ? call->addresses : NULL;
    return r || call->addresses ? r : error_set(&call->err, ENOMEM, "out of memory");
}
