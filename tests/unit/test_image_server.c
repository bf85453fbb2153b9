// What the server of images does for hosts that keep to the protocol, and for those that don't.
#include <check.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/files/file_range.h"
#include "cluster/images/image_server.h"
#include "cluster/images/image_wire.h"
#include "host/images/pieces.h"
#include "tests/unit/run_suite.h"

#define DIGEST "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
enum { PIECES = 8 };

static char root[] = "/tmp/ferry-unit-XXXXXX";
static struct image_server *server;
static struct piece_list list;
static const char *migrating; // the host; NULL: none
static uint8_t buffer[PIECE_SIZE];
static struct error err;

static bool host_migrates(void *context, const char *host)
{
    return migrating && strcmp(host ? host : "here", migrating) == 0;
}

// The image has a hole behind each piece.
static void set_up(void)
{
    struct image_record record = {.image = {.digest = DIGEST, .size = 2 * PIECES * PIECE_SIZE}};
    struct image_store store;
    struct image_work work;
    struct image image;
    ck_assert_ptr_nonnull(mkdtemp(root));
    setenv("FERRY_IMAGE_DIR", root, 1);
    ck_assert_int_eq(image_store_open(&store, NULL, &err), 0);
    ck_assert_int_eq(image_work_open(&store, "test", &work, NULL, NULL, &err), 0);
    int disk = openat(work.fd, "disk", O_WRONLY | O_CREAT, 0600);
    for (uint8_t i = 1; i <= PIECES; i++)
        ck_assert_int_eq(file_range_write(disk, &i, 1, (uint64_t)(i - 1) * 2 * PIECE_SIZE), 0);
    ck_assert_int_eq(ftruncate(disk, (off_t)record.image.size), 0);
    close(disk);
    ck_assert_int_eq(image_store_add(&store, &work, &record, "", &image, &err), 0);
    ck_assert_int_eq(piece_list_obtain(&image, &list, &err), 0);
    ck_assert_uint_eq(list.count, PIECES);
    image_release(&image);
    image_work_close(&store, &work, true);
    image_store_close(&store);
    server = image_server_create(host_migrates, NULL);
}

static void tear_down(void)
{
    image_server_destroy(server); // it ends the connections that the test has left
    free(list.entries);
    image_remove_tree(AT_FDCWD, root);
}

static struct tls_stream connect_as(const char *host, const char *digest)
{
    json_auto_t *question =
        json_pack("{s:i, s:s}", "version", IMAGE_WIRE_VERSION, "digest", digest);
    struct tls_subject subject = {.client = false};
    snprintf(subject.name, sizeof(subject.name), "%s", host);
    return (struct tls_stream){.fd = image_server_accept(server, &subject, question, &err)};
}

static int ask(struct tls_stream *stream, enum image_message type, const void *bytes,
               size_t *length)
{
    ck_assert_int_eq(image_wire_send(stream, type, bytes, *length), 0);
    return image_wire_receive(stream, buffer, sizeof(buffer), length);
}

static int want(struct tls_stream *stream, uint8_t pieces)
{
    return ask(stream, IMAGE_WANT, &pieces, &(size_t){1});
}

static int take(struct tls_stream *stream, uint32_t index)
{
    uint8_t request[4];
    size_t length = sizeof(request);
    bytes_put_u32(request, index);
    int type = ask(stream, IMAGE_TAKE, request, &length);
    ck_assert(type != IMAGE_PIECE || piece_list_verify(&list, index, buffer, length));
    return type;
}

START_TEST(test_each_piece_is_sent_once_before_any_is_sent_again)
{
    struct tls_stream streams[2] = {connect_as("a", DIGEST), connect_as("b", DIGEST)};
    unsigned seen = 0;
    for (unsigned i = 0; i < PIECES; i++) {
        ck_assert_int_eq(want(&streams[i % 2], 0xff), IMAGE_OFFER);
        uint32_t index = bytes_get_u32(buffer);
        ck_assert_int_eq(take(&streams[i % 2], index), IMAGE_PIECE);
        seen |= 1u << index;
    }
    ck_assert_uint_eq(seen, 0xff);
}
END_TEST

START_TEST(test_only_an_offered_piece_is_sent)
{
    static const uint32_t indices[] = {0, PIECES, UINT32_MAX};
    struct tls_stream stream = connect_as("a", DIGEST);
    ck_assert_int_eq(want(&stream, 2), IMAGE_OFFER);
    ck_assert_int_eq(take(&stream, indices[_i]), -ECONNRESET);
    stream = connect_as("a", DIGEST);
    ck_assert_int_eq(want(&stream, 2), IMAGE_OFFER);
    ck_assert_int_eq(take(&stream, 1), IMAGE_PIECE);
    ck_assert_int_eq(take(&stream, 1), -ECONNRESET);
}
END_TEST

START_TEST(test_requests_that_make_no_sense)
{
    struct tls_stream stream = connect_as("a", DIGEST);
    ck_assert_int_eq(ask(&stream, IMAGE_WANT, "\xff\xff", &(size_t){2}), IMAGE_MISSING);
    ck_assert_int_eq(ask(&stream, IMAGE_PIECE, NULL, &(size_t){0}), -ECONNRESET);
    stream = connect_as("a", DIGEST);
    ck_assert_int_eq(tls_stream_write(&stream, "\2\xff\xff\xff\xff", 5, UINT64_MAX), 0);
    ck_assert_int_eq(tls_stream_read(&stream, buffer, 1, UINT64_MAX), 0);
    char other[] = DIGEST;
    other[0] = 'f';
    stream = connect_as("a", other);
    ck_assert_int_eq(want(&stream, 0xff), IMAGE_MISSING);
}
END_TEST

START_TEST(test_connections_are_limited)
{
    char host[16];
    for (unsigned i = 0; i < IMAGE_CONNECTIONS_OF_HOST; i++)
        ck_assert_int_ge(connect_as("a", DIGEST).fd, 0);
    ck_assert_int_eq(connect_as("a", DIGEST).fd, -EBUSY);
    for (unsigned i = IMAGE_CONNECTIONS_OF_HOST; i < IMAGE_CONNECTIONS_LIMIT; i++) {
        snprintf(host, sizeof(host), "h%u", i);
        ck_assert_int_ge(connect_as(host, DIGEST).fd, 0);
    }
    ck_assert_int_eq(connect_as("b", DIGEST).fd, -EBUSY);
}
END_TEST

// Returns whether the host has to wait within some pieces.
static bool is_choked(const char *host)
{
    struct tls_stream stream = connect_as(host, DIGEST);
    for (unsigned i = 0; i < 10; i++)
        if (want(&stream, 1) == IMAGE_CHOKED || take(&stream, 0) != IMAGE_PIECE)
            return true;
    return false;
}

START_TEST(test_a_host_with_a_migration_has_to_wait)
{
    migrating = "a";
    ck_assert(is_choked("a"));
    ck_assert(!is_choked("b"));
}
END_TEST

START_TEST(test_a_list_is_verified)
{
    char digest[IMAGE_DIGEST_SIZE];
    piece_list_digest(&list, digest);
    ck_assert(piece_list_is_valid(&list, digest));
    list.entries[8] ^= 1;
    ck_assert(!piece_list_is_valid(&list, digest));
    // Also with the right digest, no piece is outside the disk, or overlaps another one.
    const uint64_t offsets[] = {list.size, 1, 2 * PIECE_SIZE};
    bytes_put_u64(list.entries, offsets[_i]);
    piece_list_digest(&list, digest);
    ck_assert(!piece_list_is_valid(&list, digest));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("image_server");
    TCase *tc = tcase_create("image_server");
    tcase_add_checked_fixture(tc, set_up, tear_down);
    tcase_add_test(tc, test_each_piece_is_sent_once_before_any_is_sent_again);
    tcase_add_loop_test(tc, test_only_an_offered_piece_is_sent, 0, 3);
    tcase_add_test(tc, test_requests_that_make_no_sense);
    tcase_add_test(tc, test_connections_are_limited);
    tcase_add_test(tc, test_a_host_with_a_migration_has_to_wait);
    tcase_add_loop_test(tc, test_a_list_is_verified, 0, 3);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
