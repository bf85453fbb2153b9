// Compression on a migration's data connections: when it is used, and what a receiver refuses.
#include <check.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/ids.h"
#include "migrate/packing/packer.h"
#include "migrate/packing/unpacker.h"
#include "migrate/protocol.h"
#include "tests/unit/run_suite.h"

// ---- the policy, over an invented link ----

enum { BATCH = 256 << 10 };

// Rates are in MB/s.
struct world {
    unsigned link;     // on the wire
    unsigned packing;  // of the compressor
    unsigned percent;  // what compression leaves
    unsigned receiver; // at which the target takes compressed data; 0: any
};

// Sends for ten seconds, and returns the MB/s before compression.
static uint64_t send_in(struct packing_policy *policy, const struct world *world)
{
    uint64_t bytes = 0, ns = 0;
    while (ns < 10 * NSEC_PER_SEC) {
        struct packing_work work = {.plain_bytes = BATCH, .wire_bytes = BATCH};
        if (policy->level) {
            work.wire_bytes = BATCH / 100 * world->percent;
            work.packing_ns = BATCH * 1000 / world->packing;
        }
        // The link works while the next batch is compressed.
        uint64_t slowest = MAX(work.wire_bytes * 1000 / world->link, work.packing_ns);
        if (policy->level && world->receiver)
            slowest = MAX(slowest, BATCH * 1000 / world->receiver);
        work.sending_ns = slowest - work.packing_ns;
        work.idle_ns = work.sending_ns ? 0 : work.packing_ns;
        packing_policy_add(policy, &work);
        bytes += BATCH;
        ns += slowest;
    }
    return bytes * 1000 / ns;
}

static const struct {
    struct world world;
    unsigned best; // of the two choices
} worlds[] = {
    {{12, 300, 25, 0}, 48},     // a slow link
    {{118, 300, 25, 0}, 300},   // the CPU is the limit, and still faster than the link
    {{118, 50, 25, 0}, 118},    // the CPU is slower than the link
    {{1200, 300, 25, 0}, 1200}, // a fast link
    {{118, 2000, 100, 0}, 118}, // data that doesn't shrink
    {{250, 400, 25, 200}, 250}, // the target is the limit
};
enum { WORLDS = sizeof(worlds) / sizeof(worlds[0]) };

// Each world follows each other one, and the policy finds its best choice.
START_TEST(test_it_decides_again)
{
    struct packing_policy policy = {0};
    ck_assert_uint_ge(send_in(&policy, &worlds[_i / WORLDS].world),
                      worlds[_i / WORLDS].best * 9 / 10);
    send_in(&policy, &worlds[_i % WORLDS].world);
    ck_assert_uint_ge(send_in(&policy, &worlds[_i % WORLDS].world),
                      worlds[_i % WORLDS].best * 9 / 10);
}
END_TEST

START_TEST(test_the_level_follows_the_limit)
{
    struct packing_policy policy = {0};
    send_in(&policy, &(struct world){1, 300, 25, 0});
    ck_assert_int_gt(policy.level, 1);
    send_in(&policy, &(struct world){118, 200, 25, 0});
    ck_assert_int_lt(policy.level, 0);
}
END_TEST

START_TEST(test_a_fast_link_loses_nothing)
{
    struct packing_policy policy = {0};
    ck_assert_uint_ge(send_in(&policy, &(struct world){1200, 1, 25, 0}), 1200);
}
END_TEST

// Each of four connections sends 160 MB/s. `_i`: they are waiting for CPUs rather than for the
// link.
START_TEST(test_busy_cpus_are_not_a_slow_link)
{
    const uint64_t bytes = 160000000;
    const struct packing_work work = {bytes, bytes, .sending_ns = NSEC_PER_SEC,
                                      .host_ns = _i ? NSEC_PER_SEC / 2 : 0};
    struct packing_policy policy = {.siblings = 3};
    packing_policy_add(&policy, &work);
    ck_assert(_i ? !policy.level : policy.level);
}
END_TEST

// A tunnel over a slow link also looks like a slow receiver.
START_TEST(test_a_slow_tunnel_is_compressed)
{
    const uint64_t bytes = 30000000;
    struct packing_policy policy = {.siblings = 3};
    packing_policy_add(&policy, &(struct packing_work){bytes, bytes, .sending_ns = NSEC_PER_SEC,
                                                       .host_ns = NSEC_PER_SEC});
    ck_assert(policy.level);
}
END_TEST

// ---- frames ----

enum { FRAMES = 8, PAGE = 4096 };

struct link {
    struct channel from, to;
    struct send_rate rate;
    _Atomic uint64_t received;
    struct unpacker unpacker;
};

static void link_open(struct link *link)
{
    int fds[2];
    *link = (struct link){.unpacker = {.channel = &link->to, .wire_bytes = &link->received}};
    ck_assert(zstd_library_load());
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, fds), 0);
    channel_adopt(&link->from, fds[0]);
    channel_adopt(&link->to, fds[1]);
    send_rate_init(&link->rate, 0);
}

static void link_close(struct link *link)
{
    unpacker_free(&link->unpacker);
    send_rate_destroy(&link->rate);
    channel_close(&link->from);
    channel_close(&link->to);
}

// `_i`: the pages are noise, which must go as it is.
START_TEST(test_frames_arrive)
{
    static uint8_t pages[FRAMES][PAGE];
    uint8_t got[1 + PAGE];
    struct link link;
    link_open(&link);
    struct packer packer = {&link.from, &link.rate, .may_pack = true, .policy.level = 1};
    for (uint8_t i = 0; i < FRAMES; i++) {
        ck_assert_int_eq(random_bytes(pages[i], _i ? PAGE : PAGE / 8), 0);
        ck_assert_int_eq(packer_send(&packer, MIGRATE_PAGES, &i, 1, pages[i], PAGE), 0);
    }
    ck_assert_int_eq(packer_flush(&packer), 0);
    for (unsigned i = 0; i < FRAMES; i++) {
        uint32_t type, length;
        ck_assert_int_eq(unpacker_next(&link.unpacker, &type, &length, NULL), 0);
        ck_assert(type == MIGRATE_PAGES && length == sizeof(got));
        ck_assert_int_eq(unpacker_receive(&link.unpacker, got, length), 0);
        ck_assert(got[0] == i && memcmp(got + 1, pages[i], PAGE) == 0);
    }
    ck_assert_uint_eq(link.received, link.rate.bytes);
    ck_assert(_i ? !link.unpacker.context : link.rate.bytes < link.rate.plain_bytes / 4);
    packer_free(&packer);
    link_close(&link);
}
END_TEST

static const struct {
    uint32_t size, declared; // of what is compressed, and what the frame says
    uint32_t inner_length;   // of the frame in it
    int extra;               // bytes that are added to the compressed data, or cut off
    const char *message;
} lies[] = {
    {100, 101, 92, 0, "declares an invalid size"},
    {100, 99, 92, 0, "declares an invalid size"},
    {0, 0, 0, 0, "declares an invalid size"},
    {MIGRATE_PACKED_LIMIT + 1, MIGRATE_PACKED_LIMIT + 1, 8, 0, "declares an invalid size"},
    {100, 100, 92, -1, "failed to decode"},
    {100, 100, 92, 5, "failed to decode"},
    {100, 100, 92, MIGRATE_PACKED_LIMIT, "has an invalid length"},
    {100, 100, 93, 0, "ends in the middle of a frame"},
    {7, 7, 0, 0, "ends in the middle of a frame"},
};

START_TEST(test_lies_are_refused)
{
    static uint8_t plain[MIGRATE_PACKED_LIMIT + 1], frame[PAGE];
    struct error err = {0};
    struct link link;
    uint32_t type, length;
    link_open(&link);
    bytes_put_u32(plain, MIGRATE_PAGES);
    bytes_put_u32(plain + 4, lies[_i].inner_length);
    ZSTD_CCtx *context = zstd_library.ZSTD_createCCtx();
    size_t packed =
        zstd_library.ZSTD_compressCCtx(context, frame + 12, PAGE - 12, plain, lies[_i].size, 1);
    zstd_library.ZSTD_freeCCtx(context);
    bytes_put_u32(frame, MIGRATE_PACKED);
    bytes_put_u32(frame + 4, (uint32_t)(4 + (int)packed + lies[_i].extra));
    bytes_put_u32(frame + 8, lies[_i].declared);
    ck_assert_int_eq(channel_send(&link.from, &(struct iovec){frame, PAGE}, 1), 0);
    ck_assert_int_eq(unpacker_next(&link.unpacker, &type, &length, &err), -EPROTO);
    ck_assert_msg(strstr(err.message, lies[_i].message), "%s", err.message);
    link_close(&link);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("packing");
    TCase *tc = tcase_create("packing");
    tcase_add_loop_test(tc, test_it_decides_again, 0, WORLDS * WORLDS);
    tcase_add_test(tc, test_the_level_follows_the_limit);
    tcase_add_test(tc, test_a_fast_link_loses_nothing);
    tcase_add_loop_test(tc, test_busy_cpus_are_not_a_slow_link, 0, 2);
    tcase_add_test(tc, test_a_slow_tunnel_is_compressed);
    tcase_add_loop_test(tc, test_frames_arrive, 0, 2);
    tcase_add_loop_test(tc, test_lies_are_refused, 0, sizeof(lies) / sizeof(lies[0]));
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
