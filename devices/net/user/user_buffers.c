#include "devices/net/user/user_buffers.h"

#include <linux/sock_diag.h>
#include <linux/tcp.h>
#include <sys/param.h>

#include "base/clock.h"
#include "devices/net/user/user_engine.h"
#include "devices/net/user/user_socket.h"
#include "devices/net/user/user_usage.h"

enum {
    BUDGET = 160 << 20,              // for everything beyond USER_BUFFER_MINIMUM
    RESERVE = 32 << 20,              // the part of the budget that large buffers can't use
    SHARES = 4,                      // a buffer may take one of this many parts of what is left
    SHRUNK_SIZE = 384 << 10,         // for buffers over their share; default sysctls allow this
    IDLE_MS = 1000,                  // without traffic, before a buffer can be reclaimed
    SEND_HEADROOM_LIMIT = 512 << 10, // the headroom covers the writes until the next review
    SEGMENT_OVERHEAD = 1 << 10,      // the kernel's bookkeeping
    RECEIVE_REVIEWS = 8,             // per buffer's worth of received data
    ROUND_TRIPS = 24,                // of data per receive buffer, to stay ahead of slow start
    BYTES_PER_US = 4096,             // of round-trip time, which is enough for 16 Gbit/s
    SCARCE_BYTES_PER_US = 512,       // the same when memory is scarce, for 2 Gbit/s
    SLOW_GROWTH = 3 << 10,           // per review beyond that, so long transfers can absorb jitter
};

static struct user_buffer {
    int fd;
    bool sends, is_locked;
    int size;              // in bytes; for an unlocked send buffer, its headroom
    int borrowed, traffic; // in bytes; traffic is counted since the last review
    uint64_t active_ms, reviewed_ms;
} buffers[USER_ENGINE_DESCRIPTORS][USER_DIRECTIONS];
static int borrowed;
static uint64_t reclaimed_ms;

static int user_buffers_available(void)
{
    return BUDGET - borrowed - user_usage_exchange(USER_BUFFER_BYTES, borrowed);
}

static bool user_buffers_are_scarce(void)
{
    return user_buffers_available() < BUDGET / 2;
}

// The kernel doesn't autotune a locked buffer.
static void user_buffer_lock(struct user_buffer *b, bool is_locked)
{
    int locks = 0, bit = b->sends ? SOCK_SNDBUF_LOCK : SOCK_RCVBUF_LOCK;
    getsockopt(b->fd, SOL_SOCKET, SO_BUF_LOCK, &locks, &(socklen_t){sizeof(locks)});
    locks = is_locked ? locks | bit : locks & ~bit;
    setsockopt(b->fd, SOL_SOCKET, SO_BUF_LOCK, &locks, sizeof(locks));
    b->is_locked = is_locked;
}

// Returns the bytes that the buffer holds, or that the peer could make it hold.
static int user_buffer_held(const struct user_buffer *b)
{
    int memory[SK_MEMINFO_VARS] = {0};
    getsockopt(b->fd, SOL_SOCKET, SO_MEMINFO, memory, &(socklen_t){sizeof(memory)});
    return b->sends ? memory[SK_MEMINFO_WMEM_QUEUED]
                    : MAX(memory[SK_MEMINFO_RMEM_ALLOC], memory[SK_MEMINFO_RCVBUF]);
}

// Borrows enough for the buffer's size or for `bytes`, whichever is larger.
static void user_buffer_charge(struct user_buffer *b, int bytes)
{
    borrowed -= b->borrowed;
    b->borrowed = MAX(MAX(b->size, bytes) - USER_BUFFER_MINIMUM, 0);
    borrowed += b->borrowed;
    user_usage_exchange(USER_BUFFER_BYTES, borrowed);
}

// Locks the buffer at `size`. The kernel doubles our value, and keeps any excess data.
static void user_buffer_set_size(struct user_buffer *b, int size)
{
    setsockopt(b->fd, SOL_SOCKET, b->sends ? SO_SNDBUF : SO_RCVBUF, &(int){size / 2}, sizeof(int));
    b->size = size;
    b->is_locked = true;
    user_buffer_charge(b, user_buffer_held(b));
}

void user_buffers_reclaim(uint64_t now_ms)
{
    if (now_ms - reclaimed_ms < IDLE_MS)
        return;
    reclaimed_ms = now_ms;
    for (int fd = 0; fd < USER_ENGINE_DESCRIPTORS && user_buffers_are_scarce(); fd++)
        for (struct user_buffer *b = buffers[fd]; b < buffers[fd] + USER_DIRECTIONS; b++)
            if (b->borrowed && now_ms - b->active_ms > IDLE_MS)
                user_buffer_set_size(b, USER_BUFFER_MINIMUM);
}

// Returns the size at which a receive buffer doesn't slow down its connection.
static long user_buffer_wanted(const struct user_buffer *b)
{
    struct tcp_info info = {0}; // tcpi_rcv_space is the most that we have read in one round trip
    getsockopt(b->fd, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof(info)});
    const long useful = (long)ROUND_TRIPS * info.tcpi_rcv_space;
    if (user_buffers_are_scarce())
        return MAX(MIN(useful, (long)SCARCE_BYTES_PER_US * info.tcpi_min_rtt), USER_BUFFER_NORMAL);
    const long ceiling = MAX((long)BYTES_PER_US * info.tcpi_rtt, b->size + SLOW_GROWTH);
    return MAX(MIN(useful, ceiling), 2L * USER_BUFFER_NORMAL);
}

// A peer can inflate an autotuned receive buffer at any time, so we choose the size ourselves.
// SO_RCVBUF is capped at net.core.rmem_max, but SO_RCVLOWAT grows an unlocked buffer beyond that.
static void user_buffer_grow(struct user_buffer *b, int share)
{
    const long wanted = user_buffer_wanted(b);
    if (wanted > MAX(share, b->size))
        user_buffers_reclaim(b->active_ms);
    const int size = (int)MIN(wanted, share);
    if (size <= b->size)
        return;
    int granted = size / 2;
    user_buffer_lock(b, false);
    setsockopt(b->fd, SOL_SOCKET, SO_RCVLOWAT, &granted, sizeof(int));
    getsockopt(b->fd, SOL_SOCKET, SO_RCVLOWAT, &granted, &(socklen_t){sizeof(int)});
    setsockopt(b->fd, SOL_SOCKET, SO_RCVLOWAT, &(int){1}, sizeof(int));
    user_buffer_lock(b, granted == size / 2); // otherwise, tcp_rmem is the tighter limit
    b->size = 2 * granted;
    user_buffer_charge(b, user_buffer_held(b));
}

static void user_buffer_review_receive(struct user_buffer *b, int share)
{
    if (b->size <= USER_BUFFER_NORMAL || b->reviewed_ms != b->active_ms)
        user_buffer_grow(b, share);
    b->reviewed_ms = b->active_ms;
    // Shrinking a receive buffer can drop packets in flight, so it may exceed its share.
    if (b->borrowed > SHARES * share)
        user_buffer_set_size(b, MIN(share, SHRUNK_SIZE));
}

// Only our writes fill a send buffer, so the kernel may tune it as long as we borrow ahead of them.
static void user_buffer_review_send(struct user_buffer *b, int share)
{
    const int held = user_buffer_held(b);
    b->size = MIN(USER_BUFFER_MINIMUM + held, SEND_HEADROOM_LIMIT);
    user_buffer_charge(b, held + b->size);
    if (b->borrowed > share)
        user_buffers_reclaim(b->active_ms);
    if (b->borrowed > share || share <= USER_BUFFER_NORMAL)
        user_buffer_set_size(b, MIN(MIN(share, SHRUNK_SIZE), held + b->size));
    else if (b->is_locked)
        user_buffer_lock(b, false);
}

bool user_buffers_count(int fd, enum user_direction direction, unsigned bytes)
{
    struct user_buffer *b = &buffers[fd][direction];
    if (!bytes)
        return true;
    const uint64_t now_ms = clock_monotonic_ns() / NSEC_PER_MSEC;
    if (!b->sends && now_ms / 1000 != b->active_ms / 1000)
        b->traffic = 0; // a trickle doesn't need a larger buffer, however long it lasts
    b->active_ms = now_ms;
    b->traffic += (int)bytes + (b->sends ? SEGMENT_OVERHEAD : 0);
    if (b->traffic < b->size / (b->sends ? 2 : RECEIVE_REVIEWS))
        return true;
    b->traffic = 0;
    // A buffer may only take part of what is left, so that later connections can grow too.
    const int left = user_buffers_available() + b->borrowed;
    const int least = left < USER_BUFFER_NORMAL ? USER_BUFFER_MINIMUM : USER_BUFFER_NORMAL;
    const int share = MAX((left - RESERVE) / SHARES, least);
    if (b->sends)
        user_buffer_review_send(b, share);
    else
        user_buffer_review_receive(b, share);
    return share > least;
}

void user_buffers_add(int fd)
{
    const uint64_t now_ms = clock_monotonic_ns() / NSEC_PER_MSEC;
    const int size = user_buffers_are_scarce() ? USER_BUFFER_MINIMUM : USER_BUFFER_NORMAL;
    buffers[fd][USER_SEND] = (struct user_buffer){
        .fd = fd, .sends = true, .size = USER_BUFFER_MINIMUM, .active_ms = now_ms};
    buffers[fd][USER_RECEIVE] = (struct user_buffer){.fd = fd, .active_ms = now_ms};
    user_buffer_set_size(&buffers[fd][USER_RECEIVE], size);
}

void user_buffers_finish(int fd, int unwritten)
{
    struct user_buffer *b = &buffers[fd][USER_SEND];
    user_buffer_charge(b, user_buffer_held(b) + unwritten);
    user_buffer_set_size(&buffers[fd][USER_RECEIVE], USER_BUFFER_MINIMUM);
}

void user_buffers_remove(int fd)
{
    borrowed -= buffers[fd][USER_SEND].borrowed + buffers[fd][USER_RECEIVE].borrowed;
    user_usage_exchange(USER_BUFFER_BYTES, borrowed);
    buffers[fd][USER_SEND] = buffers[fd][USER_RECEIVE] = (struct user_buffer){0};
}
