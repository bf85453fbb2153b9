// Sessions over a port that loses bytes, a hub with a lying guest, and hostile trees of files.
#include <check.h>
#include <fcntl.h>
#include <sys/socket.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/guest_link/file_tree.h"
#include "base/guest_link/guest_stream.h"
#include "tests/unit/raft_cluster.h"
#include "vmm/control/guest_hub.h"

// ---- streams ----

// Passes all frames on, or only their first bytes. Returns whether it has lost any.
static bool carry(struct guest_stream *from, struct guest_port_input *input,
                  struct guest_stream *to)
{
    struct guest_port_output port = {0};
    struct guest_frame frame;
    struct byte_reader reader;
    guest_stream_transfer(from);
    while (guest_stream_next(from, &frame))
        guest_port_put(&port, &frame);
    const bool cuts = port.bytes.length && rand() % 3 == 0;
    byte_reader_init(&reader, port.bytes.data,
                     cuts ? (size_t)rand() % port.bytes.length : port.bytes.length);
    while (guest_port_next(input, &reader, &frame))
        guest_stream_receive(to, &frame);
    byte_writer_free(&port.bytes);
    return cuts;
}

START_TEST(cut_frames_lose_no_byte)
{
    enum { SIZE = 3 << 20 };
    static uint8_t sent[SIZE], got[SIZE];
    static struct guest_stream a, b;
    static struct guest_port_input at_a, at_b;
    int in[2], out[2], cuts = 0;
    ck_assert(!socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, in) &&
              !socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, out));
    a.fd = in[1];
    b.fd = out[1];
    for (size_t i = 0; i < SIZE; i++)
        sent[i] = (uint8_t)rand();
    bool has_lost = false;
    for (size_t written = 0, received = 0; received < SIZE;) {
        ssize_t n = write(in[0], sent + written, SIZE - written);
        written += n > 0 ? (size_t)n : 0;
        has_lost |= carry(&a, &at_b, &b);
        has_lost |= carry(&b, &at_a, &a);
        if (has_lost && rand() % 2) { // sometimes, frames follow the gap first
            guest_stream_rewind(&a);
            guest_stream_rewind(&b);
            has_lost = false;
            cuts++;
        }
        n = read(out[0], got + received, SIZE - received);
        received += n > 0 ? (size_t)n : 0;
    }
    ck_assert_int_gt(cuts, 5);
    ck_assert(memcmp(sent, got, SIZE) == 0);
}
END_TEST

// ---- the hub ----

static bool port_is_open(void *opaque)
{
    return *(bool *)opaque;
}

static bool port_write(void *opaque, const void *bytes, size_t length)
{
    return true;
}

// Sends every type of frame, for the client's session and for another one.
static size_t port_read(void *opaque, void *bytes, size_t size)
{
    struct guest_port_output port = {0};
    byte_writer_init_fixed(&port.bytes, bytes, size);
    for (unsigned i = 0; i < 512; i++)
        guest_port_put(&port, &(struct guest_frame){
                                  .type = (uint8_t)(i / 2), .session = 7 + i % 2, .number = 666});
    return port.bytes.length;
}

START_TEST(a_guest_reaches_only_sessions)
{
    const struct guest_hub_machine machine = {.has_started = port_is_open,
                                              .is_open = port_is_open,
                                              .write = port_write,
                                              .read = port_read};
    bool has_started = false;
    struct guest_hub *hub = guest_hub_create(&machine, &has_started);
    struct user_stream client;
    struct guest_frame frame;
    size_t length, count = 0;
    int ends[2];
    ck_assert(!socketpair(AF_UNIX, SOCK_STREAM, 0, ends) &&
              guest_hub_add_client(hub, ends[0], NULL));
    user_stream_open(&client, ends[1], GUEST_FRAME_SOCKET_LIMIT);
    guest_hub_put(&client, &(struct guest_frame){.type = GUEST_FRAME_OPEN, .session = 7});
    guest_hub_put(&client, &(struct guest_frame){.type = GUEST_FRAME_STATE});
    user_stream_flush(&client);
    guest_hub_serve(hub);
    has_started = true;
    guest_hub_serve(hub);
    user_stream_fill(&client);
    for (const uint8_t *bytes; (bytes = user_stream_next(&client, &length));) {
        ck_assert(guest_frame_decode(&frame, bytes, length));
        ck_assert_msg(frame.type != GUEST_FRAME_STATE || frame.number == 1,
                      "an early client was told that the program has ended");
        count += frame.number == 666;
        ck_assert(frame.number != 666 || (frame.session == 7 && frame.type < GUEST_FRAME_READY));
    }
    ck_assert_uint_gt(count, 0);
    user_stream_close(&client);
    guest_hub_finish(hub);
}
END_TEST

// ---- trees ----

// Words: "dNAME" begins a directory, "fNAME" a file, "lNAME>TARGET" a link, "cNAME" a device, "x"
// is contents, and "." ends an entry. If the words name "old", the target "out" has such a link
// to the directory "safe".
static const struct {
    const char *words;
    int result;
} trees[] = {
    {"d dsub fa x . lb>../sub/a . . .", 0},
    {"d../safe fa x . .", 0},
    {"d fold x . .", 0},
    {"d dold fa x . . .", -ENOTDIR},
    {"d f../safe/a x . .", -EPROTO},
    {"d fold/a x . .", -EPROTO},
    {"d d.. dsafe fa x . . . .", -EPROTO},
    {"d d. la>.. . . .", -EPROTO},
    {"d la>. . da fb x . . .", -ENOTDIR},
    {"d la>old . da fb x . . .", -FILE_TREE_SKIPPED},
    {"d la>b/old . lb>. . .", -FILE_TREE_SKIPPED},
    {"d la>../safe . .", -FILE_TREE_SKIPPED},
    {"d la>/etc . .", -FILE_TREE_SKIPPED},
    {"d la>. . dsub lb>../a/.. . . .", -FILE_TREE_SKIPPED},
    {"l>safe .", -FILE_TREE_SKIPPED},
    {"d ca . .", -FILE_TREE_SKIPPED},
    {"d fa x", -ECONNRESET},
    {"f x .", -EISDIR},
};

static void send_word(struct guest_channel *channel, char *word)
{
    struct byte_writer body = {0};
    const char kind = *word++;
    byte_writer_u32(&body, 07777 | (kind == 'd'   ? S_IFDIR
                                    : kind == 'f' ? S_IFREG
                                    : kind == 'l' ? S_IFLNK
                                                  : S_IFCHR));
    byte_writer_u64(&body, 0);
    byte_writer_string(&body, strsep(&word, ">"));
    byte_writer_string(&body, word ? word : "");
    guest_message_send_writer(channel,
                              kind == '.'   ? GUEST_MESSAGE_ENTRY_END
                              : kind == 'x' ? GUEST_MESSAGE_CONTENTS
                                            : GUEST_MESSAGE_ENTRY,
                              &body, NULL);
}

START_TEST(trees_stay_inside)
{
    char top[] = "/tmp/ferry-tree.XXXXXX";
    struct guest_channel guest, host;
    struct error err = {0};
    int ends[2];
    ck_assert(mkdtemp(top) && !chdir(top) && !mkdir("safe", 0700) && !mkdir("out", 0700));
    ck_assert(!symlink(strstr(trees[_i].words, "old") ? "../safe" : "missing", "out/old"));
    ck_assert(!socketpair(AF_UNIX, SOCK_STREAM, 0, ends));
    guest_channel_open(&guest, ends[0]);
    guest_channel_open(&host, ends[1]);
    auto_free char *words = strdup(trees[_i].words);
    for (char *rest = words; rest;)
        send_word(&guest, strsep(&rest, " "));
    guest_channel_close(&guest);
    const struct file_tree_target target = {.path = "out", .is_untrusted = true};
    ck_assert_int_eq(file_tree_receive(&host, &target, &err), trees[_i].result);
    guest_channel_close(&host);
    auto_free char **names = directory_names(AT_FDCWD, "out");
    ck_assert_msg(*names[0] != '.', "an unfinished file is left");
    ck_assert(!rmdir("safe") && !system("rm -r out") && !rmdir(top));
}
END_TEST

int main(void)
{
    Suite *s = suite_create("guest-link");
    TCase *t = tcase_create("link");
    tcase_add_test(t, cut_frames_lose_no_byte);
    tcase_add_test(t, a_guest_reaches_only_sessions);
    tcase_add_loop_test(t, trees_stay_inside, 0, sizeof(trees) / sizeof(trees[0]));
    suite_add_tcase(s, t);
    return run_suite(s);
}
