#include "host/clones/clone_identity.h"

#include <stdio.h>
#include <string.h>

#include "host/machines/machine_options.h"
#include "vmm/helpers/port_forward.h"

int clone_identity_check(const struct machine_config *config, struct error *err)
{
    for (unsigned i = 0; i < config->net_count; i++) {
        const struct net_config *net = &config->nets[i];
        if (net->kind == NET_TAP || net->kind == NET_SOCKET)
            return error_set(
                err, ENOTSUP,
                "net%u is connected to the %s '%s', which only one machine can use: give the "
                "machine a named network (ferry net create) or `--net user` instead",
                net->number, net->kind == NET_TAP ? "tap" : "socket", net->interface);
    }
    return 0;
}

// A clone's guest uses the original's addresses at first. The network's filter drops those frames,
// unless the card is a router's.
static void clone_identity_renew_card(struct net_config *net, json_t *notes)
{
    if (!port_forwards_cover(NULL, net->forwards))
        json_array_append_new(
            notes,
            json_sprintf("the published ports of net%u stay with the original", net->number));
    if (net->rules.address)
        json_array_append_new(
            notes,
            json_sprintf("the fixed IP address of net%u stays with the original", net->number));
    if (net->rules.is_router)
        json_array_append_new(notes,
                              json_sprintf("only the original is a router on net%u", net->number));
    free(net->forwards);
    net->forwards = NULL;
    net->rules.is_router = false;
    machine_config_forget_addresses(net);
}

static void clone_identity_drop_credentials(struct machine_config *config)
{
    unsigned kept = 0;
    for (unsigned i = 0; i < config->oem_string_count; i++) {
        if (seed_is_credential(config->oem_strings[i]))
            free(config->oem_strings[i]);
        else
            config->oem_strings[kept++] = config->oem_strings[i];
    }
    config->oem_string_count = kept;
}

int clone_identity_renew(struct machine_config *config, const char *name, json_t *notes,
                         struct error *err)
{
    snprintf(config->name, sizeof(config->name), "%s", name);
    config->temporary = false;
    for (unsigned i = 0; i < config->net_count; i++)
        clone_identity_renew_card(&config->nets[i], notes);
    clone_identity_drop_credentials(config);
    if (uuid_generate_random(&config->uuid) != 0)
        return error_set(err, EIO, "can't get random bytes for a UUID");
    machine_config_choose_macs(config);
    if (!config->vsock.socket)
        return 0;
    json_auto_t *socket = json_sprintf("%s.%s", config->vsock.socket, name);
    json_array_append_new(notes,
                          json_sprintf("a clone's vsock socket is %s.NAME", config->vsock.socket));
    return socket ? machine_option_set_text(&config->vsock.socket, json_string_value(socket), err)
                  : error_set(err, ENOMEM, "out of memory");
}

int clone_identity_give(const struct runtime_dir *dir, const char *name,
                        const struct machine_config *config, const struct machine_config *original,
                        const json_t *login, struct error *err)
{
    return error_set(err, ENOTCONN, "the guest doesn't run ferry's program");
}
