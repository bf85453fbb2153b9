// The io_uring rings of disks: what they refuse, and how they pass from disk to disk.
#include <check.h>
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "devices/block/block_file.h"
#include "tests/unit/run_suite.h"

static struct block_rings *rings;

static int make_file(const char *text)
{
    int fd = memfd_create("disk", MFD_CLOEXEC);
    ck_assert_int_eq(write(fd, text, strlen(text)), (ssize_t)strlen(text));
    return fd;
}

// Submits the entry that was prepared last, and returns its result.
static int result_of(struct io_uring *ring)
{
    struct io_uring_cqe *cqe;
    ck_assert_int_ge(io_uring_submit_and_wait(ring, 1), 0);
    ck_assert_int_eq(io_uring_peek_cqe(ring, &cqe), 0);
    int result = cqe->res;
    io_uring_cqe_seen(ring, cqe);
    return result;
}

static char read_first(struct block_ring *ring)
{
    char byte = 0;
    struct iovec part = {&byte, 1};
    struct io_uring_sqe *sqe = io_uring_get_sqe(&ring->uring);
    io_uring_prep_readv(sqe, 0, &part, 1, 0);
    io_uring_sqe_set_flags(sqe, IOSQE_FIXED_FILE);
    ck_assert_int_eq(result_of(&ring->uring), 1);
    return byte;
}

// False where the host has no io_uring: disks use synchronous I/O there.
static bool take(int fd, struct block_ring *ring)
{
    int rc = block_rings_acquire(rings, &fd, 1, ring);
    ck_assert(rc == 0 || rc == -ENOSYS || rc == -EPERM);
    return rc == 0;
}

static void set_up(void)
{
    ck_assert_int_eq(block_rings_create(&rings), 0);
}

static void tear_down(void)
{
    block_rings_destroy(rings);
}

START_TEST(rings_do_what_disks_need_and_no_more)
{
    struct block_ring ring;
    int fd = make_file("a");
    char byte;
    struct iovec part = {&byte, 1};
    if (!take(fd, &ring))
        return;
    ck_assert_int_eq(read_first(&ring), 'a');
    for (int attempt = 0; attempt < 5; attempt++) {
        struct io_uring_sqe *sqe = io_uring_get_sqe(&ring.uring);
        if (attempt == 0)
            io_uring_prep_openat(sqe, AT_FDCWD, "/etc/passwd", O_RDONLY, 0);
        else if (attempt == 1)
            io_uring_prep_socket(sqe, AF_UNIX, SOCK_STREAM, 0, 0);
        else if (attempt == 2)
            io_uring_prep_connect(sqe, 0, NULL, 0);
        else if (attempt == 3)
            io_uring_prep_unlinkat(sqe, AT_FDCWD, "/nothing", 0);
        else // a descriptor that isn't the ring's own file
            io_uring_prep_readv(sqe, fd, &part, 1, 0);
        if (attempt < 4)
            io_uring_sqe_set_flags(sqe, IOSQE_FIXED_FILE);
        ck_assert_int_eq(result_of(&ring.uring), -EACCES);
    }
    struct io_uring_restriction none = {0};
    ck_assert_int_lt(io_uring_register(ring.fd, IORING_REGISTER_RESTRICTIONS, &none, 1), 0);
    ck_assert_int_eq(io_uring_register(ring.fd, IORING_REGISTER_PERSONALITY, NULL, 0), -EACCES);
    block_rings_release(rings, &ring, true);
    close(fd);
}
END_TEST

START_TEST(a_sealed_pool_makes_no_ring_and_lends_again)
{
    enum { MOST = 64 };
    struct block_ring lent[MOST];
    int a = make_file("a"), b = make_file("b");
    int count = 0, rc = 0;
    block_rings_seal(rings);
    while (count < MOST && (rc = block_rings_acquire(rings, &a, 1, &lent[count])) == 0)
        count++;
    ck_assert_int_eq(rc, -EMFILE);
    // Often enough that positions in the queues go round.
    for (int i = 0; i < 300 && count > 0; i++) {
        ck_assert_int_eq(read_first(&lent[0]), i % 2 ? 'b' : 'a');
        block_rings_release(rings, &lent[0], true);
        ck_assert_int_eq(block_rings_acquire(rings, i % 2 ? &a : &b, 1, &lent[0]), 0);
    }
    // One with requests in it can't serve another disk.
    for (int i = 0; i < count; i++)
        block_rings_release(rings, &lent[i], false);
    ck_assert_int_eq(block_rings_acquire(rings, &a, 1, &lent[0]), -EMFILE);
    close(a);
    close(b);
}
END_TEST

// Otherwise an umount directly after a machine's end can fail.
START_TEST(a_released_ring_holds_no_file)
{
    for (int i = 0; i < 20; i++) {
        struct block_ring ring;
        int ends[2];
        ck_assert_int_eq(pipe2(ends, O_NONBLOCK), 0);
        const bool has_ring = take(ends[1], &ring);
        close(ends[1]);
        if (has_ring)
            block_rings_release(rings, &ring, true);
        ck_assert_int_eq(read(ends[0], &(char){0}, 1), 0);
        close(ends[0]);
    }
}
END_TEST

int main(void)
{
    Suite *s = suite_create("block rings");
    TCase *t = tcase_create("rings");
    tcase_add_checked_fixture(t, set_up, tear_down);
    tcase_add_test(t, rings_do_what_disks_need_and_no_more);
    tcase_add_test(t, a_sealed_pool_makes_no_ring_and_lends_again);
    tcase_add_test(t, a_released_ring_holds_no_file);
    suite_add_tcase(s, t);
    return run_suite(s);
}
