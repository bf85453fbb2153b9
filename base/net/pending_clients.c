#include "base/net/pending_clients.h"

#include <netinet/in.h>
#include <string.h>

#include "base/clock.h"

void client_network_of(const struct sockaddr *address, uint8_t network[CLIENT_NETWORK_SIZE])
{
    static const uint8_t mapped[12] = {[10] = 0xff, [11] = 0xff};
    memset(network, 0, CLIENT_NETWORK_SIZE);
    if (address->sa_family == AF_INET) {
        memcpy(network, mapped, sizeof(mapped));
        memcpy(network + 12, &((const struct sockaddr_in *)address)->sin_addr, 4);
    } else if (address->sa_family == AF_INET6) {
        const uint8_t *bytes = ((const struct sockaddr_in6 *)address)->sin6_addr.s6_addr;
        memcpy(network, bytes, memcmp(bytes, mapped, sizeof(mapped)) == 0 ? 16 : 8);
    }
}

struct pending_client pending_client_from(const struct sockaddr *address)
{
    struct pending_client client = {.since_ns = clock_monotonic_ns()};
    client_network_of(address, client.network);
    return client;
}

unsigned pending_clients_choose_slot(const struct pending_client *slots, unsigned count)
{
    unsigned worst = 0, most = 0;
    for (unsigned i = 0; i < count; i++) {
        unsigned same = 0;
        if (!slots[i].since_ns)
            return i;
        for (unsigned k = 0; k < count; k++)
            same += memcmp(slots[k].network, slots[i].network, CLIENT_NETWORK_SIZE) == 0;
        if (same > most || (same == most && slots[i].since_ns < slots[worst].since_ns)) {
            most = same;
            worst = i;
        }
    }
    return worst;
}
