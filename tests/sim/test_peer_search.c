// test: quick background

// Compares ways to find the host that has an image, and ways to choose its pieces. It prints the
// tables of docs/internals/images.md, and checks what that page concludes from them.
//
// These are models, and none of ferry's code. Hosts don't fail, and all messages cost the same.
#include <stdlib.h>
#include <string.h>

#include "tests/sim/random.h"
#include "tests/sim/tap.h"

enum {
    HOSTS_MAX = 10000,
    SEARCHES = 200,   // a sample, if there are more hosts
    NEIGHBOURS = 4,   // that each host of a flooded network chooses
    LEAVES = 100,     // hosts of a super-peer
    SWARM_MAX = 1000, // 10,000 hosts take a minute
    PIECES = 128,
    LINKS = 8, // of a receiver, as in cluster/images/image_fetch.c
};

static struct sim_random chance;

static unsigned below(unsigned bound)
{
    return (unsigned)sim_random_below(&chance, bound);
}

// ---- finding the one host that has an image ----

struct search_cost {
    double messages, steps; // of one search; steps follow each other
    double busiest;         // messages that one host receives if all hosts search
    unsigned received[HOSTS_MAX];
};

static void search_send(struct search_cost *cost, unsigned to)
{
    cost->messages++;
    cost->received[to]++;
}

struct network {
    unsigned degree[HOSTS_MAX], neighbours[HOSTS_MAX][8 * NEIGHBOURS];
};

// Each host chooses some that came before it. So the network is connected.
static void network_make(struct network *network, unsigned hosts)
{
    memset(network->degree, 0, sizeof(network->degree));
    for (unsigned host = 1; host < hosts; host++)
        for (unsigned made = 0; made < NEIGHBOURS && made < host;) {
            unsigned other = below(host);
            if (network->degree[other] == 8 * NEIGHBOURS)
                continue;
            network->neighbours[host][network->degree[host]++] = other;
            network->neighbours[other][network->degree[other]++] = host;
            made++;
        }
}

// Each host passes a new question on to all its other neighbours. The flood ends with the step that
// reaches the holder, which is the best case: a real one has a fixed number of steps.
static void network_flood(const struct network *network, unsigned hosts, unsigned from,
                          unsigned holder, struct search_cost *cost)
{
    static unsigned queue[HOSTS_MAX], parent[HOSTS_MAX];
    unsigned head = 0, tail = 0;
    for (unsigned i = 0; i < hosts; i++)
        parent[i] = HOSTS_MAX;
    parent[queue[tail++] = from] = from;
    for (; parent[holder] == HOSTS_MAX; cost->steps++)
        for (unsigned end = tail; head < end; head++)
            for (unsigned host = queue[head], k = 0; k < network->degree[host]; k++) {
                unsigned to = network->neighbours[host][k];
                if (to != parent[host])
                    search_send(cost, to);
                if (parent[to] == HOSTS_MAX)
                    parent[queue[tail++] = to] = host;
            }
}

static uint64_t ring[HOSTS_MAX]; // the places of the hosts, in order

static int ring_compare(const void *a, const void *b)
{
    return (*(const uint64_t *)a > *(const uint64_t *)b) -
           (*(const uint64_t *)a < *(const uint64_t *)b);
}

// Returns the first host at or behind a place.
static unsigned ring_successor(unsigned hosts, uint64_t place)
{
    unsigned low = 0, high = hosts;
    while (low < high)
        if (ring[(low + high) / 2] < place)
            low = (low + high) / 2 + 1;
        else
            high = (low + high) / 2;
    return low % hosts;
}

// A host knows the successors of its place plus each power of two. It asks the farthest one that
// isn't beyond the key, until the host that keeps the key's entry is next.
static void ring_route(unsigned hosts, unsigned host, uint64_t key, struct search_cost *cost)
{
    for (const unsigned keeper = ring_successor(hosts, key); host != keeper; cost->steps++) {
        unsigned next = (host + 1) % hosts;
        for (int bit = 63; bit >= 0; bit--) {
            unsigned finger = ring_successor(hosts, ring[host] + (UINT64_C(1) << bit));
            if (finger != host && ring[finger] - ring[host] <= key - ring[host]) {
                next = finger;
                break;
            }
        }
        search_send(cost, host = next);
    }
}

enum way { INDEX, FLOOD, SUPER_PEERS, RING, WAYS };
static const char *const way_names[] = {"central index", "flooding", "super-peers", "hash ring"};

static void search_measure(enum way way, unsigned hosts, struct search_cost *cost)
{
    static struct network network;
    const unsigned supers = (hosts + LEAVES - 1) / LEAVES, holder = below(hosts);
    const uint64_t key = sim_random_next(&chance);
    memset(cost, 0, sizeof(*cost));
    network_make(&network, way == FLOOD ? hosts : supers);
    for (unsigned i = 0; i < hosts; i++)
        ring[i] = sim_random_next(&chance);
    qsort(ring, hosts, sizeof(ring[0]), ring_compare);
    for (unsigned i = 0; i < SEARCHES; i++) {
        unsigned from = below(hosts);
        if (way == INDEX || way == SUPER_PEERS) {
            search_send(cost, way == INDEX ? 0 : from % supers);
            cost->steps++;
        }
        if (way == FLOOD)
            network_flood(&network, hosts, from, holder, cost);
        else if (way == SUPER_PEERS)
            network_flood(&network, supers, from % supers, holder % supers, cost);
        else if (way == RING)
            ring_route(hosts, from, key, cost);
        search_send(cost, from); // the answer
        cost->steps++;
    }
    cost->messages /= SEARCHES;
    cost->steps /= SEARCHES;
    for (unsigned i = 0; i < hosts; i++)
        if ((double)cost->received[i] * hosts / SEARCHES > cost->busiest)
            cost->busiest = (double)cost->received[i] * hosts / SEARCHES;
}

static void search_compare(struct tap *tap)
{
    static struct search_cost costs[WAYS];
    printf("# | hosts | way | messages | steps | busiest host |\n");
    for (unsigned hosts = 10; hosts <= HOSTS_MAX; hosts *= 10)
        for (enum way way = 0; way < WAYS; way++) {
            search_measure(way, hosts, &costs[way]);
            printf("# | %u | %s | %.0f | %.1f | %.0f |\n", hosts, way_names[way],
                   costs[way].messages, costs[way].steps, costs[way].busiest);
        }
    tap_ok(tap, costs[FLOOD].messages > HOSTS_MAX,
           "a flood has more messages than there are hosts");
    tap_ok(tap, costs[RING].steps > 4 && costs[RING].steps < 15,
           "a ring needs about log2(hosts) / 2 steps");
    tap_ok(tap, costs[INDEX].busiest < 1.1 * costs[RING].busiest,
           "if all want one image, a ring has a host that is as busy as an index");
}

// ---- choosing pieces ----

enum choice { IN_ORDER, BY_CHANCE, LEAST_SENT, CHOICES };

struct swarm_host {
    bool has[PIECES], comes[PIECES];
    unsigned sent[PIECES], count;
    unsigned askers[8 * LINKS], asker_count, turn;
};

// Returns PIECES if the sender has nothing for the receiver.
static unsigned swarm_choose(const struct swarm_host *from, const struct swarm_host *to,
                             enum choice choice)
{
    unsigned best = PIECES, equal = 0;
    for (unsigned piece = 0; piece < PIECES; piece++) {
        if (!from->has[piece] || to->has[piece] || to->comes[piece])
            continue;
        if (choice == IN_ORDER)
            return piece;
        if (choice == LEAST_SENT && best < PIECES && from->sent[piece] > from->sent[best])
            continue;
        if (choice == LEAST_SENT && best < PIECES && from->sent[piece] < from->sent[best])
            equal = 0;
        if (below(++equal) == 0)
            best = piece;
    }
    return best;
}

// The host sends one piece, to the next of its askers that needs one.
static void swarm_send(struct swarm_host *all, struct swarm_host *from, enum choice choice)
{
    for (unsigned tries = 0; tries < from->asker_count; tries++) {
        struct swarm_host *to = &all[from->askers[from->turn++ % from->asker_count]];
        unsigned piece = swarm_choose(from, to, choice);
        if (piece < PIECES) {
            to->comes[piece] = true;
            from->sent[piece]++;
            return;
        }
    }
}

// Returns the time until all hosts have the image of host 0, in times of one transfer.
static double swarm_measure(unsigned hosts, enum choice choice)
{
    struct swarm_host *all = calloc(hosts, sizeof(*all));
    unsigned rounds = 0;
    memset(all[0].has, true, sizeof(all[0].has));
    for (unsigned host = 1; host < hosts; host++)
        for (unsigned link = 0; link < LINKS; link++) {
            // One link leads to an earlier host, so that there is a way from host 0.
            struct swarm_host *peer = &all[below(link ? hosts : host)];
            if (peer->asker_count < 8 * LINKS)
                peer->askers[peer->asker_count++] = host;
        }
    for (unsigned complete = 0; complete < hosts - 1; rounds++) {
        for (unsigned host = 0; host < hosts; host++)
            swarm_send(all, &all[host], choice);
        for (struct swarm_host *host = all; host < all + hosts; host++)
            for (unsigned piece = 0; piece < PIECES; piece++)
                if (host->comes[piece] && !host->has[piece]) {
                    host->has[piece] = true;
                    complete += ++host->count == PIECES;
                }
    }
    free(all);
    return (double)rounds / PIECES;
}

static void swarm_compare(struct tap *tap)
{
    double times[CHOICES], slowest = 0;
    printf("# | hosts | only the first host sends | in order | by chance | sent least often |\n");
    for (unsigned hosts = 10; hosts <= SWARM_MAX; hosts *= 10) {
        for (enum choice choice = 0; choice < CHOICES; choice++)
            times[choice] = swarm_measure(hosts, choice);
        printf("# | %u | %u | %.1f | %.1f | %.1f |\n", hosts, hosts - 1, times[IN_ORDER],
               times[BY_CHANCE], times[LEAST_SENT]);
        slowest = times[LEAST_SENT] > slowest ? times[LEAST_SENT] : slowest;
    }
    tap_ok(tap, times[LEAST_SENT] < times[IN_ORDER], "pieces in their order take longer");
    tap_ok(tap, slowest < 2.5, "a thousand hosts need less than 2.5 times the time of one");
}

int main(void)
{
    struct tap tap = {0};
    sim_random_seed(&chance, 1, 0);
    search_compare(&tap);
    swarm_compare(&tap);
    return tap_end(&tap);
}
