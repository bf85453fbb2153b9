// Receiving an image from a host that lies, and across a power failure. The linker puts the
// functions below in the place of the network and of the cluster's records.
#include <check.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <sys/stat.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "cluster/images/image_fetch.h"
#include "cluster/images/image_wire.h"
#include "host/images/pieces.h"
#include "tests/unit/run_suite.h"

#define DIGEST "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
enum { PIECES = 4, SIZE = (PIECES - 1) * PIECE_SIZE + 8192 };

enum lie {
    // After these, the peer isn't asked again.
    LIE_OTHER_IMAGE, // with pieces that fit its list
    LIE_SHORT_LIST,
    LIE_CHANGED_PIECE,
    LIE_SHORT_PIECE,
    LIE_OTHER_PIECE,
    // This one is ignored.
    LIE_OFFER_OUTSIDE,
    LIE_NONE,
};

static char root[] = "/tmp/ferry-unit-XXXXXX";
static struct image_store store;
static uint8_t contents[2][SIZE]; // the image, and another one
static struct piece_list lists[2];
static struct cluster_image_record about = {.size = SIZE, .pieces = PIECES};
static enum lie lie = LIE_NONE;
static atomic_uint pieces_sent;
static ino_t synced_disk;
static struct error err;
static _Thread_local enum image_message asked;
static _Thread_local uint32_t asked_piece;

// ---- the peer ----

// NOLINTBEGIN(bugprone-reserved-identifier)
__typeof__(image_wire_dial) __wrap_image_wire_dial;
__typeof__(image_wire_send) __wrap_image_wire_send;
__typeof__(image_wire_receive) __wrap_image_wire_receive;
__typeof__(image_records_visit) __wrap_image_records_visit;
__typeof__(image_context_write_copy) __wrap_image_context_write_copy;
__typeof__(fsync) __wrap_fsync;

int __wrap_image_wire_dial(struct tls_stream **stream, const struct tls_credentials *credentials,
                           const char *host, const char *address, const char *digest,
                           struct error *why)
{
    *stream = NULL;
    return 0;
}

int __wrap_image_wire_send(struct tls_stream *stream, enum image_message type, const void *bytes,
                           size_t length)
{
    asked = type;
    asked_piece = type == IMAGE_TAKE ? bytes_get_u32(bytes) : 0;
    return 0;
}

static int answer_piece(uint8_t *bytes, size_t *length)
{
    size_t offset = (size_t)(asked_piece ^ (lie == LIE_OTHER_PIECE)) * PIECE_SIZE;
    *length = SIZE - offset < PIECE_SIZE ? SIZE - offset : PIECE_SIZE;
    memcpy(bytes, contents[lie == LIE_OTHER_IMAGE] + offset, *length);
    bytes[*length - 1] ^= lie == LIE_CHANGED_PIECE;
    *length -= lie == LIE_SHORT_PIECE;
    pieces_sent++;
    return IMAGE_PIECE;
}

int __wrap_image_wire_receive(struct tls_stream *stream, void *bytes, size_t capacity,
                              size_t *length)
{
    struct byte_writer w;
    if (asked == IMAGE_TAKE)
        return answer_piece(bytes, length);
    if (asked == IMAGE_LIST) {
        memcpy(bytes, lists[lie == LIE_OTHER_IMAGE].entries, capacity);
        *length = capacity - (lie == LIE_SHORT_LIST ? PIECE_ENTRY_SIZE : 0);
        return IMAGE_LIST;
    }
    byte_writer_init_fixed(&w, bytes, capacity);
    if (lie == LIE_OFFER_OUTSIDE) {
        byte_writer_u32(&w, PIECES);
        byte_writer_u32(&w, UINT32_MAX - 1);
    }
    for (uint32_t i = 0; i < PIECES; i++)
        byte_writer_u32(&w, i);
    *length = w.length;
    return IMAGE_OFFER;
}

int __wrap_image_records_visit(struct record_client *records, enum record_kind kind,
                               const char *first, image_record_visitor *visit, void *opaque,
                               struct error *why)
{
    return visit(
        opaque,
        &(struct record){.key.name = DIGEST "/peer", .value.image_copy.state = IMAGE_COPY_COMPLETE},
        why);
}

int __wrap_image_context_write_copy(struct image_context *context, const char *digest,
                                    const struct image_copy_record *copy, struct error *why)
{
    return 0;
}

// Notes a file that is synced with all contents of the image, before the store has that image.
int __wrap_fsync(int fd)
{
    static uint8_t found[SIZE];
    struct stat st;
    if (fstat(fd, &st) == 0 && st.st_size == SIZE && file_range_read_all(fd, found, SIZE, 0) == 0 &&
        memcmp(found, contents[0], SIZE) == 0 &&
        faccessat(store.fd, "images/" DIGEST, F_OK, 0) != 0)
        synced_disk = st.st_ino;
    return 0;
}
// NOLINTEND(bugprone-reserved-identifier)

// ---- the receiver ----

// Each piece has one block of data, and then zeros.
static void set_up(void)
{
    ck_assert_ptr_nonnull(mkdtemp(root));
    ck_assert_int_eq(image_store_open(&store, root, &err), 0);
    for (int which = 0; which < 2; which++) {
        auto_close int disk = openat(store.fd, "disk", O_WRONLY | O_CREAT, 0600);
        for (size_t i = 0; i < PIECES; i++)
            memset(contents[which] + i * PIECE_SIZE, 1 + (int)i + 16 * which, 4096);
        ck_assert_int_eq(file_range_write(disk, contents[which], SIZE, 0), 0);
        ck_assert_int_eq(
            piece_list_obtain(&(struct image){.lock = store.fd, .size = SIZE}, &lists[which], &err),
            0);
        unlinkat(store.fd, "pieces", 0);
    }
    piece_list_digest(&lists[0], about.list);
}

static void tear_down(void)
{
    image_remove_tree(AT_FDCWD, root);
}

// An image that arrives is right and durable.
static int fetch(void)
{
    static uint8_t found[SIZE];
    struct image_context context = {.host = "here", .store = &store};
    const struct image_fetch_request request = {
        .digest = DIGEST, .about = &about, .options = &(struct image_pull_options){0}};
    struct image image;
    struct stat st;
    int r = image_fetch(&context, &request, &image, &err);
    if (r) {
        ck_assert_int_eq(image_store_find(&store, DIGEST, &image, NULL), -ENOENT);
        return r;
    }
    auto_close int disk = open(image.path, O_RDONLY);
    ck_assert_int_eq(file_range_read_all(disk, found, SIZE, 0), 0);
    ck_assert_msg(memcmp(found, contents[0], SIZE) == 0, "the image has wrong bytes");
    ck_assert_msg(fstat(disk, &st) == 0 && st.st_ino == synced_disk, "the image isn't durable");
    image_release(&image);
    return 0;
}

START_TEST(test_a_lie_gives_no_wrong_image)
{
    lie = _i;
    ck_assert_int_eq(fetch(), lie < LIE_OFFER_OUTSIDE ? -EHOSTUNREACH : 0);
    ck_assert(lie >= LIE_OFFER_OUTSIDE || strstr(err.message, "corrupt image piece") ||
              strstr(err.message, "invalid piece list"));
}
END_TEST

// What a power failure can make of writes that weren't synced.
static const struct {
    const char *file;
    unsigned offset, length, value, pieces_again;
} damages[] = {
    {"disk", 0, 0, 0, 0},
    {"disk", PIECE_SIZE, 4096, 0, 1},          // a lost block
    {"disk", PIECE_SIZE + 512, 512, 0, 1},     // a torn one
    {"disk", PIECE_SIZE + 8192, 512, 0xee, 1}, // stale bytes where the image has zeros
    {"pieces", 8, 32, 0, PIECES},
};

START_TEST(test_a_transfer_resumes_after_a_power_failure)
{
    struct arriving_image arriving = {.list = {.count = PIECES, .size = SIZE}};
    uint8_t have[PIECES], damage[4096], *entries = malloc(PIECES * PIECE_ENTRY_SIZE);
    ck_assert_int_eq(arriving_image_open(&arriving, &store, DIGEST, about.list, have, &err), 0);
    memcpy(entries, lists[0].entries, PIECES * PIECE_ENTRY_SIZE);
    ck_assert_int_eq(arriving_image_set_list(&arriving, entries, &err), 0);
    ck_assert_int_eq(file_range_write(arriving.disk, contents[0], SIZE, 0), 0);
    auto_close int dir = openat(arriving.work.fd, ".", O_RDONLY);
    arriving_image_close(&arriving, &store, false);
    auto_close int claims = openat(dir, "have", O_WRONLY | O_CREAT, 0600);
    ck_assert_int_eq(file_range_write(claims, "\1\1\1\1", PIECES, 0), 0);
    auto_close int file = openat(dir, damages[_i].file, O_WRONLY);
    memset(damage, (int)damages[_i].value, sizeof(damage));
    ck_assert_int_eq(file_range_write(file, damage, damages[_i].length, damages[_i].offset), 0);
    ck_assert_int_eq(fetch(), 0);
    ck_assert_uint_eq(pieces_sent, damages[_i].pieces_again);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("image_fetch");
    TCase *tc = tcase_create("image_fetch");
    tcase_set_timeout(tc, 120);
    tcase_add_checked_fixture(tc, set_up, tear_down);
    tcase_add_loop_test(tc, test_a_lie_gives_no_wrong_image, 0, LIE_NONE + 1);
    tcase_add_loop_test(tc, test_a_transfer_resumes_after_a_power_failure, 0,
                        sizeof(damages) / sizeof(damages[0]));
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
