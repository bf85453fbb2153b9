#include "host/guest/guest_identity.h"

#include <sys/param.h>

#include "base/file_symbol.h"
#include "base/text/hex.h"
#include "devices/net/net_mac.h"
#include "host/guest/guest_requests.h"
#include "host/guest/guest_script.h"
#include "host/images/seed.h"

FILE_SYMBOL("ferry_guest_identity", "programs/ferry-guest/identity.sh");
extern const char ferry_guest_identity[];

enum { NICS_SIZE = 2 * NET_MAC_TEXT_SIZE * MACHINE_NETS_LIMIT + 1 };

static void identity_list_nics(const struct guest_identity *identity, char nics[NICS_SIZE])
{
    *nics = 0;
    for (unsigned i = 0; i < MIN(identity->clone->net_count, identity->original->net_count); i++) {
        char old[NET_MAC_TEXT_SIZE], new[NET_MAC_TEXT_SIZE];
        uint8_t mac[6];
        machine_config_net_mac(identity->original, i, mac);
        net_mac_format(mac, old);
        machine_config_net_mac(identity->clone, i, mac);
        net_mac_format(mac, new);
        if (identity->clone->nets[i].kind != NET_NONE && strcmp(old, new) != 0)
            nics += sprintf(nics, "%s=%s ", old, new);
    }
}

int guest_identity_set(struct guest_client *client, const struct guest_identity *identity,
                       struct error *err)
{
    const struct uuid *uuid = &identity->clone->uuid;
    char name[NAME_LIMIT + 1], text[UUID_TEXT_SIZE], id[UUID_TEXT_SIZE], nics[NICS_SIZE];
    seed_make_host_name(identity->clone->name, name, sizeof(name));
    identity_list_nics(identity, nics);
    const struct guest_variable variables[] = {
        {"NAME", name},
        {"UUID", uuid_format(uuid, text)},
        {"MACHINE_ID", hex_format(uuid->bytes, sizeof(uuid->bytes), id)},
        {"CARDS", nics},
        {"HOST_KEY", identity->host_key},
        {"PUBLIC_HOST_KEY", identity->public_host_key},
        {"LOGIN_KEY", identity->login_key},
        {0}};
    int r = guest_reseed(client, err);
    if (r)
        return r;
    r = guest_run_script(client, ferry_guest_identity, variables, err);
    return r == -EREMOTEIO ? error_prefix(err, "guest error") : r;
}
