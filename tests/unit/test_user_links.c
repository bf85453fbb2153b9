// One relay, with the test as its guest, its engine, and the relay of another host, which may lie.
// tests/machine/migrate/forwarding.sh has real migrations.
#include <check.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "devices/net/net_backend.h"
#include "devices/net/user/user_relay_internal.h"
#include "tests/unit/run_suite.h"

enum { OTHER = 77, SYN = 2, RST = 4, ACK = 16, DATAGRAM = 0, SIZE = 54, FLAGS = 47 };

static struct user_relay_options options;
static struct user_relay *relay;
static struct user_stream guest, engine, helper;
static struct user_link other;

static unsigned datagrams_sent; // from this host

int __real_user_socket_connect(const union socket_address *to, int protocol, uint16_t own_port);
int __wrap_user_socket_connect(const union socket_address *to, int protocol, uint16_t own_port);
int __wrap_user_socket_connect(const union socket_address *to, int protocol, uint16_t own_port)
{
    datagrams_sent += protocol == IPPROTO_UDP;
    return protocol == IPPROTO_UDP ? -EPERM : __real_user_socket_connect(to, protocol, own_port);
}

static int connect_peer(struct user_stream *peer, int type)
{
    int ends[2];
    ck_assert_int_eq(socketpair(AF_UNIX, type, 0, ends), 0);
    user_stream_open(peer, ends[0], NET_FRAME_LIMIT);
    return ends[1];
}

static void serve(void)
{
    user_stream_flush(&guest);
    user_stream_flush(&engine);
    user_stream_flush(&other.stream);
    ck_assert(user_relay_serve(relay, false));
}

static void tell(enum user_link_type type, uint64_t origin, const void *contents, size_t length)
{
    user_link_send(&other, type, origin, contents, length);
    serve();
}

static void start(const char *rule, enum user_link_role role)
{
    options = (struct user_relay_options){.machine = connect_peer(&guest, SOCK_STREAM),
                                          .engine = connect_peer(&engine, SOCK_STREAM),
                                          .helper = connect_peer(&helper, SOCK_SEQPACKET)};
    ck_assert_int_eq(net_reach_parse(&options.reach, rule, NULL), 0);
    relay = user_relay_create(&options);
    user_links_add(relay, role, connect_peer(&other.stream, SOCK_STREAM));
    tell(USER_LINK_ROUTE, OTHER, "", 1);
}

// Between port `port` of the guest and port 80 of 203.0.113.5.
static const uint8_t *packet(bool from_guest, uint8_t port, uint8_t flags)
{
    static uint8_t frame[SIZE];
    memcpy(frame,
           (uint8_t[SIZE]){
               [12] = 8, [14] = 0x45, [17] = 40, [45] = 99, [46] = 5 << 4, [FLAGS] = flags},
           SIZE);
    frame[23] = flags == DATAGRAM ? IPPROTO_UDP : IPPROTO_TCP;
    frame[39] = flags == DATAGRAM ? 20 : 0; // its length
    memcpy(frame + (from_guest ? 30 : 26), (uint8_t[]){203, 0, 113, 5}, 4);
    frame[from_guest ? 35 : 37] = port;
    frame[from_guest ? 37 : 35] = 80;
    return frame;
}

static void send_from(struct user_stream *peer, uint8_t port, uint8_t flags)
{
    user_stream_put(peer, packet(peer == &guest, port, flags), SIZE);
    serve();
}

static const uint8_t *receive(struct user_stream *peer)
{
    size_t length;
    user_stream_fill(peer);
    return user_stream_next(peer, &length);
}

START_TEST(a_later_host_only_continues_flows)
{
    start("internet", USER_LINK_UP);
    send_from(&engine, 1, SYN);
    tell(USER_LINK_FRAME, relay->id, packet(true, 1, SYN), SIZE);
    tell(USER_LINK_FRAME, relay->id, packet(true, 2, ACK), SIZE);
    tell(USER_LINK_FRAME, relay->id, packet(true, 1, DATAGRAM), SIZE);
    ck_assert(!receive(&engine) && !datagrams_sent);
    tell(USER_LINK_FRAME, relay->id, packet(true, 1, SYN | ACK), SIZE);
    ck_assert(receive(&engine));
}
END_TEST

// An engine that has fallen to its guest can claim any flow, but has no socket for it.
START_TEST(the_engine_opens_no_way_for_datagrams)
{
    start("none", USER_LINK_UP);
    send_from(&engine, 1, DATAGRAM);
    tell(USER_LINK_FRAME, relay->id, packet(true, 1, DATAGRAM), SIZE);
    send_from(&guest, 1, DATAGRAM);
    ck_assert_uint_eq(datagrams_sent, 0);
}
END_TEST

START_TEST(an_invitation_leads_only_where_the_guest_may_go)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    ck_assert(bind(listener, (struct sockaddr *)&address, sizeof(address)) == 0 &&
              listen(listener, 1) == 0);
    getsockname(listener, (struct sockaddr *)&address, &(socklen_t){sizeof(address)});
    const uint16_t port = ntohs(address.sin_port);
    const uint8_t invitation[50] = {[10] = 255, 255, 127, 0, 0, 1, port & 255, port >> 8};
    start("internet,private,host", USER_LINK_UP);
    tell(USER_LINK_INVITE, relay->id, invitation, sizeof(invitation));
    ck_assert(!user_links_find(&relay->links, USER_LINK_DIRECT));
}
END_TEST

START_TEST(a_former_host_gets_only_its_own_connections)
{
    start("internet", USER_LINK_DOWN);
    tell(USER_LINK_FRAME, OTHER, packet(false, 1, ACK), SIZE);
    ck_assert(receive(&guest));
    send_from(&guest, 1, ACK);
    ck_assert(receive(&other.stream) && !receive(&engine));
    send_from(&guest, 1, SYN);
    ck_assert(receive(&engine));
    tell(USER_LINK_FRAME, OTHER, packet(false, 1, SYN | ACK), SIZE);
    tell(USER_LINK_FRAME, OTHER, packet(false, 68, DATAGRAM), SIZE);
    tell(USER_LINK_FRAME, OTHER, (uint8_t[SIZE]){[12] = 8, 6}, SIZE);
    ck_assert(!receive(&guest));
    send_from(&guest, 1, ACK);
    ck_assert(receive(&engine) && !receive(&other.stream));
}
END_TEST

START_TEST(a_former_host_opens_no_way_through_this_one)
{
    start("none", USER_LINK_FROM_SOURCE);
    tell(USER_LINK_FRAME, _i ? relay->id : OTHER, packet(false, 1, DATAGRAM), SIZE);
    user_stream_close(&other.stream);
    serve();
    send_from(&guest, 1, DATAGRAM);
    ck_assert_uint_eq(datagrams_sent, 0);
}
END_TEST

START_TEST(connections_of_a_lost_host_are_reset)
{
    start("internet", USER_LINK_DOWN);
    tell(USER_LINK_FRAME, OTHER, packet(false, 1, ACK), SIZE);
    tell(USER_LINK_FRAME, OTHER, packet(false, 1, DATAGRAM), SIZE);
    ck_assert(receive(&guest) && receive(&guest));
    user_stream_close(&other.stream);
    serve();
    send_from(&guest, 1, ACK);
    const uint8_t *reset = receive(&guest);
    ck_assert(reset && reset[FLAGS] & RST && reset[41] == 99 && !receive(&engine));
    send_from(&guest, 1, DATAGRAM);
    ck_assert_uint_eq(datagrams_sent, 1);
}
END_TEST

START_TEST(a_host_that_reads_nothing_delays_nothing)
{
    static uint8_t large[60000];
    start("internet", USER_LINK_DOWN);
    tell(USER_LINK_FRAME, OTHER, packet(false, 1, ACK), SIZE);
    memcpy(large, packet(true, 1, ACK), SIZE);
    for (size_t sent = 0; sent < 2 * USER_STREAM_QUEUE_LIMIT; sent += sizeof(large)) {
        user_stream_put(&guest, large, sizeof(large));
        serve();
    }
    send_from(&guest, 2, SYN);
    ck_assert(receive(&engine) && user_links_route(&relay->links, OTHER));
}
END_TEST

// Reads what the relay has sent, and returns its marks. Counts the frames of each port.
static unsigned take_window(unsigned counts[4])
{
    unsigned frames = 0;
    for (const uint8_t *message; (message = receive(&other.stream));) {
        if (message[0] == USER_LINK_MARK)
            user_link_send(&other, USER_LINK_MARK_SEEN, 0, message + USER_LINK_HEADER,
                           USER_WINDOW_MARK_SIZE);
        if (message[0] != USER_LINK_FRAME)
            continue;
        counts[message[USER_LINK_HEADER + 37]]++;
        frames++;
    }
    serve();
    return frames;
}

START_TEST(a_slow_link_is_shared_and_carries_no_repetitions)
{
    enum { DATA = 1000, SEGMENTS = 1000 };
    uint8_t segment[SIZE + DATA] = {0};
    unsigned counts[4] = {0};
    start("internet", USER_LINK_UP);
    memcpy(segment, packet(false, 1, ACK), SIZE);
    memcpy(segment + 16, &(uint16_t){htons(40 + DATA)}, 2);
    for (unsigned i = 0; i < 3 * SEGMENTS; i++) { // the engine sends its window three times
        const uint32_t sequence = htonl((i % SEGMENTS - SEGMENTS / 2) * DATA);
        memcpy(segment + 38, &sequence, sizeof(sequence));
        user_stream_put(&engine, segment, sizeof(segment));
        serve();
    }
    send_from(&engine, 2, ACK);
    while (!counts[2])
        take_window(counts);
    ck_assert_uint_lt(counts[1], SEGMENTS / 4);
    while (take_window(counts) || user_link_queued(user_links_find(&relay->links, USER_LINK_UP)))
        continue;
    ck_assert_uint_eq(counts[1], SEGMENTS);
}
END_TEST

START_TEST(the_relay_learns_the_addresses_of_a_silent_guest)
{
    const struct user_guest sent = {{2, 3}, {192, 168, 1, 9}, {{0xfd, 1}, {0xfe, 0x80, 7}}};
    start("none", USER_LINK_FROM_SOURCE);
    tell(USER_LINK_GUEST, OTHER, &sent, sizeof(sent));
    ck_assert_mem_eq(&relay->guest, &sent, sizeof(sent));
}
END_TEST

START_TEST(a_link_needs_the_key_and_hides_the_frames)
{
    const uint8_t keys[2][USER_STREAM_KEY_SIZE] = {{1}, {2}};
    char wire[4096];
    bool has_arrived = false;
    user_stream_open(&engine, connect_peer(&guest, SOCK_STREAM), NET_FRAME_LIMIT);
    user_stream_secure(&engine, keys[0], true);
    user_stream_secure(&guest, keys[_i], false);
    user_stream_put(&guest, "plain text", 10);
    for (unsigned turn = 0; turn < 5; turn++) {
        user_stream_flush(&guest);
        ssize_t n = recv(engine.fd, wire, sizeof(wire), MSG_PEEK);
        ck_assert(n < 0 || !memmem(wire, (size_t)n, "plain text", 10));
        has_arrived |= receive(&engine) != NULL;
    }
    ck_assert(has_arrived == !_i && engine.is_broken == _i);
}
END_TEST

START_TEST(idle_connections_outlast_a_flood)
{
    enum { OPEN = 10000 };
    struct user_flows flows;
    unsigned found = 0;
    ck_assert(user_flows_init(&flows, 1));
    for (unsigned i = 0; i < 200000; i++)
        user_flows_add(&flows,
                       &(struct user_frame){.protocol = i < OPEN ? IPPROTO_TCP : IPPROTO_UDP,
                                            .ends.remote_port = (uint16_t)i,
                                            .ends.guest_port = i >> 16},
                       i < OPEN ? 1 : 1000);
    for (unsigned i = 0; i < OPEN; i++)
        found += !!user_flows_find(
            &flows, &(struct user_frame){.protocol = IPPROTO_TCP, .ends.remote_port = i});
    ck_assert_uint_eq(found, OPEN);
    free(flows.entries);
}
END_TEST

static void stop(void)
{
    if (relay)
        user_relay_free(relay);
    relay = NULL;
    datagrams_sent = 0;
    struct user_stream *all[] = {&guest, &engine, &helper, &other.stream};
    for (unsigned i = 0; i < 4; i++)
        if (all[i]->in)
            user_stream_close(all[i]);
}

int main(void)
{
    Suite *suite = suite_create("user_links");
    TCase *tests = tcase_create("user_links");
    tcase_set_timeout(tests, 120);
    tcase_add_checked_fixture(tests, NULL, stop);
    tcase_add_test(tests, a_later_host_only_continues_flows);
    tcase_add_test(tests, the_engine_opens_no_way_for_datagrams);
    tcase_add_test(tests, an_invitation_leads_only_where_the_guest_may_go);
    tcase_add_test(tests, a_former_host_gets_only_its_own_connections);
    tcase_add_loop_test(tests, a_former_host_opens_no_way_through_this_one, 0, 2);
    tcase_add_test(tests, connections_of_a_lost_host_are_reset);
    tcase_add_test(tests, a_host_that_reads_nothing_delays_nothing);
    tcase_add_test(tests, a_slow_link_is_shared_and_carries_no_repetitions);
    tcase_add_test(tests, the_relay_learns_the_addresses_of_a_silent_guest);
    tcase_add_loop_test(tests, a_link_needs_the_key_and_hides_the_frames, 0, 2);
    tcase_add_test(tests, idle_connections_outlast_a_flood);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
