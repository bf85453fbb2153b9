#include "cluster/api/web/limits.h"

#include <string.h>

#include "base/net/pending_clients.h"

void limits_init(struct limits *limits, unsigned connections)
{
    *limits = (struct limits){.unknown_max = LIMITS_UNKNOWN, .known_max = LIMITS_KNOWN};
    if (connections < LIMITS_CONNECTIONS) {
        limits->unknown_max = connections / 8;
        limits->known_max = connections / 2;
    }
}

static bool limits_is_free(const struct limits_address *address)
{
    return !address->used || (address->unknown == 0 && address->known == 0);
}

// Finds the address's entry, or reuses the least recently used entry.
static struct limits_address *
limits_find(struct limits *limits, const uint8_t network[CLIENT_NETWORK_SIZE], uint64_t now_ns)
{
    struct limits_address *oldest = NULL;
    for (int i = 0; i < LIMITS_ADDRESSES; i++) {
        struct limits_address *one = &limits->addresses[i];
        if (one->used && memcmp(one->network, network, 16) == 0)
            return one;
        if (limits_is_free(one) && (!oldest || one->last_ns < oldest->last_ns))
            oldest = one;
    }
    if (!oldest)
        return NULL;
    *oldest = (struct limits_address){.used = true};
    memcpy(oldest->network, network, 16);
    token_bucket_set(&oldest->connects, LIMITS_CONNECTS_RATE, LIMITS_CONNECTS_BURST, now_ns);
    token_bucket_set(&oldest->failures, LIMITS_FAILURES_RATE, LIMITS_FAILURES_BURST, now_ns);
    return oldest;
}

struct limits_address *limits_admit(struct limits *limits, const struct sockaddr *address,
                                    uint64_t now_ns)
{
    uint8_t network[CLIENT_NETWORK_SIZE];
    client_network_of(address, network);
    struct limits_address *one = limits_find(limits, network, now_ns);
    if (!one)
        return NULL;
    one->last_ns = now_ns;
    if (!token_bucket_allows(&one->connects, now_ns))
        return NULL;
    token_bucket_take(&one->connects, 1);
    return one;
}

struct limits_address *limits_crowded(struct limits *limits, struct limits_address *address)
{
    struct limits_address *most = address;
    if (address->unknown >= LIMITS_UNKNOWN_EACH)
        return address;
    if (limits->unknown < limits->unknown_max)
        return NULL;
    for (int i = 0; i < LIMITS_ADDRESSES; i++)
        if (limits->addresses[i].unknown > most->unknown)
            most = &limits->addresses[i];
    return most->unknown ? most : NULL;
}

void limits_connected(struct limits *limits, struct limits_address *address)
{
    limits->unknown++;
    address->unknown++;
}

bool limits_authenticated(struct limits *limits, struct limits_address *address)
{
    if (limits->known >= limits->known_max)
        return false;
    limits->unknown--;
    address->unknown--;
    limits->known++;
    address->known++;
    return true;
}

void limits_disconnected(struct limits *limits, struct limits_address *address, bool known)
{
    if (known) {
        limits->known--;
        address->known--;
    } else {
        limits->unknown--;
        address->unknown--;
    }
}

bool limits_may_try(struct limits_address *address, uint64_t now_ns)
{
    return token_bucket_allows(&address->failures, now_ns);
}

void limits_failed(struct limits_address *address)
{
    token_bucket_take(&address->failures, 1);
}
