// Tries what connecting a NIC would do, and changes nothing (network_try_connect() in network.h).
#include <unistd.h>

#include "base/cleanup.h"
#include "devices/net/net_tap.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"
#include "host/networks/network_ports.h"
#include "host/networks/network_state.h"

int network_try_connect(const char *name, const struct network_nic *nic, unsigned queues, int *fds,
                        struct error *err)
{
    char directory[PATH_MAX], tap[IFNAMSIZ] = NETWORK_TRIAL_TAP;
    struct network network;
    uint32_t address;
    auto_close int lock = network_open(name, true, &network, directory, err);
    if (lock < 0)
        return lock;
    int r = network_try_apply(&network, directory, err);
    if (!r)
        r = network_ports_find_address(&network, directory, nic, &address, err);
    if (!r)
        r = net_tap_make(tap, queues, fds, err);
    if (r)
        return error_prefix(err, "cannot connect to network '%s'", name);
    if (network_links_try(tap, err) == 0)
        return 0;
    for (unsigned i = 0; i < queues; i++)
        descriptor_close(&fds[i]);
    return error_prefix(err, "cannot connect to network '%s'", name);
}
