#include "devices/net/user/user_flows.h"

#include <netinet/in.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"

enum { WAYS = 16, FIRST_COUNT = 256, COUNT_LIMIT = 1 << 17 };

bool user_flows_init(struct user_flows *flows, uint64_t seed)
{
    *flows = (struct user_flows){calloc(FIRST_COUNT, sizeof(struct user_flow)), FIRST_COUNT, seed};
    return flows->entries;
}

uint32_t user_flow_end(const struct user_flow *flow)
{
    if (flow->protocol != IPPROTO_TCP)
        return flow->protocol ? flow->seconds + USER_FLOW_UDP_SECONDS : 0;
    return flow->closed == USER_FLOW_CLOSED ? flow->seconds + USER_FLOW_LINGER_SECONDS : UINT32_MAX;
}

static struct user_flow user_flows_key(const struct user_frame *f)
{
    struct user_flow key = {.remote_port = f->ends.remote_port,
                            .guest_port = f->ends.guest_port,
                            .protocol = f->protocol};
    memcpy(key.remote, f->ends.remote, sizeof(key.remote));
    return key;
}

// The WAYS entries in which a flow can be.
static struct user_flow *user_flows_set(const struct user_flows *flows, const struct user_flow *key)
{
    const uint64_t words[] = {(uint64_t)key->remote_port << 16 | key->guest_port,
                              bytes_get_u64(key->remote + 8), bytes_get_u64(key->remote)};
    uint64_t hash = flows->seed;
    for (size_t i = 0; i < sizeof(words) / sizeof(words[0]); i++) {
        hash = (hash ^ words[i]) * 0x9e3779b97f4a7c15ULL;
        hash ^= hash >> 32;
    }
    return &flows->entries[hash * WAYS & (flows->count - 1)];
}

struct user_flow *user_flows_find(const struct user_flows *flows, const struct user_frame *f)
{
    const struct user_flow key = user_flows_key(f);
    struct user_flow *set = user_flows_set(flows, &key);
    for (unsigned i = 0; i < WAYS && key.protocol; i++)
        if (memcmp(&set[i], &key, offsetof(struct user_flow, closed)) == 0)
            return &set[i];
    return NULL;
}

// Returns the entry of the key's set that ends first; among open connections, the most silent one.
static struct user_flow *user_flows_victim(const struct user_flows *flows,
                                           const struct user_flow *key)
{
    struct user_flow *set = user_flows_set(flows, key), *victim = set;
    for (unsigned i = 1; i < WAYS; i++) {
        uint32_t end = user_flow_end(&set[i]), first = user_flow_end(victim);
        if (end < first || (end == first && set[i].seconds < victim->seconds))
            victim = &set[i];
    }
    return victim;
}

// Each set splits into two, so all entries fit.
static bool user_flows_grow(struct user_flows *flows)
{
    struct user_flows larger = {.count = 2 * flows->count, .seed = flows->seed};
    if (larger.count <= COUNT_LIMIT)
        larger.entries = calloc(larger.count, sizeof(struct user_flow));
    if (!larger.entries)
        return false;
    for (size_t i = 0; i < flows->count; i++)
        if (flows->entries[i].protocol)
            *user_flows_victim(&larger, &flows->entries[i]) = flows->entries[i];
    free(flows->entries);
    *flows = larger;
    return true;
}

struct user_flow *user_flows_add(struct user_flows *flows, const struct user_frame *f, uint32_t now)
{
    const struct user_flow key = user_flows_key(f);
    struct user_flow *flow = user_flows_victim(flows, &key);
    while (user_flow_end(flow) > now && flow->closed != USER_FLOW_CLOSED && user_flows_grow(flows))
        flow = user_flows_victim(flows, &key);
    *flow = key;
    flow->seconds = now;
    return flow;
}
