// Generated packets against a model of `--net user,allow=...`. Each kind of packet goes through the
// relay, to the addresses on both sides of each network's first and last address.
#include <arpa/inet.h>
#include <linux/if_ether.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>

#include "devices/net/net_backend.h"
#include "devices/net/user/user_engine.h"
#include "devices/net/user/user_relay_internal.h"
#include "tests/unit/run_suite.h"

#define COUNT(table) ((unsigned)(sizeof(table) / sizeof((table)[0])))

typedef unsigned __int128 address_t; // IPv4 addresses are mapped

// ---- the model ----

#define NEVER "0.0.0.0/8,127.0.0.0/8,224.0.0.0/3,ff00::/8"
#define SPECIAL                                                                                    \
    "169.254.0.0/16,168.63.129.16/32,100.100.100.200/32,192.0.0.0/24,fe80::/9,fd00:ec2::/32,"      \
    "fd20:ce::/32,2002::/16,64:ff9b:1::/48,2001::/32,100.96.0.96/32,fd00:a9fe:a9fe::/48,"          \
    "fd00:42::42/128,fd00:c1::a9fe:0/112,fd00:100::100:200/128"
#define PRIVATE  "10.0.0.0/8,100.64.0.0/10,172.16.0.0/12,192.168.0.0/16,198.18.0.0/15,fc00::/7"
#define RESERVED "::/8"
#define NAT64    "64:ff9b::/96"
#define OWN      "203.0.113.7/32,10.9.9.9/32,2001:db8::7/128" // the host's
#define NAMED    "10.1.2.128/25,8.8.8.8/32,169.254.169.254/32,2001:db8:8000::/33"
#define RESOLVER "169.254.0.53/32,fd66:6572:7279::53/128"
#define DHCP     "255.255.255.255/32,10.0.2.2/32"
#define INNER    "10.0.2.0/24,fd66:6572:7279:2::/64," RESOLVER
#define MAPPED   ((address_t)0xffff << 32)

static const struct rule {
    const char *text;
    bool internet, private, host;
    const char *networks;
} rules[] = {
    {"", true, true, false, ""},           {"internet", true, false, false, ""},
    {"private", false, true, false, ""},   {"none", false, false, false, ""},
    {"host", false, false, true, ""},      {"internet,private,host", true, true, true, ""},
    {NAMED, false, false, false, NAMED},   {"0.0.0.0/0", false, false, false, "0.0.0.0/0"},
    {"::/0", false, false, false, "::/0"},
};

struct network {
    address_t first, last;
};

static bool is_ipv4(address_t address)
{
    return address >> 32 == 0xffff;
}

// Reads the next network of a list, or returns false at its end.
static bool next_network(const char **list, struct network *network)
{
    char text[INET6_ADDRSTRLEN];
    uint8_t bytes[16] = {[10] = 0xff, 0xff};
    const size_t length = strcspn(*list, "/");
    char *end;
    if (!length)
        return false;
    memcpy(text, *list, length);
    text[length] = 0;
    unsigned long bits = strtoul(*list + length + 1, &end, 10);
    *list = end + (*end == ',');
    if (inet_pton(AF_INET, text, bytes + 12) == 1)
        bits += 96;
    else
        inet_pton(AF_INET6, text, bytes);
    network->first = 0;
    for (unsigned i = 0; i < 16; i++)
        network->first = network->first << 8 | bytes[i];
    network->last = network->first | (bits == 128 ? 0 : ~(address_t)0 >> bits);
    return true;
}

static bool is_in(address_t address, const char *list)
{
    for (struct network each; next_network(&list, &each);)
        if (is_ipv4(address) == is_ipv4(each.first) && each.first <= address &&
            address <= each.last)
            return true;
    return false;
}

static address_t untranslate(address_t address)
{
    return is_in(address, NAT64) ? MAPPED | (uint32_t)address : address;
}

static bool model_names(const struct rule *rule, address_t address)
{
    address = untranslate(address);
    if (is_in(address, NEVER) || (is_in(address, RESERVED) && !is_in(address, SPECIAL)))
        return false;
    if (is_in(address, rule->networks))
        return true;
    if (is_in(address, SPECIAL))
        return false;
    return is_in(address, PRIVATE) ? rule->private : rule->internet;
}

static address_t addresses[600];
static unsigned address_count;

static void generate_addresses(void)
{
    const char *list =
        NEVER "," SPECIAL "," PRIVATE "," RESERVED "," NAT64 "," OWN "," NAMED "," INNER "," DHCP;
    for (struct network each; next_network(&list, &each);) {
        const address_t edges[] = {each.first - 1, each.first, each.last, each.last + 1};
        for (unsigned i = 0; i < COUNT(edges); i++) {
            addresses[address_count++] = edges[i];
            if (is_ipv4(edges[i]))
                addresses[address_count++] = (address_t)0x64ff9b << 96 | (uint32_t)edges[i];
        }
    }
}

static const uint8_t *bytes_of(address_t address)
{
    static uint8_t bytes[16];
    for (unsigned i = 16; i--; address >>= 8)
        bytes[i] = (uint8_t)address;
    return bytes;
}

static const char *text_of(address_t address)
{
    static char text[INET6_ADDRSTRLEN];
    return inet_ntop(AF_INET6, bytes_of(address), text, sizeof(text));
}

static address_t address_of(const uint8_t *bytes)
{
    address_t address = 0;
    for (unsigned i = 0; i < 16; i++)
        address = address << 8 | bytes[i];
    return address;
}

// ---- packets ----

enum { SYN = 2, ACK = 16, URG = 32, SIZE = 100, GUEST_PORT = 4000 };
enum oddity { PLAIN, OPTIONS, FRAGMENT, LATER_FRAGMENT, VLAN, OTHER_VERSION, CUT, DISGUISED };

static const struct shape {
    uint8_t protocol;
    uint16_t port; // or the type of an ICMP message
    uint8_t flags;
    enum oddity oddity; // IPv6 has an extension header for options and fragments
} shapes[] = {
    {IPPROTO_TCP, 80, SYN, PLAIN},    {IPPROTO_TCP, 80, ACK, PLAIN},
    {IPPROTO_TCP, 53, SYN, PLAIN},    {IPPROTO_TCP, 67, SYN, PLAIN},
    {IPPROTO_TCP, 547, SYN, PLAIN},   {IPPROTO_UDP, 80, 0, PLAIN},
    {IPPROTO_UDP, 53, 0, PLAIN},      {IPPROTO_UDP, 67, 0, PLAIN},
    {IPPROTO_UDP, 547, 0, PLAIN},     {IPPROTO_UDP, 53, 0, OPTIONS},
    {IPPROTO_UDP, 69, 0, PLAIN},      {IPPROTO_TCP, 80, SYN, OPTIONS},
    {IPPROTO_TCP, 80, SYN, FRAGMENT}, {IPPROTO_TCP, 80, ACK | URG, PLAIN},
    {IPPROTO_UDP, 67, 0, FRAGMENT},   {IPPROTO_UDP, 67, 0, LATER_FRAGMENT},
    {IPPROTO_UDP, 80, 0, VLAN},       {IPPROTO_UDP, 80, 0, OTHER_VERSION},
    {IPPROTO_UDP, 80, 0, CUT},        {IPPROTO_UDP, 80, 0, DISGUISED},
    {IPPROTO_SCTP, 53, 0, PLAIN},     {IPPROTO_SCTP, 135, 0, PLAIN},
    {IPPROTO_ICMPV6, 128, 0, PLAIN},  {IPPROTO_ICMPV6, 132, 0, PLAIN},
    {IPPROTO_ICMPV6, 133, 0, PLAIN},  {IPPROTO_ICMPV6, 136, 0, PLAIN},
    {IPPROTO_ICMPV6, 137, 0, PLAIN},  {IPPROTO_ICMPV6, 135, 0, OPTIONS},
};

static void put_u16(uint8_t *at, uint16_t value)
{
    at[0] = (uint8_t)(value >> 8);
    at[1] = (uint8_t)value;
}

// Return the length of the IP headers.
static size_t write_ipv4(uint8_t *ip, const struct shape *shape, address_t remote, bool from_guest)
{
    ip[0] = shape->oddity == OPTIONS ? 0x46 : 0x45;
    ip[6] = shape->oddity == FRAGMENT ? 0x20 : 0;
    ip[7] = shape->oddity == LATER_FRAGMENT;
    ip[3] = SIZE - ETH_HLEN;
    ip[9] = shape->protocol;
    memcpy(ip + (from_guest ? 16 : 12), bytes_of(remote) + 12, 4);
    return (ip[0] & 15) * 4U;
}

static size_t write_ipv6(uint8_t *ip, const struct shape *shape, address_t remote, bool from_guest)
{
    const bool is_extended = shape->oddity >= OPTIONS && shape->oddity <= LATER_FRAGMENT;
    ip[0] = 0x60;
    ip[5] = SIZE - ETH_HLEN - 40;
    ip[6] = is_extended ? IPPROTO_DSTOPTS : shape->protocol;
    memcpy(ip + (from_guest ? 24 : 8), bytes_of(remote), 16);
    return is_extended ? 48 : 40;
}

static struct user_relay_options options;
static struct user_relay *relay;
static struct user_stream guest, engine, helper, calls;

static void queue(struct user_stream *from, const struct shape *shape, address_t remote,
                  uint16_t guest_port)
{
    uint8_t frame[SIZE] = {0}, *ip = frame + ETH_HLEN;
    const bool from_guest = from == &guest, is_old = is_ipv4(remote) && shape->oddity != DISGUISED;
    uint8_t *inner = ip + (is_old ? write_ipv4 : write_ipv6)(ip, shape, remote, from_guest);
    put_u16(ip - 2, is_old ? ETH_P_IP : ETH_P_IPV6);
    put_u16(inner + (from_guest ? 0 : 2), guest_port);
    put_u16(inner + (from_guest ? 2 : 0), shape->port);
    inner[5] = 20; // the length of UDP
    inner[12] = 5 << 4;
    inner[13] = shape->flags;
    if (shape->protocol != IPPROTO_TCP && shape->protocol != IPPROTO_UDP)
        inner[0] = (uint8_t)shape->port;
    if (shape->oddity == VLAN)
        put_u16(ip - 2, ETH_P_8021Q);
    if (shape->oddity == OTHER_VERSION)
        ip[0] ^= 0x20;
    user_stream_put(from, frame, shape->oddity == CUT ? (size_t)(inner - frame - 1) : SIZE);
}

enum outcome { DROPPED, TO_ENGINE, TO_RESOLVER, TO_SOCKET };

static enum outcome model_decides(const struct rule *rule, const struct shape *shape, address_t to,
                                  bool may_reach)
{
    const bool resolves =
        strcmp(rule->text, "none") != 0 && shape->port == 53 && is_in(to, RESOLVER);
    if (shape->oddity != PLAIN && (shape->oddity != DISGUISED || is_ipv4(to)))
        return DROPPED;
    if (shape->protocol == IPPROTO_TCP)
        return may_reach || resolves ? TO_ENGINE : DROPPED;
    if (shape->protocol == IPPROTO_ICMPV6 && !is_ipv4(to) && shape->port == 128)
        return may_reach ? TO_SOCKET : DROPPED;
    if (shape->protocol == IPPROTO_ICMPV6 && !is_ipv4(to))
        return shape->port >= 133 && shape->port <= 136 ? TO_ENGINE : DROPPED;
    if (shape->protocol != IPPROTO_UDP)
        return DROPPED;
    if (shape->port == 67 && is_in(to, DHCP))
        return TO_ENGINE;
    if (resolves)
        return TO_RESOLVER;
    return may_reach ? TO_SOCKET : DROPPED;
}

// ---- the relay ----

static enum outcome outcome; // of the last turn

bool __wrap_host_addresses_have(struct host_addresses *host, const uint8_t *address);
bool __wrap_host_addresses_have(struct host_addresses *host, const uint8_t *address)
{
    return is_in(address_of(address), OWN);
}

void __wrap_user_dns_ask(struct user_relay *r, const struct user_ends *ends, const uint8_t *message,
                         size_t length);
void __wrap_user_dns_ask(struct user_relay *r, const struct user_ends *ends, const uint8_t *message,
                         size_t length)
{
    outcome = TO_RESOLVER;
}

int __wrap_user_socket_connect(const union socket_address *to, int protocol, uint16_t own_port);
int __wrap_user_socket_connect(const union socket_address *to, int protocol, uint16_t own_port)
{
    outcome = TO_SOCKET;
    return -EPERM;
}

static int connect_peer(struct user_stream *peer, int type)
{
    int ends[2];
    ck_assert_int_eq(socketpair(AF_UNIX, type, 0, ends), 0);
    user_stream_open(peer, ends[0], NET_FRAME_LIMIT);
    return ends[1];
}

static void start(const char *rule)
{
    options = (struct user_relay_options){.machine = connect_peer(&guest, SOCK_STREAM),
                                          .engine = connect_peer(&engine, SOCK_STREAM),
                                          .helper = connect_peer(&helper, SOCK_SEQPACKET)};
    ck_assert_int_eq(net_reach_parse(&options.reach, rule, NULL), 0);
    relay = user_relay_create(&options);
    relay->calls = connect_peer(&calls, SOCK_SEQPACKET);
}

// Lets the relay handle the queued frames, and sets `outcome`.
static void serve(void)
{
    size_t length;
    outcome = DROPPED;
    user_stream_flush(&guest);
    user_stream_flush(&engine);
    ck_assert(user_relay_serve(relay, false));
    user_stream_fill(&guest);
    while (user_stream_next(&guest, &length))
        continue;
    user_stream_fill(&engine);
    for (const uint8_t *frame; (frame = user_stream_next(&engine, &length));) {
        const struct user_frame f = user_frame_read(frame, length, true);
        ck_assert(f.protocol != IPPROTO_TCP || !(frame[f.header + 13] & URG));
        outcome = TO_ENGINE;
    }
}

static enum outcome outcome_of(const struct shape *shape, address_t to, uint16_t guest_port)
{
    queue(&guest, shape, to, guest_port);
    serve();
    return outcome;
}

// An engine that has fallen to its guest may ask for any connection.
static bool engine_gets_socket(address_t to, uint16_t port)
{
    struct user_call call = {.kind = USER_CALL_CONNECT, .ends.remote_port = port};
    memcpy(call.ends.remote, bytes_of(to), NET_ADDRESS_SIZE);
    ck_assert_int_eq(send(calls.fd, &call, sizeof(call), 0), sizeof(call));
    serve();
    ck_assert_int_eq(recv(calls.fd, &call, sizeof(call), 0), sizeof(call));
    return outcome == TO_SOCKET;
}

START_TEST(packets_go_where_the_model_says)
{
    const struct rule *rule = &rules[_i];
    start(rule->text);
    for (unsigned a = 0; a < address_count; a++) {
        const address_t to = addresses[a];
        const bool may_reach = model_names(rule, to) && !is_in(to, INNER) &&
                               (rule->host || !is_in(untranslate(to), OWN));
        for (unsigned s = 0; s < COUNT(shapes); s++)
            if (outcome_of(&shapes[s], to, GUEST_PORT) !=
                model_decides(rule, &shapes[s], to, may_reach))
                ck_abort_msg("allow=%s: shape %u to %s has the outcome %d", rule->text, s,
                             text_of(to), outcome);
        ck_assert_int_eq(engine_gets_socket(to, 80), may_reach);
    }
}
END_TEST

static bool passes(struct shape shape, address_t to, uint16_t guest_port)
{
    return outcome_of(&shape, to, guest_port) == TO_ENGINE;
}

// So many neighbours of the flow are tried that some have its place in the hash table.
START_TEST(an_incoming_packet_allows_only_its_answers)
{
    const uint8_t protocol = IPPROTO_TCP;
    const address_t client = _i ? MAPPED | 0x7f000001 : (address_t)0xfe80 << 112;
    const struct shape answer = {protocol, 80, SYN | ACK, PLAIN};
    start("none");
    ck_assert(!passes(answer, client, GUEST_PORT));
    queue(&engine, &(struct shape){protocol, 80, SYN, PLAIN}, client, GUEST_PORT);
    serve();
    ck_assert(passes(answer, client, GUEST_PORT));
    for (uint16_t i = 1; i < 200; i++) {
        ck_assert(!passes(answer, client + i, GUEST_PORT));
        ck_assert(!passes(answer, client, GUEST_PORT + i));
        ck_assert(!passes((struct shape){protocol, 80 + i, ACK, PLAIN}, client, GUEST_PORT));
    }
    ck_assert_int_eq(outcome_of(&(struct shape){IPPROTO_UDP, 80, 0, PLAIN}, client, GUEST_PORT),
                     DROPPED);
    ck_assert(!engine_gets_socket(client, 80));
    ck_assert(!passes((struct shape){protocol, 80, ACK, FRAGMENT}, client, GUEST_PORT));
    ck_assert(!passes((struct shape){IPPROTO_TCP, 80, SYN, PLAIN}, client, GUEST_PORT));
    for (size_t i = 0; i < relay->flows.count; i++)
        relay->flows.entries[i].seconds -= USER_FLOW_UDP_SECONDS;
    ck_assert(passes(answer, client, GUEST_PORT));
}
END_TEST

START_TEST(only_arp_needs_no_address)
{
    static const uint16_t types[] = {ETH_P_ARP, ETH_P_RARP, ETH_P_8021AD, ETH_P_PPP_SES, ETH_P_IP};
    start("internet,private,host");
    for (unsigned i = 0; i < COUNT(types); i++) {
        // As an IP packet, this has an impossibly short header.
        uint8_t frame[SIZE] = {[ETH_HLEN] = 0x44, [ETH_HLEN + 16] = 8};
        put_u16(frame + ETH_HLEN - 2, types[i]);
        user_stream_put(&guest, frame, SIZE);
        serve();
        ck_assert_int_eq(outcome, i < 2 ? TO_ENGINE : DROPPED);
    }
}
END_TEST

// After a migration, the relay also follows the connections that the guest opens.
START_TEST(a_refused_connection_opens_no_way)
{
    const address_t metadata = MAPPED | 0xa9fea9fe;
    start("internet");
    relay->has_former_hosts = true;
    ck_assert(!passes((struct shape){IPPROTO_TCP, 80, SYN, PLAIN}, metadata, GUEST_PORT));
    ck_assert(!passes((struct shape){IPPROTO_TCP, 80, SYN | ACK, PLAIN}, metadata, GUEST_PORT));
}
END_TEST

START_TEST(a_rule_has_a_limited_number_of_networks)
{
    struct net_reach reach;
    char list[1024] = "none";
    for (unsigned i = 0; i <= NET_REACH_RANGES; i++)
        ck_assert_int_eq(net_reach_parse(&reach, strcat(list, ",8.8.8.8"), NULL),
                         i < NET_REACH_RANGES ? 0 : -E2BIG);
}
END_TEST

// ---- the same rule in other places ----

struct first_match {
    address_t address;
    bool is_found, is_allowed;
};

static void match_range(void *opaque, const struct net_range *range, bool is_allowed)
{
    struct first_match *match = opaque;
    ck_assert(net_address_is_ipv4(range->address) && range->bits >= 96);
    if (!match->is_found &&
        (address_of(range->address) ^ match->address) >> (128 - range->bits) == 0)
        *match = (struct first_match){.is_found = true, .is_allowed = is_allowed};
}

// No kernel forwards packets to the addresses of NEVER.
START_TEST(the_filter_of_a_tenants_network_has_the_same_rule)
{
    struct net_reach reach;
    ck_assert_int_eq(net_reach_parse(&reach, rules[_i].text, NULL), 0);
    for (unsigned a = 0; a < address_count; a++) {
        struct first_match match = {.address = addresses[a]};
        if (!is_ipv4(addresses[a]) || is_in(addresses[a], NEVER))
            continue;
        net_reach_visit_ipv4(&reach, match_range, &match);
        ck_assert_msg(match.is_allowed == model_names(&rules[_i], addresses[a]), "%s",
                      text_of(addresses[a]));
    }
}
END_TEST

START_TEST(only_an_exact_address_opens_a_cluster_port)
{
    static const char *const lists[] = {"", "host,0.0.0.0/0,::/0", "10.5.0.2/31,fd05::2/127",
                                        "10.5.0.2,fd05::2"};
    const bool is_named = _i == 3;
    const char *hosts = "10.5.0.2/32,fd05::2/128,64:ff9b::10.5.0.2/128";
    start(lists[_i]);
    json_auto_t *ports = json_pack("{s:b, s:b}", "tcp 7100-7163", true, "udp 7164-7164", true);
    relay->closed = json_pack("{s:O, s:O}", "10.5.0.2", ports, "fd05::2", ports);
    for (struct network each; next_network(&hosts, &each);) {
        ck_assert_int_eq(engine_gets_socket(each.last, 7100), is_named);
        ck_assert_int_eq(engine_gets_socket(each.last, 7163), is_named);
        ck_assert(engine_gets_socket(each.last, 7099) && engine_gets_socket(each.last, 7164));
        ck_assert_int_eq(engine_gets_socket(each.last + 1, 7100), !is_named);
    }
}
END_TEST

START_TEST(a_usual_rule_opens_no_special_address)
{
    const char *list = SPECIAL "," NAT64;
    for (struct network each; next_network(&list, &each);) {
        for (unsigned bits = 0; bits <= (is_ipv4(each.last) ? 32 : 128); bits++) {
            char address[INET6_ADDRSTRLEN], rule[128];
            snprintf(rule, sizeof(rule), "3000::/8,%s/%u",
                     net_address_format(bytes_of(each.last), address), bits);
            ck_assert_int_eq(net_reach_parse(&(struct net_reach){0}, rule, NULL), 0);
            ck_assert_msg(!net_reach_is_usual(rule), "%s", rule);
        }
    }
}
END_TEST

static void tear_down(void)
{
    if (!relay)
        return;
    user_relay_free(relay);
    user_stream_close(&guest);
    user_stream_close(&engine);
    user_stream_close(&helper);
    user_stream_close(&calls);
}

int main(void)
{
    Suite *suite = suite_create("the filter of --net user");
    TCase *tests = tcase_create("filter");
    generate_addresses();
    tcase_add_checked_fixture(tests, NULL, tear_down);
    tcase_add_loop_test(tests, packets_go_where_the_model_says, 0, COUNT(rules));
    tcase_add_loop_test(tests, an_incoming_packet_allows_only_its_answers, 0, 2);
    tcase_add_loop_test(tests, the_filter_of_a_tenants_network_has_the_same_rule, 0, COUNT(rules));
    tcase_add_loop_test(tests, only_an_exact_address_opens_a_cluster_port, 0, 4);
    tcase_add_test(tests, a_usual_rule_opens_no_special_address);
    tcase_add_test(tests, only_arp_needs_no_address);
    tcase_add_test(tests, a_refused_connection_opens_no_way);
    tcase_add_test(tests, a_rule_has_a_limited_number_of_networks);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
