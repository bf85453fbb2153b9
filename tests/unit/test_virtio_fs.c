// Shared folders: requests and answers through a fake virtiofsd, which may be hostile, slow or
// dead.
#include <check.h>
#include <signal.h>
#include <string.h>
#include <unistd.h>

#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_fs.h"
#include "tests/unit/await.h"
#include "tests/unit/fake_virtiofsd.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/virtio_driver.h"

enum {
    SLOT = 2,
    QUEUE_SIZE = 256,
    URGENT = 0, // queues
    REQUESTS = 1,
    IN_HEADER = sizeof(struct fuse_in_header),
    OUT_HEADER = sizeof(struct fuse_out_header),
    LARGE = 1000 << 10,
    USER = 1234,
};

static struct fake_machine machine;
static struct device *share;
static struct virtio_driver driver;
static struct fake_virtiofsd server;

static void make_device(uint32_t user)
{
    struct virtio_fs_options options = {.tag = "src", .user = user};
    const struct virtio_environment env = {.machine = &machine.bus,
                                           .pci = &machine.pci,
                                           .io_thread = machine.thread,
                                           .id = "share0",
                                           .slot = SLOT};
    struct error err = {0};
    fake_virtiofsd_start(&server);
    options.files = (struct fs_server_files){
        .socket = server.client_socket, .helper = server.client_helper, -1, -1, -1};
    ck_assert_msg(fs_server_connect(&options.files, &err) == 0, "%s", err.message);
    ck_assert_int_eq(virtio_fs_create(&share, &env, &options, NULL), 0);
    ck_assert_int_eq(pci_bus_assign(&machine.pci, NULL), 0);
    share->ops->reset(share);
    driver_open(&driver, &machine, SLOT);
    driver_start(&driver, UINT64_MAX, 2, QUEUE_SIZE);
}

static void set_up(void)
{
    signal(SIGPIPE, SIG_IGN); // as the machine's process
    fake_machine_init(&machine, 128 << 20);
    make_device(0);
}

static void tear_down(void)
{
    share->ops->destroy(share);
    fake_virtiofsd_join(&server);
    fake_machine_destroy(&machine);
}

// ---- the guest ----

struct request {
    uint64_t gpa, answer;
    uint32_t length, capacity; // with the headers
};

// `data` bytes go to the server (FUSE_WRITE), or come from it (all others).
static struct request new_request(uint32_t opcode, uint32_t data)
{
    bool write = opcode == FUSE_WRITE;
    struct request r = {.length = IN_HEADER + (write ? data : 16),
                        .capacity = OUT_HEADER + (write ? 8 : data)};
    r.gpa = driver_alloc(&driver, r.length, 64);
    r.answer = driver_alloc(&driver, r.capacity, 4096);
    const struct fuse_in_header header = {
        .len = r.length, .opcode = opcode, .unique = r.gpa, .uid = 7, .gid = 8};
    uint8_t *p = driver_hva(&driver, r.gpa);
    memcpy(p, &header, sizeof(header));
    for (uint32_t i = IN_HEADER; i < r.length; i++)
        p[i] = (uint8_t)(i * 7 + i / 251);
    return r;
}

static void add_request(const struct request *r, unsigned queue)
{
    const struct driver_segment segments[] = {{r->gpa, IN_HEADER},
                                              {r->gpa + IN_HEADER, r->length - IN_HEADER},
                                              {r->answer, OUT_HEADER},
                                              {r->answer + OUT_HEADER, r->capacity - OUT_HEADER}};
    unsigned in = r->capacity > OUT_HEADER ? 2 : 1;
    ck_assert_int_ge(driver_add(&driver, queue, segments, 2, in, true), 0);
    driver_kick(&driver, queue);
}

static int error_of(const struct request *r)
{
    const struct fuse_out_header *answer = driver_hva(&driver, r->answer);
    return -answer->error;
}

// Sends a request and waits for its end. Returns the error in the answer.
static int ask(uint32_t opcode, uint32_t data, struct request *r)
{
    uint32_t length;
    *r = new_request(opcode, data);
    add_request(r, REQUESTS);
    ck_assert_int_ge(driver_wait_used(&driver, REQUESTS, &length), 0);
    const struct fuse_out_header *answer = driver_hva(&driver, r->answer);
    ck_assert_uint_eq(answer->len, length);
    ck_assert_uint_eq(answer->unique, r->gpa);
    return error_of(r);
}

static bool is_right(const struct request *r)
{
    static uint8_t expected[LARGE];
    const uint8_t *request = driver_hva(&driver, r->gpa), *answer = driver_hva(&driver, r->answer);
    size_t length = r->capacity - OUT_HEADER;
    fake_virtiofsd_data(request + IN_HEADER, r->length - IN_HEADER, expected, length);
    return memcmp(expected, answer + OUT_HEADER, length) == 0;
}

// ---- tests ----

START_TEST(configuration_has_the_tag)
{
    char tag[VIRTIO_FS_TAG_LIMIT];
    for (unsigned i = 0; i < sizeof(tag); i++)
        tag[i] = (char)fake_machine_read(&machine, driver.device + i, 1);
    ck_assert_str_eq(tag, "src");
    ck_assert_uint_eq(fake_machine_read(&machine, driver.device + 36, 4), 1);
}
END_TEST

START_TEST(data_goes_both_ways)
{
    static const uint32_t sizes[] = {1, 4096, 16 << 10, 128 << 10, LARGE};
    struct request r;
    for (unsigned i = 0; i < sizeof(sizes) / sizeof(sizes[0]); i++) {
        ck_assert_int_eq(ask(FUSE_WRITE, sizes[i], &r), 0);
        ck_assert(is_right(&r));
        ck_assert_int_eq(ask(FUSE_READ, sizes[i], &r), 0);
        ck_assert(is_right(&r));
    }
    ck_assert_uint_eq(atomic_load(&server.user), 7);
    ck_assert_uint_eq(atomic_load(&server.group), 8);
}
END_TEST

START_TEST(written_pages_are_marked)
{
    uint64_t log[(128 << 20) / 4096 / 64];
    struct request r = new_request(FUSE_READ, 3 * 4096);
    memset(log, 0, sizeof(log));
    guest_memory_log_start(&machine.memory);
    add_request(&r, REQUESTS);
    ck_assert_int_ge(driver_wait_used(&driver, REQUESTS, NULL), 0);
    fake_machine_settle(&machine);
    guest_memory_log_take(&machine.memory, 0, log);
    guest_memory_log_stop(&machine.memory);
    for (uint64_t page = r.gpa / 4096 + 1; page < r.answer / 4096 + 6; page++) {
        bool answer = page >= r.answer / 4096 && page <= r.answer / 4096 + 3;
        ck_assert_int_eq(log[page / 64] >> page % 64 & 1, answer);
    }
}
END_TEST

START_TEST(small_requests_overtake_large_ones)
{
    struct request large[40], small;
    atomic_store(&server.answer, FAKE_SILENCE);
    for (unsigned i = 0; i < 40; i++) {
        large[i] = new_request(FUSE_WRITE, LARGE);
        add_request(&large[i], REQUESTS);
    }
    AWAIT(atomic_load(&server.submitted) >= FS_SERVER_LARGE_BUFFERS);
    small = new_request(FUSE_GETATTR, 100);
    add_request(&small, REQUESTS);
    AWAIT(atomic_load(&server.submitted) >= FS_SERVER_LARGE_BUFFERS + 1);
    ck_assert_uint_eq(atomic_load(&server.submitted), FS_SERVER_LARGE_BUFFERS + 1);
    ck_assert_uint_lt(virtio_device_oldest_request(share), UINT64_MAX);
    atomic_store(&server.answer, FAKE_RIGHT);
    for (unsigned i = 0; i < 41; i++)
        ck_assert_int_ge(driver_wait_used(&driver, REQUESTS, NULL), 0);
    for (unsigned i = 0; i < 40; i++)
        ck_assert(is_right(&large[i]));
    ck_assert(is_right(&small));
    ck_assert_uint_eq(virtio_device_oldest_request(share), UINT64_MAX);
}
END_TEST

START_TEST(full_queues_are_served)
{
    struct request r[2][QUEUE_SIZE / 2];
    for (unsigned i = 0; i < QUEUE_SIZE / 2; i++)
        for (unsigned queue = URGENT; queue <= REQUESTS; queue++) {
            r[queue][i] = new_request(FUSE_READ, 64 + i);
            add_request(&r[queue][i], queue);
        }
    for (unsigned i = 0; i < QUEUE_SIZE / 2; i++)
        for (unsigned queue = URGENT; queue <= REQUESTS; queue++)
            ck_assert_int_ge(driver_wait_used(&driver, queue, NULL), 0);
    for (unsigned i = 0; i < QUEUE_SIZE / 2; i++)
        ck_assert(is_right(&r[URGENT][i]) && is_right(&r[REQUESTS][i]));
}
END_TEST

START_TEST(a_forget_has_no_answer)
{
    struct request r = new_request(FUSE_FORGET, 8);
    const struct driver_segment segment = {r.gpa, r.length};
    ck_assert_uint_eq(driver_request(&driver, URGENT, &segment, 1, 0), 0);
    AWAIT(atomic_load(&server.requests) >= 1);
}
END_TEST

START_TEST(hostile_requests_do_not_reach_the_server)
{
    struct request r = new_request(FUSE_READ, 100);
    struct fuse_in_header *header = driver_hva(&driver, r.gpa);
    const struct driver_segment cut[] = {{r.gpa, IN_HEADER - 1}, {r.answer, OUT_HEADER}};
    const struct driver_segment whole[] = {{r.gpa, r.length}, {r.answer, OUT_HEADER}};
    const struct driver_segment huge[] = {{r.gpa, r.length}, {r.answer, 64 << 20}};
    ck_assert_uint_eq(driver_request(&driver, REQUESTS, cut, 1, 1), OUT_HEADER);
    ck_assert_int_eq(error_of(&r), EINVAL);
    ck_assert_uint_eq(driver_request(&driver, REQUESTS, huge, 1, 1), OUT_HEADER);
    ck_assert_int_eq(error_of(&r), EINVAL);
    header->len = 1 << 20;
    ck_assert_uint_eq(driver_request(&driver, REQUESTS, whole, 1, 1), OUT_HEADER);
    ck_assert_int_eq(error_of(&r), EINVAL);
    ck_assert_uint_eq(atomic_load(&server.submitted), 0);
    ck_assert_int_eq(ask(FUSE_READ, 100, &r), 0);
}
END_TEST

START_TEST(hostile_answers_end_the_connection)
{
    struct request r;
    ck_assert_int_eq(ask(FUSE_READ, 100, &r), 0);
    atomic_store(&server.answer, _i);
    int error = ask(FUSE_READ, 100, &r);
    // Whoever answers twice may have been right the first time.
    ck_assert(error == ENOTCONN || error == EIO || (error == 0 && _i == FAKE_TWICE));
    ck_assert_int_eq(ask(FUSE_READ, LARGE, &r), ENOTCONN);
    // The device itself works on, even after a reset.
    driver_start(&driver, UINT64_MAX, 2, QUEUE_SIZE);
    ck_assert_int_eq(ask(FUSE_INIT, 16, &r), ENOTCONN);
}
END_TEST

START_TEST(requests_in_flight_end_with_the_server)
{
    struct request r[30];
    atomic_store(&server.answer, FAKE_SILENCE);
    for (unsigned i = 0; i < 30; i++) {
        r[i] = new_request(FUSE_WRITE, i % 2 ? LARGE : 10);
        add_request(&r[i], REQUESTS);
    }
    AWAIT(atomic_load(&server.submitted) >= 30);
    atomic_store(&server.answer, FAKE_END);
    for (unsigned i = 0; i < 30; i++)
        ck_assert_int_ge(driver_wait_used(&driver, REQUESTS, NULL), 0);
    for (unsigned i = 0; i < 30; i++)
        ck_assert_int_eq(error_of(&r[i]), ENOTCONN);
    bool connected = true;
    char reason[CONNECTION_REASON];
    ck_assert(connection_state_get(virtio_fs_connection(share), &connected, reason));
    ck_assert(!connected);
    ck_assert_str_ne(reason, "");
}
END_TEST

START_TEST(a_reset_ends_the_session)
{
    struct request r;
    driver_start(&driver, UINT64_MAX, 2, QUEUE_SIZE);
    ck_assert_uint_eq(atomic_load(&server.requests), 0); // there was no session
    for (unsigned round = 1; round <= 3; round++) {
        ck_assert_int_eq(ask(FUSE_INIT, 64, &r), 0);
        r = new_request(FUSE_WRITE, LARGE); // may be in flight at the reset
        add_request(&r, REQUESTS);
        AWAIT(atomic_load(&server.submitted) >= 3 * round - 1);
        driver_start(&driver, UINT64_MAX, 2, QUEUE_SIZE);
        ck_assert_uint_eq(atomic_load(&server.destroyed), round);
        ck_assert_uint_eq(atomic_load(&server.requests), 3 * round);
    }
    // A guest that unmounts the folder has closed it already.
    ck_assert_int_eq(ask(FUSE_INIT, 64, &r), 0);
    ck_assert_int_eq(ask(FUSE_DESTROY, 0, &r), 0);
    driver_reset(&driver);
    ck_assert_uint_eq(atomic_load(&server.destroyed), 4);
}
END_TEST

START_TEST(a_pause_waits_for_answers)
{
    struct request r = new_request(FUSE_WRITE, LARGE);
    add_request(&r, REQUESTS);
    AWAIT(atomic_load(&server.submitted) >= 1);
    share->ops->quiesce(share);
    ck_assert_uint_eq(atomic_load(&server.requests), 1);
    ck_assert(is_right(&r));
    share->ops->resume(share);
    ck_assert_int_ge(driver_wait_used(&driver, REQUESTS, NULL), 0);
    ck_assert_int_eq(ask(FUSE_READ, 100, &r), 0);
}
END_TEST

START_TEST(one_user_makes_all_requests)
{
    struct request r;
    share->ops->destroy(share);
    fake_virtiofsd_join(&server);
    make_device(USER);
    ck_assert_int_eq(ask(FUSE_READ, 100, &r), 0);
    ck_assert_uint_eq(atomic_load(&server.user), USER);
    ck_assert_uint_eq(atomic_load(&server.group), USER);
}
END_TEST

int main(void)
{
    Suite *s = suite_create("virtio-fs");
    TCase *t = tcase_create("fs");
    tcase_add_checked_fixture(t, set_up, tear_down);
    tcase_add_test(t, configuration_has_the_tag);
    tcase_add_test(t, data_goes_both_ways);
    tcase_add_test(t, written_pages_are_marked);
    tcase_add_test(t, small_requests_overtake_large_ones);
    tcase_add_test(t, full_queues_are_served);
    tcase_add_test(t, a_forget_has_no_answer);
    tcase_add_test(t, hostile_requests_do_not_reach_the_server);
    tcase_add_loop_test(t, hostile_answers_end_the_connection, FAKE_WRONG_INDEX, FAKE_ANSWERS);
    tcase_add_test(t, requests_in_flight_end_with_the_server);
    tcase_add_test(t, a_reset_ends_the_session);
    tcase_add_test(t, a_pause_waits_for_answers);
    tcase_add_test(t, one_user_makes_all_requests);
    suite_add_tcase(s, t);
    return run_suite(s);
}
