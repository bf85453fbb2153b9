#include "devices/net/net_addressing.h"

const struct net_addressing net_addressing_of_user = {.kind = NET_ADDRESSING_PRIVATE,
                                                      .prefix = 24,
                                                      .has_route = true,
                                                      .gateway = 0x0a000202,
                                                      .address = 0x0a00020f};

bool net_addressing_has_changed(const struct net_addressing *former,
                                const struct net_addressing *present)
{
    if (former->kind == NET_ADDRESSING_UNKNOWN || present->kind == NET_ADDRESSING_UNKNOWN)
        return false;
    if (!net_addressing_has_subnet(former) || !net_addressing_has_subnet(present))
        return former->kind == NET_ADDRESSING_PRIVATE || present->kind == NET_ADDRESSING_PRIVATE;
    return former->prefix != present->prefix || former->gateway != present->gateway ||
           former->has_route != present->has_route ||
           (former->address && present->address && former->address != present->address);
}
