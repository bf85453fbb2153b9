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
        r = error_set(&call->err, EAGAIN, "the cluster store returned stale data. Try again");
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
                 "network '%.40s' not found in the cluster. To list networks, run: ferry net ls",
                 name);
    return NULL;
}

// ---- a machine's NICs ----

struct addressing {
    const struct machine_record *before, *after;
    json_t *nics;      // the NICs of `after`; each gets an "ip"
    json_t *addresses; // the new value of after->addresses
};

static bool addressing_have_same(const json_t *nic, const json_t *other, const char *key)
{
    return json_equal(json_object_get(nic, key), json_object_get(other, key));
}

// Returns the other NICs in a NIC's network, also those of its own machine.
static json_t *addressing_list_others(const struct record_view *view, const json_t *own_nics,
                                      const json_t *nic)
{
    json_t *others = networks_nics_in(view, json_field_text(nic, "network"), false), *own;
    size_t i;
    for (i = json_array_size(others); i-- > 0;)
        if (addressing_have_same(json_array_get(others, i), nic, "uuid"))
            json_array_remove(others, i);
    json_array_foreach (own_nics, i, own) {
        if (addressing_have_same(own, nic, "network") && !addressing_have_same(own, nic, "mac"))
            json_array_append(others, own);
    }
    return others;
}

static int addressing_check_unique(const json_t *nic, const json_t *others, struct error *err)
{
    const char *name = json_field_text(nic, "name");
    const json_t *other;
    size_t i;
    json_array_foreach (others, i, other) {
        const char *other_name = json_field_text(other, "name");
        const char *key = addressing_have_same(nic, other, "mac") ? "mac" : "ip";
        if (addressing_have_same(nic, other, key))
            return error_refuse(err, "exists", EEXIST, "address %s is in use by machine '%s'",
                                json_field_text(nic, key), other_name);
        if (!addressing_have_same(nic, other, "uuid") &&
            network_is_same_host_name(name, other_name))
            return error_refuse(
                err, "exists", EEXIST,
                "machine '%s' would have the same hostname as machine '%s'. Choose another name",
                name, other_name);
    }
    return 0;
}

// Chooses a free address. A NIC that is in both the current and the next configuration gets the
// same address in both.
static int addressing_choose(struct addressing *state, const struct subnet *subnet, json_t *nic,
                             const json_t *others, struct error *err)
{
    char key[NETWORKS_KEY_SIZE], text[SUBNET_ADDRESS_SIZE];
    uint32_t address =
        subnet_parse_address(json_field_text(state->addresses, networks_key_of(nic, key)));
    if (!address &&
        subnet_choose_address(subnet, json_field_text(nic, "mac"), others, &address, err))
        return -ENOSPC;
    json_object_set_new(nic, "ip", json_string(subnet_format_address(address, text)));
    json_object_set_new(state->addresses, key, json_string(text));
    return 0;
}

static int addressing_admit(struct api_call *call, struct addressing *state,
                            const struct network_record *network, json_t *nic)
{
    char key[NETWORKS_KEY_SIZE];
    struct subnet subnet = {0};
    const uint32_t wanted = subnet_parse_address(json_field_text(nic, "ip"));
    if (network->tenant[0] && strcmp(network->tenant, state->after->tenant) != 0)
        return error_set(&call->err, EPERM, "it is reserved for tenant '%s'", network->tenant);
    json_auto_t *others = addressing_list_others(&call->view, state->nics, nic);
    if (!json_object_get(state->addresses, networks_key_of(nic, key)))
        json_object_set_new(state->addresses, key, json_string(""));
    int r = network->subnet[0] ? subnet_parse(network->subnet, &subnet, &call->err) : 0;
    if (!r && subnet.prefix)
        r = wanted ? api_blame_caller(call, subnet_check_address(&subnet, wanted, &call->err))
                   : api_blame_caller(call,
                                      addressing_choose(state, &subnet, nic, others, &call->err));
    return r ? r : addressing_check_unique(nic, others, &call->err);
}

// Lets existing NICs keep their addresses. This runs first, so that no new NIC takes one of them.
static void addressing_keep(const struct machine_entry *entry, struct addressing *state)
{
    char key[NETWORKS_KEY_SIZE], other[NETWORKS_KEY_SIZE];
    json_auto_t *had = entry ? networks_nics(entry, true) : NULL;
    json_t *nic, *old;
    size_t i, k;
    json_array_foreach (state->nics, i, nic) {
        json_array_foreach (had, k, old) {
            if (!json_object_get(nic, "ip") &&
                strcmp(networks_key_of(nic, key), networks_key_of(old, other)) == 0 &&
                json_object_set(nic, "ip", json_object_get(old, "ip")) == 0)
                json_object_set(state->addresses, key, json_object_get(old, "ip"));
        }
    }
}

static int addressing_admit_all(struct api_call *call, void *opaque)
{
    struct addressing *state = opaque;
    json_t *nic;
    size_t i;
    json_array_foreach (state->nics, i, nic) {
        const char *name = json_field_text(nic, "network");
        const struct network_entry *entry = record_view_network(&call->view, name);
        // Only an operator can give a tenant's machine other networks than the tenant's own.
        if (call->caller->tenant[0] && !state->before->mod && !addressing_find_network(call, name))
            return -call->err.code;
        if (entry && addressing_admit(call, state, &entry->network, nic))
            return error_prefix(&call->err, "cannot use network '%s'", name);
    }
    return 0;
}

int addressing_follow(struct api_call *call, const struct machine_record *before,
                      struct change_put *put, struct change *change)
{
    const char *uuid = put->key.name;
    struct machine_record *after = &put->value.machine;
    json_auto_t *had = networks_described_nics(uuid, before, &(struct error){0});
    json_auto_t *nics = networks_described_nics(uuid, after, &call->err);
    json_auto_t *addresses = json_object();
    if (!nics || json_equal(had, nics))
        return nics ? 0 : -call->err.code;
    struct addressing state = {before, after, nics, addresses};
    addressing_keep(record_view_machine(&call->view, uuid), &state);
    int r = addressing_decide(call, change, addressing_admit_all, &state);
    free(call->addresses);
    call->addresses = json_dumps(addresses, JSON_COMPACT | JSON_SORT_KEYS);
    after->addresses = json_object_size(addresses) ? call->addresses : NULL;
    return r || call->addresses ? r : error_set(&call->err, ENOMEM, "out of memory");
}
