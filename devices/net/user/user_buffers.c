#include "devices/net/user/user_buffers.h"

#include <linux/sock_diag.h>
#include <linux/tcp.h>
#include <sys/param.h>

#include "base/clock.h"
#include "devices/net/user/user_engine.h"
#include "devices/net/user/user_socket.h"

enum {
    BUDGET = 160 << 20,         // for everything beyond USER_BUFFER_MINIMUM
    RESERVE = 32 << 20,         // the part of the budget that large buffers can't use
    SEND_HEADROOM = 512 << 10,  // covers the writes until the next review
    SEGMENT_OVERHEAD = 1 << 10, // the kernel's bookkeeping
    BYTES_PER_US = 4096,        // of round-trip time, which is enough for 16 Gbit/s
    SLOW_GROWTH = 3 << 10,      // per review beyond that, so long transfers can absorb jitter
};

static struct user_buffer {
    int fd;
    bool sends;
    int size, borrowed, traffic; // in bytes; traffic is counted since the last review
    uint64_t reviewed_ns;
} buffers[2 * USER_ENGINE_DESCRIPTORS]; // each descriptor's send buffer, then its receive buffer
static int available = BUDGET;
static uint64_t reclaimed_ns;

// The kernel doesn't autotune a locked buffer.
static void user_buffer_lock(const struct user_buffer *b, bool is_locked)
{
    int locks = 0, bit = b->sends ? SOCK_SNDBUF_LOCK : SOCK_RCVBUF_LOCK;
    getsockopt(b->fd, SOL_SOCKET, SO_BUF_LOCK, &locks, &(socklen_t){sizeof(locks)});
    locks = is_locked ? locks | bit : locks & ~bit;
    setsockopt(b->fd, SOL_SOCKET, SO_BUF_LOCK, &locks, sizeof(locks));
}

// Borrows enough for `size` bytes or what the kernel holds, whichever is larger, plus `headroom`.
static void user_buffer_charge(struct user_buffer *b, int size, int headroom)
{
    int memory[SK_MEMINFO_VARS] = {0};
    getsockopt(b->fd, SOL_SOCKET, SO_MEMINFO, memory, &(socklen_t){sizeof(memory)});
    const int held = b->sends ? memory[SK_MEMINFO_WMEM_QUEUED]
                              : MAX(memory[SK_MEMINFO_RMEM_ALLOC], memory[SK_MEMINFO_RCVBUF]);
    available += b->borrowed;
    b->borrowed = MAX(MAX(size, held) + headroom - USER_BUFFER_MINIMUM, 0);
    available -= b->borrowed;
}

// Locks the buffer at `size`. The kernel doubles our value, and keeps any excess data.
static void user_buffer_fix(struct user_buffer *b, int size)
{
    setsockopt(b->fd, SOL_SOCKET, b->sends ? SO_SNDBUF : SO_RCVBUF, &(int){size / 2}, sizeof(int));
    b->size = size;
    user_buffer_charge(b, size, 0);
}

// A peer can inflate an autotuned receive buffer at any time, so we choose the size ourselves.
// SO_RCVBUF is capped at net.core.rmem_max, but SO_RCVLOWAT grows an unlocked buffer beyond that.
static void user_buffer_grow(struct user_buffer *b, int share)
{
    struct tcp_info info = {0}; // tcpi_rcv_space is the most that we have read in one round trip
    getsockopt(b->fd, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof(info)});
    const long ceiling = MAX((long)BYTES_PER_US * info.tcpi_rtt, b->size + SLOW_GROWTH);
    const long useful = MIN(12L * info.tcpi_rcv_space, ceiling);
    const int size = (int)MIN(MAX(useful, 2L * USER_BUFFER_NORMAL), share);
    if (size <= b->size)
        return;
    b->size = size;
    int granted = size / 2;
    user_buffer_lock(b, false);
    setsockopt(b->fd, SOL_SOCKET, SO_RCVLOWAT, &granted, sizeof(int));
    getsockopt(b->fd, SOL_SOCKET, SO_RCVLOWAT, &granted, &(socklen_t){sizeof(int)});
    setsockopt(b->fd, SOL_SOCKET, SO_RCVLOWAT, &(int){1}, sizeof(int));
    user_buffer_lock(b, granted == size / 2); // otherwise, tcp_rmem is the tighter limit
    user_buffer_charge(b, 2 * granted, 0);
}

bool user_buffers_count(int fd, bool sends, unsigned bytes)
{
    struct user_buffer *b = &buffers[2 * fd + !sends];
    b->traffic += bytes ? (int)bytes + SEGMENT_OVERHEAD : 0;
    if (b->traffic < b->size / (b->sends ? 2 : 8))
        return true;
    const uint64_t previous_ms = b->reviewed_ns / NSEC_PER_MSEC;
    b->traffic = 0;
    b->reviewed_ns = clock_monotonic_ns();
    // When memory is scarce, take it back from the buffers that have been quiet for a second.
    if (available < BUDGET / 2 && b->reviewed_ns - reclaimed_ns > NSEC_PER_SEC) {
        reclaimed_ns = b->reviewed_ns;
        for (int i = 0; i < 2 * USER_ENGINE_DESCRIPTORS; i++)
            if (buffers[i].borrowed && reclaimed_ns - buffers[i].reviewed_ns > NSEC_PER_SEC)
                user_buffer_fix(&buffers[i], USER_BUFFER_MINIMUM);
    }
    // A buffer may only take part of what is left, so that later connections can grow too.
    const int left = available + b->borrowed;
    const int least = left < USER_BUFFER_NORMAL ? USER_BUFFER_MINIMUM : USER_BUFFER_NORMAL;
    const int share = MAX((left - RESERVE) / 4, least);
    if (b->sends) { // only our writes fill it, so the kernel may tune it while there is headroom
        b->size = SEND_HEADROOM;
        user_buffer_lock(b, false);
        user_buffer_charge(b, 0, SEND_HEADROOM);
    } else if (b->size <= USER_BUFFER_NORMAL || b->reviewed_ns / NSEC_PER_MSEC != previous_ms) {
        user_buffer_grow(b, share);
    }
    // Shrinking a receive buffer can drop packets in flight, so it may exceed its share further.
    if (b->borrowed > (b->sends ? share : 4 * share))
        user_buffer_fix(b, MIN(share, 3 * USER_BUFFER_NORMAL));
    return share > least;
}

void user_buffers_add(int fd)
{
    const int size = available > BUDGET / 2 ? USER_BUFFER_NORMAL : USER_BUFFER_MINIMUM;
    buffers[2 * fd] = (struct user_buffer){.fd = fd, .sends = true, .size = USER_BUFFER_MINIMUM};
    buffers[2 * fd + 1] = (struct user_buffer){.fd = fd, .reviewed_ns = clock_monotonic_ns()};
    user_buffer_fix(&buffers[2 * fd + 1], size);
}

void user_buffers_remove(int fd)
{
    available += buffers[2 * fd].borrowed + buffers[2 * fd + 1].borrowed;
    buffers[2 * fd] = buffers[2 * fd + 1] = (struct user_buffer){0};
}
