// A hostile guest and hostile peers against the relay and the real, confined engine. Neither may
// end, and the relay may connect only where the rule `internet` allows.
//
// The input is a list of steps: u8 kind, u8 length, bytes. The fuzzer receives coverage from the
// relay and the engine, but not from inside libslirp, so most kinds produce packets with valid
// checksums and nearly valid sequence numbers. The connection limit is lowered so that a single
// CROWD step can reach it.
#include <assert.h>
#include <errno.h>
#include <glob.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/wait.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/retry.h"
#include "devices/net/net_backend.h"
#include "devices/net/user/user_engine.h"
#include "devices/net/user/user_relay_internal.h"

enum step {
    FRAME,
    PACKET,
    OPEN,
    SEGMENT,
    DATAGRAM,
    DHCP,
    PEER_SENDS,
    PEER_ENDS,
    CLIENT,
    CROWD,
    STEPS
};
enum {
    FLOWS = 8,
    PEERS = 8,
    ETHERNET = 14,
    FIN = 1,
    SYN = 2,
    ACK = 16,
    PUBLISHED = 80,
    DATA_LIMIT = 4000
};

// This allows 48 connections. libslirp only frees its buffers once it has more than 30, so a much
// lower limit would hide memory errors.
enum { ENGINE_DESCRIPTORS = 80, CROWD_LIMIT = 128 };

// The destination ports of a CROWD step, which decide what becomes of each connection.
enum { CONNECTING = 1000, ESTABLISHED, GUEST_CLOSES, PEER_CLOSES, NO_PORT, NO_ROUTE, CROWD_END };

// The coverage counters that the compiler adds to this program.
static uint8_t *counters;
static size_t counters_size;
static uint8_t *engine_counters; // shared with the engine's process, which fills them as it exits

static int crowd[CROWD_LIMIT]; // the peers of CROWD steps
static unsigned crowd_count, crowd_attempts;
static struct user_relay *relay;
static struct user_stream guest;
static int peers[PEERS]; // the other ends of the relay's sockets
static unsigned peer_count;
static union socket_address published;

// The guest's connections, with the numbers that the engine has sent last. Clients use the last
// one.
static struct flow {
    struct user_ends ends;
    uint32_t sequence, acknowledged;
} flows[FLOWS];

static void keep_crowd_peer(const int ends[2], uint16_t port)
{
    static const uint8_t filler[1 << 16];
    crowd[crowd_count++] = ends[0];
    if (port == PEER_CLOSES)
        shutdown(ends[0], SHUT_WR);
    if (port != CONNECTING)
        return;
    // To libslirp, a socket is connecting until it becomes writable.
    send(ends[1], filler, sizeof(filler), 0);
}

static void keep_peer(int fd)
{
    cleanup_close(&peers[peer_count % PEERS]);
    peers[peer_count++ % PEERS] = fd;
}

int __wrap_user_socket_connect(const union socket_address *to, int protocol, uint16_t own_port);
int __wrap_user_socket_connect(const union socket_address *to, int protocol, uint16_t own_port)
{
    uint8_t address[NET_ADDRESS_SIZE];
    int ends[2];
    const uint16_t port = user_address_read(to, address);
    const bool is_resolver = port == 53 && user_address_equals(address, USER_IPV4(127, 0, 0, 1));
    assert(is_resolver || net_reach_allows(&(struct net_reach){.internet = true}, address));
    if (port == NO_PORT || port == NO_ROUTE)
        return port == NO_PORT ? -EADDRINUSE : -EHOSTUNREACH;
    const int type = protocol == IPPROTO_TCP ? SOCK_STREAM : SOCK_DGRAM;
    if (socketpair(AF_UNIX, type | SOCK_NONBLOCK, 0, ends) != 0)
        return -errno;
    // With the smallest buffer, a few segments are enough to stall a connection.
    setsockopt(ends[1], SOL_SOCKET, SO_SNDBUF, &(int){1}, sizeof(int));
    if (port >= CONNECTING && port < CROWD_END && crowd_count < CROWD_LIMIT)
        keep_crowd_peer(ends, port);
    else
        keep_peer(ends[0]);
    return ends[1];
}

static void put_checksum(uint8_t *at, uint32_t sum, const uint8_t *bytes, size_t length)
{
    at[0] = at[1] = 0;
    for (size_t i = 0; i < length; i++)
        sum += i % 2 ? bytes[i] : (uint32_t)bytes[i] << 8;
    while (sum >> 16)
        sum = (sum >> 16) + (sum & 0xffff);
    memcpy(at, &(uint16_t){htons((uint16_t)~sum)}, 2);
}

// Sends `contents` in an IP packet, after it has corrected their checksum.
static void send_packet(const struct user_ends *ends, uint8_t protocol, const uint8_t *contents,
                        size_t length)
{
    uint8_t frame[USER_FRAME_SMALL + DATA_LIMIT] = {0}, *ip = frame + ETHERNET;
    const bool is_ipv4 = net_address_is_ipv4(ends->remote);
    const size_t header = is_ipv4 ? 20 : 40, addresses = is_ipv4 ? 8 : 32;
    const size_t checksum_at = protocol == IPPROTO_TCP ? 16 : 2 + 4 * (protocol == IPPROTO_UDP);
    user_frame_write_segment(ends, 0, 0, 0, true, frame); // for its headers
    ip[is_ipv4 ? 9 : 6] = protocol;
    memcpy(ip + (is_ipv4 ? 2 : 4), &(uint16_t){htons((uint16_t)(length + (is_ipv4 ? header : 0)))},
           2);
    if (is_ipv4)
        put_checksum(ip + 10, 0, ip, header);
    memcpy(ip + header, contents, length);
    put_checksum(ip + header + checksum_at, (uint32_t)length + protocol, ip + header - addresses,
                 addresses + length);
    user_stream_put(&guest, frame, ETHERNET + header + length);
}

static void put_ports(const struct user_ends *ends, uint8_t *contents)
{
    memcpy(contents, (uint16_t[]){htons(ends->guest_port), htons(ends->remote_port)}, 4);
}

// The bytes are: the flags, errors of both numbers, the window, the lengths of options and of
// further data, and then the options and the data.
static void send_segment(const struct flow *flow, const uint8_t *bytes, size_t length)
{
    enum { FIELDS = 6 };
    uint8_t tcp[DATA_LIMIT] = {0};
    if (length < FIELDS)
        return;
    const uint32_t numbers[] = {htonl(flow->acknowledged + (uint32_t)(int8_t)bytes[1]),
                                htonl(flow->sequence + (uint32_t)(int8_t)bytes[2])};
    put_ports(&flow->ends, tcp);
    memcpy(tcp + 4, numbers, sizeof(numbers));
    tcp[12] = (uint8_t)((5 + bytes[4] % 11) << 4);
    tcp[13] = bytes[0] ^ ACK;
    tcp[14] = (uint8_t)~bytes[3];
    tcp[19] = bytes[3]; // the urgent pointer
    memcpy(tcp + 20, bytes + FIELDS, length - FIELDS);
    send_packet(&flow->ends, IPPROTO_TCP, tcp, 20 + length - FIELDS + bytes[5] * 12U);
}

// `skipped` zeroes come before the bytes.
static void send_datagram(const struct user_ends *ends, size_t skipped, const uint8_t *bytes,
                          size_t length)
{
    static const uint8_t request[] = {1, 1, 6, [236] = 0x63, 0x82, 0x53, 0x63};
    uint8_t udp[DATA_LIMIT] = {0};
    const size_t size = 8 + skipped + length;
    put_ports(ends, udp);
    memcpy(udp + 4, &(uint16_t){htons((uint16_t)size)}, 2);
    memcpy(udp + 8, request, skipped);
    memcpy(udp + 8 + skipped, bytes, length);
    send_packet(ends, IPPROTO_UDP, udp, size);
}

static void connect_client(void)
{
    const int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &(struct linger){.l_onoff = 1}, sizeof(struct linger));
    (void)!connect(fd, &published.any, sizeof(published.ipv4));
    keep_peer(fd);
}

// Opens one connection for each byte.
static void open_crowd(struct flow flow, const uint8_t *bytes, size_t length)
{
    for (size_t i = 0; i < length && crowd_attempts < CROWD_LIMIT; i++) {
        flow.ends.guest_port = (uint16_t)(5000 + crowd_attempts++);
        flow.ends.remote_port = CONNECTING + bytes[i] % (CROWD_END - CONNECTING);
        send_segment(&flow, (const uint8_t[6]){SYN | ACK}, 6);
    }
}

static void complete_crowd_handshake(const struct user_frame *f)
{
    const struct flow flow = {f->ends, f->sequence + 1, f->acknowledged};
    const uint16_t port = f->ends.remote_port;
    if (f->synchronizes && port >= ESTABLISHED && port <= PEER_CLOSES)
        send_segment(&flow, (const uint8_t[6]){port == GUEST_CLOSES ? FIN : 0}, 6);
}

static void take_step(uint8_t kind, const uint8_t *bytes, size_t length)
{
    const unsigned index = kind / STEPS % FLOWS;
    const struct flow *flow = &flows[index];
    struct user_ends ends = flow->ends;
    switch (kind % STEPS) {
    case FRAME:
        user_stream_put(&guest, bytes, length);
        break;
    case PACKET:
        if (length)
            send_packet(&ends, bytes[0], bytes + 1, length - 1);
        break;
    case OPEN:
        send_segment(flow, (const uint8_t[6]){SYN | ACK}, 6);
        break;
    case SEGMENT:
        send_segment(flow, bytes, length);
        break;
    case DATAGRAM:
        send_datagram(&ends, 0, bytes, length);
        break;
    case DHCP:
        ends = (struct user_ends){.remote_port = USER_DHCP_SERVER, .guest_port = USER_DHCP_CLIENT};
        memcpy(ends.remote, USER_GATEWAY_IPV4, NET_ADDRESS_SIZE);
        send_datagram(&ends, 240, bytes, length);
        break;
    case PEER_SENDS:
        send(peers[index], bytes, length, MSG_NOSIGNAL);
        break;
    case PEER_ENDS:
        cleanup_close(&peers[index]);
        peers[index] = -1;
        break;
    case CROWD:
        open_crowd(*flow, bytes, length);
        break;
    default:
        connect_client();
    }
}

static void follow_numbers(const struct user_frame *f)
{
    if (f->opens)
        flows[FLOWS - 1].ends = f->ends;
    for (struct flow *flow = flows; flow < flows + FLOWS && f->protocol == IPPROTO_TCP; flow++) {
        if (memcmp(&flow->ends, &f->ends, sizeof(f->ends)) == 0) {
            flow->sequence = f->sequence + f->data_length + f->synchronizes + f->finishes;
            flow->acknowledged = f->acknowledged;
        }
    }
}

// The engine answers an ARP request after it has handled all frames before.
static void serve_until_idle(void)
{
    static const uint8_t request[42] = {[12] = 8, 6, 0,         1,         8,  0,  6, 4,
                                        0,        1, [28] = 10, [38] = 11, 22, 33, 44};
    size_t length;
    user_stream_put(&guest, request, sizeof(request));
    user_stream_flush(&guest);
    for (bool is_answered = false; !is_answered;) {
        const bool runs = user_relay_serve(relay, true);
        assert(runs);
        user_stream_fill(&guest);
        for (const uint8_t *frame; (frame = user_stream_next(&guest, &length));) {
            const struct user_frame f = user_frame_read(frame, length, false);
            follow_numbers(&f);
            complete_crowd_handshake(&f);
            is_answered |= !f.header && length >= 42 && memcmp(frame + 28, request + 38, 4) == 0;
        }
    }
}

static void begin_flows(void)
{
    const uint8_t *remotes[FLOWS] = {
        USER_IPV4(203, 0, 113, 5),
        USER_IPV4(203, 0, 113, 5),
        (const uint8_t[NET_ADDRESS_SIZE]){0x20, 1, 0xd, 0xb8, [15] = 1},
        USER_DNS_IPV4,
        USER_DNS_IPV6,
        USER_GATEWAY_IPV4,
        USER_GATEWAY_IPV6,
        USER_IPV4(127, 0, 0, 1)};
    for (unsigned i = 0; i < FLOWS; i++) {
        flows[i] = (struct flow){.ends = {.remote_port = i == 3 || i == 4 ? 53 : 69,
                                          .guest_port = (uint16_t)(4000 + i)}};
        memcpy(flows[i].ends.remote, remotes[i], NET_ADDRESS_SIZE);
        memcpy(flows[i].ends.guest,
               net_address_is_ipv4(remotes[i]) ? USER_GUEST_IPV4 : USER_IPV6(2, 0x15),
               NET_ADDRESS_SIZE);
        peers[i] = -1;
    }
    peer_count = crowd_attempts = 0;
}

static int listen_for_clients(void)
{
    const int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    published = user_address_make(USER_IPV4(127, 0, 0, 1), 0);
    if (bind(fd, &published.any, sizeof(published.ipv4)) == 0 && listen(fd, 64) == 0)
        getsockname(fd, &published.any, &(socklen_t){sizeof(published)});
    return fd;
}

void __real___sanitizer_cov_8bit_counters_init(uint8_t *start, uint8_t *end);
void __wrap___sanitizer_cov_8bit_counters_init(uint8_t *start, uint8_t *end);
void __wrap___sanitizer_cov_8bit_counters_init(uint8_t *start, uint8_t *end)
{
    counters = start;
    counters_size = (size_t)(end - start);
    __real___sanitizer_cov_8bit_counters_init(start, end);
}

// Instrumenting this loop would slow down every input.
__attribute__((no_sanitize("coverage", "address", "undefined"))) static void
merge_counters(uint8_t *to, const uint8_t *from)
{
    for (size_t i = 0; i < counters_size; i++)
        to[i] = MAX(to[i], from[i]);
}

static int run_engine(int frames, int calls)
{
    signal(SIGPIPE, SIG_IGN); // as in every helper process
    setrlimit(RLIMIT_NOFILE, &(struct rlimit){ENGINE_DESCRIPTORS, ENGINE_DESCRIPTORS});
    const int r = user_engine_run(&(struct user_engine_options){frames, calls, "a.example"}, NULL);
    merge_counters(engine_counters, counters);
    return -r;
}

static bool has_sleeping_thread(void)
{
    glob_t threads = {0};
    char call[32];
    bool found = false;
    glob("/proc/self/task/*/syscall", 0, NULL, &threads);
    for (size_t i = 0; i < threads.gl_pathc; i++) {
        bounded_read_line(threads.gl_pathv[i], call, sizeof(call));
        found |= strtol(call, NULL, 10) == SYS_clock_nanosleep;
    }
    globfree(&threads);
    return found;
}

// libFuzzer's memory monitor allocates while its thread starts. An engine forked at that moment
// would inherit a locked allocator and hang.
static void await_monitor_thread(void)
{
    static bool has_waited;
    struct retry retry = retry_begin(10000, 1);
    while (!has_waited && !has_sleeping_thread() && retry_pause(&retry))
        continue;
    has_waited = true;
}

// Each input has a new engine, so that it is reproducible. Returns the engine's process.
static pid_t start_engine(int *frames, int *calls)
{
    int streams[2], packets[2];
    int r = socketpair(AF_UNIX, SOCK_STREAM, 0, streams) |
            socketpair(AF_UNIX, SOCK_SEQPACKET, 0, packets) | user_engine_load(NULL);
    assert(r == 0);
    await_monitor_thread();
    const pid_t engine = fork();
    if (engine == 0) {
        close(streams[0]);
        close(packets[0]);
        _exit(run_engine(streams[1], packets[1]));
    }
    close(streams[1]);
    close(packets[1]);
    r = (int)TEMP_FAILURE_RETRY(recv(packets[0], &(char){0}, 1, 0)); // libFuzzer uses SIGALRM
    assert(r == 1);
    *frames = streams[0];
    *calls = packets[0];
    return engine;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct user_relay_options options = {.helper = -1, .reach.internet = true};
    struct byte_reader input;
    int wire[2], calls, status;
    engine_counters =
        mmap(NULL, counters_size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    assert(engine_counters != MAP_FAILED);
    const pid_t engine = start_engine(&options.engine, &calls);
    const int r = socketpair(AF_UNIX, SOCK_STREAM, 0, wire);
    options.machine = wire[0];
    relay = user_relay_create(&options);
    assert(r == 0 && relay);
    relay->calls = calls;
    user_ports_publish(&relay->ports, listen_for_clients(), PUBLISHED);
    user_stream_open(&guest, wire[1], NET_FRAME_LIMIT);
    begin_flows();
    byte_reader_init(&input, data, size);
    for (;;) {
        const uint8_t kind = byte_reader_u8(&input), length = byte_reader_u8(&input);
        const uint8_t *bytes = byte_reader_view(&input, length);
        if (input.failed)
            break;
        take_step(kind, bytes, length);
        serve_until_idle();
        serve_until_idle(); // the engine may have answered before its socket was connected
    }
    user_relay_free(relay);
    user_stream_close(&guest);
    for (unsigned i = 0; i < PEERS; i++)
        cleanup_close(&peers[i]);
    while (crowd_count)
        close(crowd[--crowd_count]);
    TEMP_FAILURE_RETRY(waitpid(engine, &status, 0));
    assert(status == 0);
    merge_counters(counters, engine_counters);
    munmap(engine_counters, counters_size);
    return 0;
}
